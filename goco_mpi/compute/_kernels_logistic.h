/* The logistic loss and exponentials in loops without calls and branches, of which compilers make vector code. */

static inline int64_t bits_of(double value)
{
    int64_t bits;
    memcpy(&bits, &value, sizeof bits);
    return bits;
}

static inline double from_bits(int64_t bits)
{
    double value;
    memcpy(&value, &bits, sizeof value);
    return value;
}

/* Return a if all bits of the mask are set, and b if none is. */
static inline double either(int64_t mask, double a, double b)
{
    return from_bits((bits_of(a) & mask) | (bits_of(b) & ~mask));
}

/* Return exp(-size) for a size that is not negative. A NaN becomes a number. */
static inline __attribute__((always_inline)) double exp_of_negated(double size)
{
    /* Sizes are limited, as products with smaller probabilities would be subnormal numbers, which are slow. */
    const double LARGEST = 300.0, ROUNDER = 0x1.8p52, LN2_HIGH = 0x1.62e42feep-1, LN2_LOW = 0x1.a39ef35793c76p-33;
    const double a = either(-(int64_t)(bits_of(size) > bits_of(LARGEST)), LARGEST, size);
    /* exp(-a) = 2^k exp(r), by the Taylor series for |r| <= ln(2) / 2. */
    const double rounded = ROUNDER - a * M_LOG2E, k = rounded - ROUNDER, r = (-a - k * LN2_HIGH) - k * LN2_LOW;
    /* Even and odd powers are added apart, so that fewer products wait for each other. */
    static const double FACTORS[] = {1.0 / 2, 1.0 / 6, 1.0 / 24, 1.0 / 120, 1.0 / 720, 1.0 / 5040, 1.0 / 40320,
                                     1.0 / 362880, 1.0 / 3628800, 1.0 / 39916800, 1.0 / 479001600, 1.0 / 6227020800};
    double even = FACTORS[10], odd = FACTORS[11];
#pragma GCC unroll 5
    for (int power = 8; power >= 0; power -= 2)
        even = FACTORS[power] + even * (r * r), odd = FACTORS[power + 1] + odd * (r * r);
    const double e = 1.0 + (r + (r * r) * (even + r * odd));
    return e * from_bits((int64_t)(((uint64_t)bits_of(rounded) + 1023) << 52));
}

/* Replace the outputs of n rows by their weighted residuals, and write their weighted losses. */
static inline __attribute__((always_inline)) void logistic_rows(double *restrict z, const double *restrict targets,
                                                                const double *restrict weights, Py_ssize_t n,
                                                                double *restrict losses)
{
    for (Py_ssize_t i = 0; i < n; i++) {
        const double margin = targets[i] * z[i], size = fabs(margin);
        const int64_t wrong = -(int64_t)(bits_of(margin) < 0);
        const double e = exp_of_negated(size) + (margin - margin); /* keeps a NaN */
        /* log(1 + e) = 2 atanh(s), by its series for s <= 1 / 3. */
        const double s = e / (2.0 + e), square = s * s;
        double even = 2.0 / 33, odd = 0.0;
#pragma GCC unroll 8
        for (int power = 29; power > 0; power -= 4)
            even = 2.0 / power + even * (square * square), odd = 2.0 / (power + 2) + odd * (square * square);
        const double series = even + square * odd;
        losses[i] = weights[i] * (s * series + either(wrong, size, 0.0));
        z[i] = -targets[i] * weights[i] * either(wrong, 1.0, e) / (1.0 + e);
    }
}

#define LOGISTIC_FOR(name, processor) \
    processor static void name(double *z, const double *targets, const double *weights, Py_ssize_t n, double *losses) \
    { \
        logistic_rows(z, targets, weights, n, losses); \
    } \
    processor static void name##_exp(double *z, Py_ssize_t n) /* of numbers that are not positive */ \
    { \
        for (Py_ssize_t i = 0; i < n; i++) \
            z[i] = exp_of_negated(fabs(z[i])) + (z[i] - z[i]); \
    }
LOGISTIC_FOR(logistic_any, )
#if PROCESSORS > 1
LOGISTIC_FOR(logistic_avx2, __attribute__((target("avx2,fma"))))
LOGISTIC_FOR(logistic_avx512, __attribute__((target("avx512f"))))
#endif

static void (*logistic)(double *, const double *, const double *, Py_ssize_t, double *) = logistic_any;
static void (*exponentials)(double *, Py_ssize_t) = logistic_any_exp;
