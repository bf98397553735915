/* Define the function DENSE for one precision FEATURE, and one instruction set PROCESSOR with LANES doubles per register.
 *
 * Eight columns are PARTS vectors, which are an extension of GCC and Clang. GCC would keep a longer vector in memory.
 * out and params may be aligned copies: a store across two cache lines is several times slower.
 */

#if defined(__clang__) || __GNUC__ >= 9
#define LOAD(p) __builtin_convertvector(*(const stored *)(p), vector)
#else /* Older versions of GCC lack that function. Converting wide vectors lane by lane takes twice as long. */
#if PROCESSORS > 1
#include <immintrin.h>
#endif
#define LOAD(p) (sizeof(stored) == sizeof(vector) ? *(const vector *)(p) : (vector)JOIN(FLOATS, LANES)((const float *)(p)))
#define FLOATS_2(p) ((vector){(p)[0], (p)[1]})
#define FLOATS_4(p) _mm256_cvtps_pd(_mm_loadu_ps(p))
#define FLOATS_8(p) _mm512_cvtps_pd(_mm256_loadu_ps(p))
#endif
#define EACH_PART _Pragma("GCC unroll 4") for (int part = 0, at = 0; part < PARTS; part++, at += LANES)

PROCESSOR static double DENSE(const struct model *model, const void *features, Py_ssize_t n_rows, Py_ssize_t n_columns,
                              const double *targets, const double *weights, const double *params, double *out,
                              int with_loss)
{
    enum { MOST_ROWS = 64, LINE = 64, AHEAD = 4096, PARTS = 8 / LANES };
    typedef double vector __attribute__((vector_size(LANES * sizeof(double)), aligned(8), may_alias));
    typedef FEATURE stored __attribute__((vector_size(LANES * sizeof(FEATURE)), aligned(sizeof(FEATURE)), may_alias));
    double z[MOST_ROWS], loss = 0.0;
    const FEATURE *x = features;
    const Py_ssize_t row_bytes = n_columns * (Py_ssize_t)sizeof(FEATURE), whole = n_columns - n_columns % 8;
    Py_ssize_t tile = TILE_BYTES / (row_bytes ? row_bytes : 1);
    tile = tile > MOST_ROWS ? MOST_ROWS : tile < 4 ? 4 : tile - tile % (tile < 8 ? 4 : 8);
    if (row_bytes > 1 << 16)
        tile = 1; /* four rows would not fit into the cache */
    /* Read long rows one after the other. Four short rows share the final sums. */
    const Py_ssize_t together = row_bytes < 1 << 10 ? 4 : 1;
    /* Bytes that the gradient pass prefetches for four rows: one cache line for every 8 columns. */
    const uintptr_t asked = (uintptr_t)whole * (LINE / 8), ahead = AHEAD + (asked < 1 << 13 ? asked : 0);
    for (Py_ssize_t start = 0; start < n_rows; start += tile, x += tile * n_columns) {
        const Py_ssize_t n = n_rows - start < tile ? n_rows - start : tile;
        Py_ssize_t i = 0;
        for (; together == 4 && i + 4 <= n; i += 4) {
            const FEATURE *x0 = x + i * n_columns, *x1 = x0 + n_columns, *x2 = x1 + n_columns, *x3 = x2 + n_columns;
            vector s0[PARTS] = {{0.0}}, s1[PARTS] = {{0.0}}, s2[PARTS] = {{0.0}}, s3[PARTS] = {{0.0}};
            double r0 = 0.0, r1 = 0.0, r2 = 0.0, r3 = 0.0;
            Py_ssize_t k = 0;
            for (; k < whole; k += 8) {
                __builtin_prefetch((const void *)((uintptr_t)x0 + ahead + 4 * (uintptr_t)k * sizeof(FEATURE)));
                __builtin_prefetch((const void *)((uintptr_t)x0 + ahead + 4 * (uintptr_t)k * sizeof(FEATURE) + LINE));
                EACH_PART {
                    const vector w = *(const vector *)(params + k + at);
                    s0[part] += LOAD(x0 + k + at) * w;
                    s1[part] += LOAD(x1 + k + at) * w;
                    s2[part] += LOAD(x2 + k + at) * w;
                    s3[part] += LOAD(x3 + k + at) * w;
                }
            }
            for (; k < n_columns; k++) {
                r0 += (double)x0[k] * params[k];
                r1 += (double)x1[k] * params[k];
                r2 += (double)x2[k] * params[k];
                r3 += (double)x3[k] * params[k];
            }
            EACH_PART
                for (k = 0; k < LANES; k++)
                    r0 += s0[part][k], r1 += s1[part][k], r2 += s2[part][k], r3 += s3[part][k];
            z[i] = r0, z[i + 1] = r1, z[i + 2] = r2, z[i + 3] = r3;
        }
        for (; i < n; i++) {
            const FEATURE *x0 = x + i * n_columns;
            const uintptr_t next = (uintptr_t)x0 + ahead;
            vector s0[PARTS] = {{0.0}}, s1[PARTS] = {{0.0}}, s2[PARTS] = {{0.0}}, s3[PARTS] = {{0.0}};
            double sum = 0.0;
            Py_ssize_t k = 0;
            for (; k + 32 <= n_columns; k += 32) {
                const vector *w = (const vector *)(params + k);
                for (uintptr_t line = 0; line < 32 * sizeof(FEATURE); line += LINE)
                    __builtin_prefetch((const void *)(next + (uintptr_t)k * sizeof(FEATURE) + line));
                EACH_PART {
                    s0[part] += LOAD(x0 + k + at) * w[part];
                    s1[part] += LOAD(x0 + k + at + 8) * w[part + PARTS];
                    s2[part] += LOAD(x0 + k + at + 16) * w[part + 2 * PARTS];
                    s3[part] += LOAD(x0 + k + at + 24) * w[part + 3 * PARTS];
                }
            }
            for (; k < whole; k += 8)
                EACH_PART
                    s0[part] += LOAD(x0 + k + at) * *(const vector *)(params + k + at);
            for (; k < n_columns; k++)
                sum += (double)x0[k] * params[k];
            EACH_PART {
                const vector all = (s0[part] + s1[part]) + (s2[part] + s3[part]);
                for (k = 0; k < LANES; k++)
                    sum += all[k];
            }
            z[i] = sum;
        }
        loss += residuals(model, z, targets + start, weights + start, n, 1, with_loss);
        if (out == NULL)
            continue;
        for (Py_ssize_t k = 0; model->squares && k < whole; k += 8) {
            vector sum[PARTS] = {{0.0}};
            for (i = 0; i < n; i++)
                EACH_PART
                    sum[part] += z[i] * LOAD(x + i * n_columns + k + at) * LOAD(x + i * n_columns + k + at);
            EACH_PART
                *(vector *)(model->squares + k + at) += sum[part];
        }
        for (Py_ssize_t k = whole; model->squares && k < n_columns; k++) {
            double sum = 0.0;
            for (i = 0; i < n; i++)
                sum += z[i] * (double)x[i * n_columns + k] * (double)x[i * n_columns + k];
            model->squares[k] += sum;
        }
        for (i = 0; i + 4 <= n; i += 4) {
            const FEATURE *x0 = x + i * n_columns, *x1 = x0 + n_columns, *x2 = x1 + n_columns, *x3 = x2 + n_columns;
            const double r0 = z[i], r1 = z[i + 1], r2 = z[i + 2], r3 = z[i + 3];
            /* Continue where the prefetches of the first pass ended. */
            const uintptr_t next = (uintptr_t)(x + n * n_columns) + ahead + (uintptr_t)(i / 4) * asked;
            Py_ssize_t k = 0;
            for (; k < whole; k += 8) {
                __builtin_prefetch((const void *)(next + (uintptr_t)k * (LINE / 8)));
                EACH_PART
                    *(vector *)(out + k + at) += (r0 * LOAD(x0 + k + at) + r1 * LOAD(x1 + k + at)) +
                                                 (r2 * LOAD(x2 + k + at) + r3 * LOAD(x3 + k + at));
            }
            for (; k < n_columns; k++)
                out[k] += (r0 * (double)x0[k] + r1 * (double)x1[k]) + (r2 * (double)x2[k] + r3 * (double)x3[k]);
        }
        for (; i < n; i++) {
            const FEATURE *x0 = x + i * n_columns;
            const double r0 = z[i];
            Py_ssize_t k = 0;
            for (; k < whole; k += LANES)
                *(vector *)(out + k) += r0 * LOAD(x0 + k);
            for (; k < n_columns; k++)
                out[k] += r0 * (double)x0[k];
        }
    }
    return loss;
}

#include "_kernels_classes.h"

#undef DENSE
#undef EACH_PART
#undef LANES
#undef LOAD
#undef PROCESSOR
