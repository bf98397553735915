/* Move the numbers of some columns between a short table and a long one. See goco_mpi/pieces/column_terms.py. */

static inline __attribute__((always_inline)) void move_column(double *restrict column, double *restrict own,
                                                              Py_ssize_t width, int adds)
{
    for (Py_ssize_t k = 0; k < width; k++)
        if (adds)
            column[k] += own[k];
        else
            own[k] = column[k];
}

/* Return whether all places are in the table. */
static inline __attribute__((always_inline)) int by_places(double *table, Py_ssize_t n_columns, double *own,
                                                           const int32_t *places, Py_ssize_t n, Py_ssize_t width,
                                                           int adds)
{
    for (Py_ssize_t i = 0; i < n; i++) {
        if ((size_t)places[i] >= (size_t)n_columns)
            return 0;
        if (i + 64 < n)
            __builtin_prefetch((const void *)((uintptr_t)table + (uintptr_t)(places[i + 64] * width) * sizeof *table));
        move_column(table + places[i] * width, own + i * width, width, adds);
    }
    return 1;
}

/* Return whether the mask has n columns, all in the table. */
static inline __attribute__((always_inline)) int by_mask(double *table, Py_ssize_t n_columns, double *own,
                                                         const unsigned char *mask, Py_ssize_t n_words, Py_ssize_t n,
                                                         Py_ssize_t width, int adds)
{
    Py_ssize_t i = 0;
    for (Py_ssize_t word = 0; word < n_words; word++) {
        uint64_t bits = 0;
        for (int byte = 0; byte < 8; byte++)
            bits |= (uint64_t)mask[8 * word + byte] << 8 * byte;
        __builtin_prefetch((const void *)((uintptr_t)(own + i * width) + 1024));
        for (; bits; bits &= bits - 1, i++) {
            const Py_ssize_t column = 64 * word + __builtin_ctzll(bits);
            if (column >= n_columns || i >= n)
                return 0;
            move_column(table + column * width, own + i * width, width, adds);
        }
    }
    return i == n;
}

/* Add the short table to its columns in the long one, or copy these into it. They are places, or the bits of a mask. */
static PyObject *move_columns(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t width;
    int adds, fits;
    if (!PyArg_ParseTuple(args, "Onp", &arrays, &width, &adds))
        return NULL;
    TAKE("d", "d", "iB");
    if (width < 1 || view[!adds].readonly)
        return refuse(&buffers, "the result cannot be written");
    const Py_ssize_t n_columns = length(&view[0]) / width, n = length(&view[1]) / width, n_given = length(&view[2]);
    Py_BEGIN_ALLOW_THREADS
#define MOVE(width, adds) \
    (view[2].itemsize == 1 ? by_mask(view[0].buf, n_columns, view[1].buf, view[2].buf, n_given / 8, n, width, adds) \
                           : n == n_given && by_places(view[0].buf, n_columns, view[1].buf, view[2].buf, n, width, adds))
    fits = width > 1 ? (adds ? MOVE(width, 1) : MOVE(width, 0)) : adds ? MOVE(1, 1) : MOVE(1, 0);
    Py_END_ALLOW_THREADS
    return fits ? give_back(&buffers, Py_NewRef(Py_None)) : refuse(&buffers, "lengths of arrays do not fit");
}
