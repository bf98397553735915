/* Tiles and Gram matrices of CSR rows whose indices have been checked. tiles.py describes the tiles, and makes the
 * arrays of these functions with lengths that fit.
 */

enum { STRIPE_BITS = 16, STRIPE_MASK = (1 << STRIPE_BITS) - 1 };

static PyObject *count_tiles(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    if (!PyArg_ParseTuple(args, "O", &arrays))
        return NULL;
    TAKE("df", "il", "!B", "!l");
    const Py_buffer data = view[0], indices = view[1];
    uint8_t *used = view[2].buf;
    int64_t *counts = view[3].buf;
    const Py_ssize_t n = length(&indices);
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t e = 0; e < n; e++) {
        const int64_t column = number(&indices, e);
        if (!used[column]) /* threads share these marks, and a store would take the line from the others' caches */
            used[column] = 1;
        counts[2 * (column >> STRIPE_BITS) + (value_at(&data, e) != 1.0)]++;
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

static PyObject *fill_tiles(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    if (!PyArg_ParseTuple(args, "O", &arrays))
        return NULL;
    TAKE("df", "il", "il", "H", "!l", "!l", "!I", "!d");
    const Py_buffer data = view[0], indices = view[1], indptr = view[2];
    const uint16_t *places = view[3].buf;
    int64_t *next = view[4].buf, *next_value = view[5].buf;
    uint32_t *entries = view[6].buf;
    double *values = view[7].buf;
    const Py_ssize_t n_rows = length(&indptr) - 1;
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0; i < n_rows; i++)
        for (int64_t e = number(&indptr, i), end = number(&indptr, i + 1); e < end; e++) {
            const int64_t column = number(&indices, e), stripe = column >> STRIPE_BITS;
            const double value = value_at(&data, e);
            entries[next[2 * stripe + (value != 1.0)]++] = (uint32_t)i << STRIPE_BITS | places[column];
            if (value != 1.0)
                values[next_value[stripe]++] = value;
        }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* Add the products of n entries to the rows, or with a power of 0 to 2 of their values to the columns. */
static inline __attribute__((always_inline)) void run_product(const uint32_t *entries, const double *values, int64_t n,
                                                              Py_ssize_t width, int power, double *restrict rows,
                                                              double *restrict columns)
{
#pragma GCC unroll 4
    for (int64_t e = 0; e < n; e++) {
        double *row = rows + (entries[e] >> STRIPE_BITS) * width, *column = columns + (entries[e] & STRIPE_MASK) * width;
        const double value = values ? values[e] : 1.0;
        for (Py_ssize_t k = 0; k < width; k++)
            if (power < 0)
                row[k] += value * column[k];
            else
                column[k] += power == 2 ? row[k] * value * value : row[k] * value;
    }
}

static void run(const uint32_t *entries, const double *values, int64_t n, Py_ssize_t width, int power, double *rows,
                double *columns)
{
    if (width > 1 && power < 0)
        run_product(entries, values, n, width, -1, rows, columns);
    else if (width > 1)
        run_product(entries, values, n, width, power == 2 ? 2 : 1, rows, columns);
    else if (values == NULL && power < 0)
        run_product(entries, NULL, n, 1, -1, rows, columns);
    else if (values == NULL)
        run_product(entries, NULL, n, 1, 1, rows, columns);
    else if (power < 0)
        run_product(entries, values, n, 1, -1, rows, columns);
    else
        run_product(entries, values, n, 1, power == 2 ? 2 : 1, rows, columns);
}

static PyObject *tile_product(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t first_band, end_band, first_stripe, end_stripe, width;
    int power;
    if (!PyArg_ParseTuple(args, "Onnnnni", &arrays, &first_band, &end_band, &first_stripe, &end_stripe, &width, &power))
        return NULL;
    TAKE("I", "d", "l", "l", "l", "l", "d", "d");
    const uint32_t *entries = view[0].buf;
    const double *values = view[1].buf;
    const int64_t *starts = view[2].buf, *value_starts = view[3].buf, *bands = view[4].buf, *stripes = view[5].buf;
    const Py_ssize_t n_stripes = length(&view[5]) - 1;
    if (length(&view[6]) < bands[end_band] * width ||
        length(&view[7]) < (stripes[end_stripe] - stripes[first_stripe]) * width)
        return refuse(&buffers, "lengths of arrays do not fit");
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t stripe = first_stripe; stripe < end_stripe; stripe++)
        for (Py_ssize_t band = first_band; band < end_band; band++) {
            const Py_ssize_t tile = band * n_stripes + stripe;
            const int64_t *at = starts + 2 * tile;
            double *rows = (double *)view[6].buf + bands[band] * width;
            double *columns = (double *)view[7].buf + (stripes[stripe] - stripes[first_stripe]) * width;
            run(entries + at[0], NULL, at[1] - at[0], width, power, rows, columns);
            run(entries + at[1], power ? values + value_starts[tile] : NULL, at[2] - at[1], width, power, rows, columns);
        }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* Add the weighted products of some columns in the chosen rows to a matrix. That plus its transpose is the result. */
static PyObject *half_gram(PyObject *module, PyObject *args)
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
    if (length(&view[5]) != n || length(&view[6]) != size || length(&view[7]) != size * size)
        return refuse(&buffers, "lengths of arrays do not fit");
    int64_t longest = 0;
    for (Py_ssize_t i = 0; i < n; i++) {
        const int64_t row_length = number(&indptr, chosen[i] + 1) - number(&indptr, chosen[i]);
        longest = row_length > longest ? row_length : longest;
    }
    struct entry { Py_ssize_t slot; double value; } *row = malloc((size_t)(longest + size + 1) * sizeof *row);
    if (row == NULL) {
        give_back(&buffers, NULL);
        return PyErr_NoMemory();
    }
    Py_BEGIN_ALLOW_THREADS
    /* Shifted columns and the intercept have a value in every row. They come first. */
    Py_ssize_t n_shifted = 0;
    for (Py_ssize_t slot = 0; slot < size; slot++)
        if (shift[slot] != 0.0)
            row[n_shifted++].slot = slot;
    for (Py_ssize_t i = 0; i < n; i++) {
        Py_ssize_t m = 0;
        for (; m < n_shifted; m++)
            row[m].value = -shift[row[m].slot];
        if (intercept)
            row[m++] = (struct entry){size - 1, 1.0};
        for (int64_t e = number(&indptr, chosen[i]), end = number(&indptr, chosen[i] + 1); e < end; e++) {
            row[m] = (struct entry){slots[number(&indices, e)], value_at(&data, e)};
            if (n_shifted && row[m].slot < size && shift[row[m].slot] != 0.0) {
                Py_ssize_t a = 0;
                while (row[a].slot != row[m].slot)
                    a++;
                row[a].value += row[m].value;
            } else
                m += row[m].slot < size;
        }
        for (Py_ssize_t a = 0; a < m; a++) {
            double *restrict line = out + row[a].slot * size;
            const double weighted = weights[i] * row[a].value;
            line[row[a].slot] += 0.5 * weighted * row[a].value;
            for (Py_ssize_t b = a + 1; b < m; b++)
                line[row[b].slot] += weighted * row[b].value;
        }
    }
    Py_END_ALLOW_THREADS
    free(row);
    return give_back(&buffers, Py_NewRef(Py_None));
}
