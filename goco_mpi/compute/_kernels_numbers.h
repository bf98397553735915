/* Products with the numbers of a table, for one instruction set. It needs NUMBERS, PROCESSOR and LANES.
 *
 * A vector has one column of several rows. Its sums go over pairs of rows, so that all LANES give the same bits.
 */
#define VECTOR JOIN(NUMBERS, vector)
#define MASK JOIN(NUMBERS, mask)
typedef double VECTOR __attribute__((vector_size(8 * LANES), aligned(8), may_alias));
typedef int64_t MASK __attribute__((vector_size(8 * LANES)));

/* Return one column of some rows from the i-th on. The last of n rows stands for those behind it. */
PROCESSOR static inline __attribute__((always_inline)) VECTOR JOIN(NUMBERS, load)(const char *x, int size, Py_ssize_t step,
                                                                                  Py_ssize_t i, Py_ssize_t n)
{
#define AT(type, lane) ((const type *)x)[step * (n == ROWS_TOGETHER || i + lane < n ? i + lane : n - 1)]
#if LANES == 2
    return size == 8 ? (VECTOR){AT(double, 0), AT(double, 1)} : (VECTOR){AT(float, 0), AT(float, 1)};
#else
    if (size == 8)
        return (VECTOR){AT(double, 0), AT(double, 1), AT(double, 2), AT(double, 3)};
    return (VECTOR)_mm256_cvtps_pd((__m128){AT(float, 0), AT(float, 1), AT(float, 2), AT(float, 3)});
#endif
#undef AT
}

PROCESSOR static inline __attribute__((always_inline)) pair JOIN(NUMBERS, plus)(pair sums, VECTOR terms)
{
    for (int lane = 0; lane < LANES; lane += 2)
        sums += (pair){terms[lane], terms[lane + 1]};
    return sums;
}

/* Multiply one column of n rows, and the indicator of its gaps. z has the outputs or the factors of the rows. */
PROCESSOR static inline __attribute__((always_inline)) void JOIN(NUMBERS, column)(
    const char *x, int size, Py_ssize_t step, Py_ssize_t n, double mean, double shift, int power, double *rows,
    double *of_number, double *of_gap)
{
    const VECTOR zeros = {0.0};
    const double filler = mean - shift, factor = *of_number, if_missing = filler * factor + *of_gap;
    pair numbers = {0.0, 0.0}, gaps = {0.0, 0.0};
    for (Py_ssize_t i = 0; i < n; i += LANES) {
        VECTOR *z = (VECTOR *)(rows + i);
        const VECTOR given = JOIN(NUMBERS, load)(x, size, step, i, n);
        const MASK is_missing = (MASK)(given != given);
#define EITHER(missing, other) (VECTOR)(((MASK)((missing) - zeros) & is_missing) | ((MASK)(other) & ~is_missing))
        if (power < 0) {
            *z += EITHER(if_missing, (given - shift) * factor);
            continue;
        }
        const VECTOR value = EITHER(filler, given - shift);
#undef EITHER
        gaps = JOIN(NUMBERS, plus)(gaps, (VECTOR)((MASK)*z & is_missing));
        if (power == 0)
            numbers = JOIN(NUMBERS, plus)(numbers, (VECTOR)((MASK)*z & (MASK)(value != zeros)));
        else
            numbers = JOIN(NUMBERS, plus)(numbers, power == 2 ? *z * value * value : *z * value);
    }
    if (power >= 0)
        *of_number += numbers[0] + numbers[1], *of_gap += gaps[0] + gaps[1];
}

/* Multiply all columns of n rows. It is compiled for each size of the numbers, for each power, and for a full n. */
PROCESSOR static void NUMBERS(const struct number_rows *at, const char *x, Py_ssize_t n, double *z, double *table)
{
    const Py_ssize_t n_numbers = at->n_numbers, width = at->width;
    const int size = at->size, power = at->power;
    for (Py_ssize_t k = 0; k < n_numbers; k++) {
        /* The next rows are fetched in order, a part with each column. */
        for (int byte = 0; byte < ROWS_TOGETHER * size; byte += 64)
            __builtin_prefetch((const void *)((uintptr_t)x + (n_numbers + k) * ROWS_TOGETHER * size + byte));
#define COLUMN(size, n, power) \
    JOIN(NUMBERS, column)(x + k * size, size, n_numbers, n, at->means[k], at->shifts[k], power, z, table + k * width, \
                          table + (n_numbers + k) * width)
#define FULL(power) (size == 8 ? COLUMN(8, ROWS_TOGETHER, power) : COLUMN(4, ROWS_TOGETHER, power))
        if (n < ROWS_TOGETHER)
            COLUMN(size, n, power);
        else
            power < 0 ? FULL(-1) : power == 0 ? FULL(0) : power == 1 ? FULL(1) : FULL(2);
#undef FULL
#undef COLUMN
    }
}

#undef VECTOR
#undef MASK
#undef NUMBERS
#undef PROCESSOR
#undef LANES
