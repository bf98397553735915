/* Tiles of CSR rows whose indices have been checked. tiles.py describes them, and makes the arrays of these functions
 * with lengths that fit.
 */

enum { STRIPE_BITS = 16, STRIPE_MASK = (1 << STRIPE_BITS) - 1 };
/* The slots of a row's frequent columns come in groups. The first slots are for no column, and fill a group up. */
enum { GROUP = 4, IS_USED = 1 };
enum { LOOK_AHEAD = 48 };

static PyObject *count_tiles(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    if (!PyArg_ParseTuple(args, "O", &arrays))
        return NULL;
    TAKE("df", "il", "il", "!H", "!l", "!I");
    const Py_buffer data = view[0], indices = view[1], indptr = view[2];
    uint16_t *marks = view[3].buf; /* the slot of a frequent column, or IS_USED, or 0 */
    int64_t *counts = view[4].buf;
    uint32_t *n_slots = view[5].buf;
    const Py_ssize_t n_rows = length(&indptr) - 1, n_entries = length(&indices);
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0; i < n_rows; i++) {
        uint32_t n = 0;
        for (int64_t e = number(&indptr, i), end = number(&indptr, i + 1); e < end; e++) {
            const int64_t column = number(&indices, e);
            if (e + LOOK_AHEAD < n_entries)
                __builtin_prefetch(marks + number(&indices, e + LOOK_AHEAD));
            const int is_one = value_at(&data, e) == 1.0, has_slot = is_one & (marks[column] >= GROUP);
            if (!marks[column]) /* threads share the marks, and a store would take the line from the others' caches */
                marks[column] = IS_USED;
            n += has_slot;
            counts[2 * (column >> STRIPE_BITS) + !is_one] += !has_slot;
        }
        n_slots[i] = (n + GROUP - 1) / GROUP * GROUP;
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

static PyObject *fill_tiles(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    if (!PyArg_ParseTuple(args, "O", &arrays))
        return NULL;
    TAKE("df", "il", "il", "H", "H", "!l", "!l", "!I", "!d", "!H");
    const Py_buffer data = view[0], indices = view[1], indptr = view[2];
    const uint16_t *marks = view[3].buf, *places = view[4].buf;
    int64_t *next = view[5].buf, *next_value = view[6].buf;
    uint32_t *entries = view[7].buf;
    double *values = view[8].buf;
    uint16_t *slots = view[9].buf;
    const Py_ssize_t n_rows = length(&indptr) - 1, n_entries = length(&indices);
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0, n = 0; i < n_rows; i++) {
        /* Some entries at a time are sorted without a branch, as no processor predicts which ones are frequent. */
        enum { TOGETHER = 64 };
        for (int64_t e = number(&indptr, i), end = number(&indptr, i + 1); e < end;) {
            uint16_t frequent[TOGETHER];
            int64_t others[TOGETHER];
            int n_frequent = 0, n_others = 0;
            for (const int64_t stop = end - e < TOGETHER ? end : e + TOGETHER; e < stop; e++) {
                if (e + LOOK_AHEAD < n_entries) {
                    __builtin_prefetch(marks + number(&indices, e + LOOK_AHEAD));
                    __builtin_prefetch(places + number(&indices, e + LOOK_AHEAD));
                }
                const uint16_t mark = marks[number(&indices, e)];
                const int has_slot = (value_at(&data, e) == 1.0) & (mark >= GROUP);
                frequent[n_frequent] = mark, others[n_others] = e;
                n_frequent += has_slot, n_others += !has_slot;
            }
            for (int k = 0; k < n_frequent; k++)
                slots[n++] = frequent[k];
            for (int k = 0; k < n_others; k++) {
                const int64_t column = number(&indices, others[k]), stripe = column >> STRIPE_BITS;
                const double value = value_at(&data, others[k]);
                entries[next[2 * stripe + (value != 1.0)]++] = (uint32_t)i << STRIPE_BITS | places[column];
                if (value != 1.0)
                    values[next_value[stripe]++] = value;
            }
        }
        for (; n % GROUP; n++)
            slots[n] = (uint16_t)(n % GROUP);
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* Write the sums of the frequent columns of each row, or add the rows to these columns. */
static PyObject *slot_product(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    Py_ssize_t width;
    int is_forward;
    if (!PyArg_ParseTuple(args, "Onp", &arrays, &width, &is_forward))
        return NULL;
    TAKE("H", "I", "d", "d");
    const uint16_t *slot = view[0].buf;
    const uint32_t *n_slots = view[1].buf;
    double *restrict row = view[2].buf, *restrict columns = view[3].buf;
    const Py_ssize_t n_rows = length(&view[1]);
    if (length(&view[2]) != n_rows * width)
        return refuse(&buffers, "lengths of arrays do not fit");
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0; i < n_rows; i++, row += width) {
        const uint16_t *end = slot + n_slots[i];
        __builtin_prefetch((const void *)((uintptr_t)slot + 1024));
        if (width == 1 && is_forward) {
            double even = 0.0, odd = 0.0;
            for (; slot < end; slot += GROUP)
                even += columns[slot[0]] + columns[slot[2]], odd += columns[slot[1]] + columns[slot[3]];
            *row = even + odd;
        } else if (width == 1) {
            for (const double value = *row; slot < end; slot += GROUP)
                for (int k = 0; k < GROUP; k++)
                    columns[slot[k]] += value;
        } else if (is_forward) {
            memset(row, 0, (size_t)width * sizeof *row);
            for (; slot < end; slot++)
                for (Py_ssize_t k = 0; k < width; k++)
                    row[k] += columns[*slot * width + k];
        } else
            for (; slot < end; slot++)
                for (Py_ssize_t k = 0; k < width; k++)
                    columns[*slot * width + k] += row[k];
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}

/* Add the product of an entry to its row, or with a power of 0 to 2 of its value to its column. */
static inline __attribute__((always_inline)) void add_entry(uint32_t entry, double value, Py_ssize_t width, int power,
                                                            double *restrict rows, double *restrict columns)
{
    double *row = rows + (entry >> STRIPE_BITS) * width, *column = columns + (entry & STRIPE_MASK) * width;
    for (Py_ssize_t k = 0; k < width; k++)
        if (power < 0)
            row[k] += value * column[k];
        else
            column[k] += power == 2 ? row[k] * value * value : row[k] * value;
}

static inline __attribute__((always_inline)) void run_product(const uint32_t *entries, const double *values, int64_t n,
                                                              Py_ssize_t width, int power, double *restrict rows,
                                                              double *restrict columns)
{
    enum { TOGETHER = 8, AHEAD = 96 };
    int64_t e = 0;
    for (; e + AHEAD + TOGETHER <= n; e += TOGETHER) {
        /* The rows of a tile ascend, but too irregularly for the processor to fetch them in time. */
        __builtin_prefetch((const void *)((uintptr_t)(entries + e) + 2048));
        for (int k = 0; k < TOGETHER; k += power < 0 ? 4 : 2)
            __builtin_prefetch(rows + (entries[e + AHEAD + k] >> STRIPE_BITS) * width);
#pragma GCC unroll 8
        for (int k = 0; k < TOGETHER; k++)
            add_entry(entries[e + k], values ? values[e + k] : 1.0, width, power, rows, columns);
    }
    for (; e < n; e++)
        add_entry(entries[e], values ? values[e] : 1.0, width, power, rows, columns);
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
    for (Py_ssize_t stripe = first_stripe; stripe < end_stripe; stripe++) {
        double *columns = (double *)view[7].buf + (stripes[stripe] - stripes[first_stripe]) * width;
        const int64_t n_columns = stripes[stripe + 1] - stripes[stripe];
        const int64_t *first = starts + 2 * (first_band * n_stripes + stripe);
        /* If the entries will touch most of a stripe's vector, it is fetched faster in order. */
        if (width == 1 && 4 * (end_band - first_band) * (first[2] - first[0]) > n_columns)
            for (int64_t k = 0; k < n_columns; k += 8)
                __builtin_prefetch(columns + k, 0, 2);
        for (Py_ssize_t band = first_band; band < end_band; band++) {
            const Py_ssize_t tile = band * n_stripes + stripe;
            const int64_t *at = starts + 2 * tile;
            double *rows = (double *)view[6].buf + bands[band] * width;
            run(entries + at[0], NULL, at[1] - at[0], width, power, rows, columns);
            run(entries + at[1], power ? values + value_starts[tile] : NULL, at[2] - at[1], width, power, rows, columns);
        }
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, Py_NewRef(Py_None));
}
