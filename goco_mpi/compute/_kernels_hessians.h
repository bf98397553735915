/* The lower triangles of Gram matrices, stored row after row, and products with the factors of Hessians. */

/* Add the weighted products of some columns in the chosen CSR rows to a triangle. */
static PyObject *sparse_gram(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t size;
    int intercept;
    if (!PyArg_ParseTuple(args, "Onp", &arrays, &size, &intercept))
        return NULL;
    TAKE("df", "il", "il", "H", "l", "d", "d", "!d");
    const Py_buffer data = view[0], indices = view[1], indptr = view[2];
    const uint16_t *slots = view[3].buf; /* the place of each column in the matrix, or size */
    const int64_t *chosen = view[4].buf;
    const double *weights = view[5].buf, *shift = view[6].buf;
    double *out = view[7].buf;
    const Py_ssize_t n = length(&view[4]);
    if (length(&view[5]) != n || length(&view[6]) != size || length(&view[7]) != size * (size + 1) / 2)
        return refuse(&buffers, "lengths of arrays do not fit");
    int64_t longest = 0;
    for (Py_ssize_t i = 0; i < n; i++) {
        const int64_t row_length = number(&indptr, chosen[i] + 1) - number(&indptr, chosen[i]);
        longest = row_length > longest ? row_length : longest;
    }
    struct entry { Py_ssize_t slot; double value; } *full = malloc((size_t)(longest + 2 * size + 2) * sizeof *full);
    if (full == NULL) {
        give_back(&buffers, NULL);
        return PyErr_NoMemory();
    }
    Py_BEGIN_ALLOW_THREADS
    /* Shifted columns and the intercept have a value in every row. */
    Py_ssize_t n_full = 0;
    for (Py_ssize_t slot = 0; slot < size; slot++)
        if (shift[slot] != 0.0 || (intercept && slot == size - 1))
            full[n_full++] = (struct entry){slot, shift[slot] != 0.0 ? -shift[slot] : 1.0};
    struct entry *row = full + n_full;
    for (Py_ssize_t i = 0; i < n; i++) {
        if (i + 8 < n) { /* a sample skips rows */
            const int64_t ahead = number(&indptr, chosen[i + 8]);
            for (int line = 0; line < 256; line += 64) {
                __builtin_prefetch((const void *)((uintptr_t)data.buf + (uintptr_t)(ahead * data.itemsize + line)));
                __builtin_prefetch((const void *)((uintptr_t)indices.buf + (uintptr_t)(ahead * indices.itemsize + line)));
            }
        }
        Py_ssize_t n_entries = 0, m = 0;
        for (int64_t e = number(&indptr, chosen[i]), end = number(&indptr, chosen[i] + 1); e < end; e++) {
            row[n_entries] = (struct entry){slots[number(&indices, e)], value_at(&data, e)};
            n_entries += row[n_entries].slot < size;
        }
        for (Py_ssize_t k = 0; k < n_full; k++)
            row[n_entries++] = full[k];
        /* Sort the entries, most of which are in order, and add up those of one column. */
        for (Py_ssize_t k = 0; k < n_entries; k++) {
            const struct entry next = row[k];
            Py_ssize_t at = m;
            while (at && row[at - 1].slot > next.slot)
                at--;
            if (at && row[at - 1].slot == next.slot) {
                row[at - 1].value += next.value;
                continue;
            }
            for (Py_ssize_t b = m++; b > at; b--)
                row[b] = row[b - 1];
            row[at] = next;
        }
        for (Py_ssize_t a = 0; a < m; a++) {
            double *restrict line = out + row[a].slot * (row[a].slot + 1) / 2;
            const double weighted = weights[i] * row[a].value;
            for (Py_ssize_t b = 0; b <= a; b++)
                line[row[b].slot] += weighted * row[b].value;
        }
    }
    Py_END_ALLOW_THREADS
    free(full);
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* Add the rows from first to end of a matrix, which has end columns, to these rows of a triangle. */
static PyObject *add_triangle(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t first, end;
    if (!PyArg_ParseTuple(args, "Onn", &arrays, &first, &end))
        return NULL;
    TAKE("df", "!d");
    const Py_buffer rows = view[0];
    double *restrict out = view[1].buf;
    if (first < 0 || length(&rows) != (end - first) * end || 2 * length(&view[1]) != (end - first) * (end + first + 1))
        return refuse(&buffers, "lengths of arrays do not fit");
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = first; i < end; out += ++i)
        for (Py_ssize_t k = 0; k <= i; k++)
            out[k] += value_at(&rows, (i - first) * end + k);
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* Write a triangle into a square matrix, with zeros above it. */
static PyObject *spread_triangle(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t size;
    if (!PyArg_ParseTuple(args, "On", &arrays, &size))
        return NULL;
    TAKE("d", "!d");
    const double *entries = view[0].buf;
    double *row = view[1].buf;
    if (size < 0 || 2 * length(&view[0]) != size * (size + 1) || length(&view[1]) != size * size)
        return refuse(&buffers, "lengths of arrays do not fit");
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t n = 1; n <= size; entries += n++, row += size) {
        memcpy(row, entries, (size_t)n * sizeof *row);
        memset(row + n, 0, (size_t)(size - n) * sizeof *row);
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* For some rows W of a factor, add W' W vector to out, and return |W other|^2. Each row is read from memory once.
 * The first row has n_entries entries before its zeros, and each further row one more. */
static inline __attribute__((always_inline)) double factor_rows(const double *row, Py_ssize_t n_rows, Py_ssize_t size,
                                                                Py_ssize_t n_entries, const double *vector,
                                                                const double *other, double *restrict out)
{
    enum { LANES = 8 };
    double squares = 0.0;
    for (Py_ssize_t i = 0; i < n_rows; i++, row += size) {
        const Py_ssize_t n = n_entries + i < size ? n_entries + i : size;
        double lanes[2][LANES] = {{0.0}}, product = 0.0, of_other = 0.0;
        Py_ssize_t k = 0;
        for (; k + LANES <= n; k += LANES) {
            __builtin_prefetch((const void *)((uintptr_t)(row + k) + (uintptr_t)size * sizeof *row));
            for (int lane = 0; lane < LANES; lane++) {
                lanes[0][lane] += row[k + lane] * vector[k + lane];
                lanes[1][lane] += row[k + lane] * other[k + lane];
            }
        }
        for (; k < n; k++)
            product += row[k] * vector[k], of_other += row[k] * other[k];
        for (int lane = 0; lane < LANES; lane++)
            product += lanes[0][lane], of_other += lanes[1][lane];
        for (k = 0; k < n; k++)
            out[k] += product * row[k];
        squares += of_other * of_other;
    }
    return squares;
}

#define FACTOR_FOR(name, processor) \
    processor static double name(const double *rows, Py_ssize_t n_rows, Py_ssize_t size, Py_ssize_t n_entries, \
                                 const double *vector, const double *other, double *out) \
    { \
        return factor_rows(rows, n_rows, size, n_entries, vector, other, out); \
    }
FACTOR_FOR(factor_any, )
#if PROCESSORS > 1
FACTOR_FOR(factor_avx2, __attribute__((target("avx2"))))
#endif

static double (*factor_range)(const double *, Py_ssize_t, Py_ssize_t, Py_ssize_t, const double *, const double *,
                              double *) = factor_any;

static PyObject *factor_product(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t n_entries;
    if (!PyArg_ParseTuple(args, "On", &arrays, &n_entries))
        return NULL;
    TAKE("d", "d", "d", "!d");
    const Py_ssize_t size = length(&view[1]), n_rows = size ? length(&view[0]) / size : 0;
    if (length(&view[2]) != size || length(&view[3]) != size)
        return refuse(&buffers, "lengths of arrays do not fit");
    double squares;
    Py_BEGIN_ALLOW_THREADS
    squares = factor_range(view[0].buf, n_rows, size, n_entries, view[1].buf, view[2].buf, view[3].buf);
    Py_END_ALLOW_THREADS
    return give_back(&buffers, PyFloat_FromDouble(squares));
}
