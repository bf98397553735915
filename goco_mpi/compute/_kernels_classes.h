/* Products of dense rows with a few vectors, one for each class. _kernels_dense.h includes this for its precision and
 * its instruction set. BLAS is slower for so few vectors, as it copies the rows first.
 *
 * Tables have a line of n_columns numbers for each class, and z has n_classes numbers for each row.
 */

#define ACROSS (LANES == 8 ? 4 : 2) /* with five classes, the sums fill the registers */
#define UNROLLED _Pragma("GCC unroll 5")
#define TYPES \
    typedef double vector __attribute__((vector_size(LANES * sizeof(double)), aligned(8), may_alias)); \
    typedef FEATURE stored __attribute__((vector_size(LANES * sizeof(FEATURE)), aligned(sizeof(FEATURE)), may_alias))

/* Write the outputs of a group of classes, for ACROSS rows at a time. */
PROCESSOR static inline __attribute__((always_inline)) void JOIN(DENSE, outputs)(
    const FEATURE *x, Py_ssize_t n_rows, Py_ssize_t n_columns, const double *table, double *z, Py_ssize_t n_classes,
    int group)
{
    TYPES;
    for (Py_ssize_t i = 0; i < n_rows; i += ACROSS) {
        const FEATURE *rows[ACROSS];
        vector sums[ACROSS][5] = {{{0.0}}};
        UNROLLED for (int r = 0; r < ACROSS; r++)
            rows[r] = x + (i + r < n_rows ? i + r : i) * n_columns;
        Py_ssize_t k = 0;
        for (; k + LANES <= n_columns; k += LANES)
            UNROLLED for (int r = 0; r < ACROSS; r++) {
                const vector values = LOAD(rows[r] + k);
                UNROLLED for (int c = 0; c < group; c++)
                    sums[r][c] += values * *(const vector *)(table + c * n_columns + k);
            }
        UNROLLED for (int r = 0; r < ACROSS; r++)
            UNROLLED for (int c = 0; c < group; c++) {
                const vector lanes = sums[r][c];
                double sum = 0.0;
                for (int lane = 0; lane < LANES; lane += 2)
                    sum += lanes[lane] + lanes[lane + 1];
                if (i + r < n_rows)
                    z[(i + r) * n_classes + c] = sum;
            }
        for (; k < n_columns; k++)
            for (int r = 0; r < ACROSS && i + r < n_rows; r++)
                for (int c = 0; c < group; c++)
                    z[(i + r) * n_classes + c] += (double)rows[r][k] * table[c * n_columns + k];
    }
}

/* Add the rows or their squares to a group of classes, some vectors at a time from column k on. Return the next k. */
PROCESSOR static inline __attribute__((always_inline)) Py_ssize_t JOIN(DENSE, sums)(
    const FEATURE *x, Py_ssize_t n_rows, Py_ssize_t n_columns, double *table, const double *z, Py_ssize_t n_classes,
    int power, int group, int n_vectors, Py_ssize_t k)
{
    TYPES;
    for (; k + n_vectors * LANES <= n_columns; k += n_vectors * LANES) {
        vector sums[ACROSS][5] = {{{0.0}}};
        for (Py_ssize_t i = 0; i < n_rows; i++)
            UNROLLED for (int v = 0; v < n_vectors; v++) {
                const FEATURE *at = x + i * n_columns + k + v * LANES;
                const vector values = LOAD(at);
                __builtin_prefetch((const void *)((uintptr_t)at + (uintptr_t)(n_rows * n_columns) * sizeof *x), 0, 2);
                UNROLLED for (int c = 0; c < group; c++) /* in this order a weight of 0 removes any finite value */
                    sums[v][c] += power == 2 ? z[i * n_classes + c] * values * values : z[i * n_classes + c] * values;
            }
        UNROLLED for (int v = 0; v < n_vectors; v++)
            UNROLLED for (int c = 0; c < group; c++)
                *(vector *)(table + c * n_columns + k + v * LANES) += sums[v][c];
    }
    return k;
}

PROCESSOR static inline __attribute__((always_inline)) void JOIN(DENSE, group)(
    const FEATURE *x, Py_ssize_t n_rows, Py_ssize_t n_columns, double *table, double *z, Py_ssize_t n_classes,
    int power, int group)
{
    if (power < 0) {
        JOIN(DENSE, outputs)(x, n_rows, n_columns, table, z, n_classes, group);
        return;
    }
    Py_ssize_t k = power == 1 ? JOIN(DENSE, sums)(x, n_rows, n_columns, table, z, n_classes, 1, group, ACROSS, 0) : 0;
    for (k = JOIN(DENSE, sums)(x, n_rows, n_columns, table, z, n_classes, power, group, 1, k); k < n_columns; k++)
        for (Py_ssize_t i = 0; i < n_rows; i++) {
            const double value = x[i * n_columns + k];
            for (int c = 0; c < group; c++)
                table[c * n_columns + k] += z[i * n_classes + c] * value * (power == 2 ? value : 1.0);
        }
}

/* With a negative power, write the outputs z. Otherwise add this power of the rows, weighted by z, to the table. */
PROCESSOR static void JOIN(DENSE, classes)(const void *x, Py_ssize_t n_rows, Py_ssize_t n_columns, double *table,
                                           double *z, Py_ssize_t n_classes, int power)
{
#define GROUPS_OF(size) \
    for (; c + size <= n_classes; c += size) \
        JOIN(DENSE, group)(x, n_rows, n_columns, table + c * n_columns, z + c, n_classes, power, size)
    Py_ssize_t c = 0;
    GROUPS_OF(5);
    GROUPS_OF(3);
    GROUPS_OF(1);
}

#undef ACROSS
#undef GROUPS_OF
#undef TYPES
#undef UNROLLED
