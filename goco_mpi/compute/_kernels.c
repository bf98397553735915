/* Compute loss and gradient of linear models on weighted rows in one pass that reads each row from memory once.
 *
 * A few rows at a time stay in the first-level cache while their outputs, residuals and part of the gradient are
 * computed. Features are float64 or float32; parameters, products and sums are float64. The equations and a reference
 * in numpy are in goco_mpi.linear.objectives. C is faster than numpy in blocks, and numba would be a large import.
 *
 * The limited API lets one wheel serve all versions of Python. Vectors have the width of a register, as GCC keeps wider
 * ones in memory, and plain loads are faster than gathers. BLAS copies the rows first, which only pays for a softmax of
 * over 32 classes. Fast math is off, as the exponential rounds by adding and subtracting a constant.
 *
 * Every call checks the lengths of its arrays. check_csr checks the indices of a CSR matrix, once per matrix.
 * The order of additions depends only on the shape, so that the same input always gives the same result.
 */
#define PY_SSIZE_T_CLEAN
#include <pyconfig.h>
#ifndef Py_GIL_DISABLED /* free-threaded Python has no limited API */
#define Py_LIMITED_API 0x030E0000
#endif
#include <Python.h>
#include <math.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#if defined(__x86_64__)
#define PROCESSORS 3
#else
#define PROCESSORS 1
#endif

#define JOIN2(a, b) a##_##b
#define JOIN(a, b) JOIN2(a, b)

#include "_kernels_buffers.h"
#include "_kernels_categories.h"
#include "_kernels_columns.h"
#include "_kernels_hessians.h"
#include "_kernels_logistic.h"
#include "_kernels_start.h"
#include "_kernels_tiles.h"
#include "_kernels_tables.h" /* after the tiles */
#include "_kernels_vectors.h"

/* The last two are no losses. They add the weighted values of the columns to out, and the weighted squares to squares:
 * with the given weights, or with these times the second derivatives of the logistic loss. */
enum kind { LEAST_SQUARES, LOGISTIC, SOFTMAX, MOMENTS, LOGISTIC_MOMENTS };

struct model {
    enum kind kind;
    const double *intercepts; /* one for each output, or NULL */
    double *intercept_gradient, *squares;
    const double *offsets, *targets; /* NULL, or an offset for each row; a row is found by the place of its target */
};

/* Bytes of rows that are processed together: with parameters and gradient they fit into a cache of 32 KiB. */
enum { TILE_BYTES = 1 << 14 };

/* Return the sum of n numbers with a distance between them. Four sums at a time do not wait for each other. */
static inline double sum_of(const double *numbers, Py_ssize_t n, Py_ssize_t distance)
{
    double sums[4] = {0.0};
    Py_ssize_t i = 0;
    for (; i + 4 <= n; i += 4)
        for (int k = 0; k < 4; k++)
            sums[k] += numbers[(i + k) * distance];
    for (; i < n; i++)
        sums[0] += numbers[i * distance];
    return (sums[0] + sums[1]) + (sums[2] + sums[3]);
}

/* Return the class with a label, or -1. */
static inline Py_ssize_t class_of(double label, Py_ssize_t n_classes)
{
    return label >= 0.0 && label < (double)n_classes && (double)(Py_ssize_t)label == label ? (Py_ssize_t)label : -1;
}

/* Replace the outputs of n rows by their weighted residuals. Return their weighted loss if asked for, otherwise 0. */
static double of_losses(enum kind kind, double *z, const double *targets, const double *weights, Py_ssize_t n,
                        Py_ssize_t n_classes, int with_loss)
{
    double loss = 0.0;
    if (kind == LEAST_SQUARES) {
        for (Py_ssize_t i = 0; i < n; i++) {
            const double residual = z[i] - targets[i];
            loss += 0.5 * weights[i] * residual * residual;
            z[i] = weights[i] * residual;
        }
    } else if (kind == LOGISTIC) {
        enum { TOGETHER = 256 };
        double losses[TOGETHER];
        for (Py_ssize_t at = 0; at < n; at += TOGETHER) {
            const Py_ssize_t m = n - at < TOGETHER ? n - at : TOGETHER;
            logistic(z + at, targets + at, weights + at, m, losses);
            loss += sum_of(losses, m, 1);
        }
    } else if (kind == MOMENTS) {
        memcpy(z, weights, (size_t)n * sizeof *z);
    } else if (kind == LOGISTIC_MOMENTS) {
        for (Py_ssize_t i = 0; i < n; i++) {
            const double odds = exp(-fabs(z[i]));
            z[i] = weights[i] * odds / ((1.0 + odds) * (1.0 + odds));
        }
    } else {
        for (Py_ssize_t i = 0; i < n; i++) {
            double *row = z + i * n_classes, largest = row[0];
            for (Py_ssize_t k = 1; k < n_classes; k++)
                largest = row[k] > largest ? row[k] : largest;
            for (Py_ssize_t k = 0; k < n_classes; k++)
                row[k] -= largest;
            const Py_ssize_t class = class_of(targets[i], n_classes);
            loss -= class < 0 ? 0.0 : weights[i] * row[class];
        }
        exponentials(z, n * n_classes);
        for (Py_ssize_t i = 0; i < n; i++) {
            double *row = z + i * n_classes, sum = 0.0;
            for (Py_ssize_t k = 0; k < n_classes; k++)
                sum += row[k];
            if (with_loss)
                loss += weights[i] * log(sum);
            for (Py_ssize_t k = 0; k < n_classes; k++)
                row[k] *= weights[i] / sum;
            const Py_ssize_t class = class_of(targets[i], n_classes);
            if (class >= 0)
                row[class] -= weights[i];
        }
    }
    return with_loss ? loss : 0.0;
}

/* The same for outputs without their intercepts and offsets. A row of weight 0 may have any values. */
static double residuals(const struct model *model, double *z, const double *targets, const double *weights,
                        Py_ssize_t n, Py_ssize_t n_classes, int with_loss)
{
    if (model->offsets) {
        const double *offsets = model->offsets + (targets - model->targets);
        for (Py_ssize_t i = 0; i < n; i++)
            z[i] += offsets[i];
    }
    for (Py_ssize_t k = 0; k < n_classes; k++) {
        const double intercept = model->intercepts ? model->intercepts[k] : 0.0;
        for (Py_ssize_t i = 0; i < n; i++)
            z[i * n_classes + k] = weights[i] == 0.0 ? 0.0 : z[i * n_classes + k] + intercept;
    }
    const double loss = of_losses(model->kind, z, targets, weights, n, n_classes, with_loss);
    for (Py_ssize_t k = 0; model->intercept_gradient && k < n_classes; k++)
        model->intercept_gradient[k] += sum_of(z + k, n, n_classes);
    return loss;
}

/* Dense rows, for both precisions and several instruction sets. */
#define FEATURE double
#define PROCESSOR
#define LANES 2
#define DENSE dense_double_any
#include "_kernels_dense.h"
#if PROCESSORS > 1
#define PROCESSOR __attribute__((target("avx2,fma")))
#define LANES 4
#define DENSE dense_double_avx2
#include "_kernels_dense.h"
#define PROCESSOR __attribute__((target("avx512f")))
#define LANES 8
#define DENSE dense_double_avx512
#include "_kernels_dense.h"
#endif
#undef FEATURE
#define FEATURE float
#define PROCESSOR
#define LANES 2
#define DENSE dense_float_any
#include "_kernels_dense.h"
#if PROCESSORS > 1
#define PROCESSOR __attribute__((target("avx2,fma")))
#define LANES 4
#define DENSE dense_float_avx2
#include "_kernels_dense.h"
#define PROCESSOR __attribute__((target("avx512f")))
#define LANES 8
#define DENSE dense_float_avx512
#include "_kernels_dense.h"
#endif
#undef FEATURE

#define FEATURE double
#define INDEX int32_t
#define VALUE(e) (double)values[e]
#define ONES 0
#define CSR csr_double_32
#include "_kernels_csr.h"
#define FEATURE double
#define INDEX int64_t
#define VALUE(e) (double)values[e]
#define ONES 0
#define CSR csr_double_64
#include "_kernels_csr.h"
#define FEATURE float
#define INDEX int32_t
#define VALUE(e) (double)values[e]
#define ONES 0
#define CSR csr_float_32
#include "_kernels_csr.h"
#define FEATURE float
#define INDEX int64_t
#define VALUE(e) (double)values[e]
#define ONES 0
#define CSR csr_float_64
#include "_kernels_csr.h"
#define FEATURE double
#define INDEX int32_t
#define VALUE(e) 1.0
#define ONES 1
#define CSR csr_ones_32
#include "_kernels_csr.h"
#define FEATURE double
#define INDEX int64_t
#define VALUE(e) 1.0
#define ONES 1
#define CSR csr_ones_64
#include "_kernels_csr.h"

typedef double dense_function(const struct model *, const void *, Py_ssize_t, Py_ssize_t, const double *,
                              const double *, const double *, double *, int);

typedef void class_function(const void *, Py_ssize_t, Py_ssize_t, double *, double *, Py_ssize_t, int);

static dense_function *dense_double = dense_double_any, *dense_float = dense_float_any;
static class_function *classes_double = dense_double_any_classes, *classes_float = dense_float_any_classes;
static const char *processor = "any";

static void choose(void)
{
#if PROCESSORS > 1
    __builtin_cpu_init();
    if (__builtin_cpu_supports("avx512f")) {
        dense_double = dense_double_avx512, dense_float = dense_float_avx512, processor = "AVX-512";
        classes_double = dense_double_avx512_classes, classes_float = dense_float_avx512_classes;
        logistic = logistic_avx512, exponentials = logistic_avx512_exp;
        combine_range = combine_avx2, factor_range = factor_avx2, number_columns = numbers_avx2;
    } else if (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("fma")) {
        dense_double = dense_double_avx2, dense_float = dense_float_avx2, processor = "AVX2";
        classes_double = dense_double_avx2_classes, classes_float = dense_float_avx2_classes;
        logistic = logistic_avx2, exponentials = logistic_avx2_exp;
        combine_range = combine_avx2, factor_range = factor_avx2, number_columns = numbers_avx2;
    }
#endif
}

/* Call a function for dense rows. Short params and out are copied to aligned memory first. */
static double aligned(dense_function *function, const struct model *model, const void *features, Py_ssize_t n_rows,
                      Py_ssize_t n_columns, const double *targets, const double *weights, const double *params,
                      double *out, int with_loss)
{
    enum { MOST_COLUMNS = 2048, LINE = 64 };
    if (n_columns > MOST_COLUMNS)
        return function(model, features, n_rows, n_columns, targets, weights, params, out, with_loss);
    double room[2 * (MOST_COLUMNS + LINE / 8)];
    double *w = (double *)(((uintptr_t)room + LINE - 1) & ~(uintptr_t)(LINE - 1)), *g = w + (n_columns + 7) / 8 * 8;
    memcpy(w, params, (size_t)n_columns * sizeof *w);
    if (out != NULL)
        memcpy(g, out, (size_t)n_columns * sizeof *g);
    const double loss = function(model, features, n_rows, n_columns, targets, weights, w, out ? g : NULL, with_loss);
    if (out != NULL)
        memcpy(out, g, (size_t)n_columns * sizeof *g);
    return loss;
}

/* Multiply dense rows with tables that have n_classes numbers for each column, a few rows at a time. With params the
 * outputs are computed, with a model they become residuals, and with out their products with a power of the rows are
 * added to it. The outputs are those in z, unless that is NULL. Return 0, or -1 if there is not enough memory. */
static int of_classes(const struct model *model, const Py_buffer *x, Py_ssize_t n_classes, const double *targets,
                      const double *weights, const double *params, double *z, int power, double *out, double *loss)
{
    enum { TOGETHER = 16, LINE = 64 };
    class_function *function = type_of(x) == 'd' ? classes_double : classes_float;
    const Py_ssize_t n_rows = x->shape[0], n_columns = x->shape[1], size = n_columns * n_classes;
    const Py_ssize_t together = n_columns < 128 ? 4 * TOGETHER : TOGETHER;
    double *room = calloc((size_t)(2 * size + together * n_classes + LINE), sizeof *room);
    if (room == NULL)
        return -1;
    double *w = (double *)(((uintptr_t)room + LINE - 1) & ~(uintptr_t)(LINE - 1)), *g = w + size;
    for (Py_ssize_t c = 0; params && c < n_classes; c++)
        for (Py_ssize_t k = 0; k < n_columns; k++)
            w[c * n_columns + k] = params[k * n_classes + c];
    for (Py_ssize_t at = 0; at < n_rows; at += together) {
        const Py_ssize_t n = n_rows - at < together ? n_rows - at : together;
        const char *rows = (const char *)x->buf + at * n_columns * x->itemsize;
        double *outputs = z ? z + at * n_classes : g + size;
        if (params)
            function(rows, n, n_columns, w, outputs, n_classes, -1);
        if (model)
            *loss += residuals(model, outputs, targets + at, weights + at, n, n_classes, 1);
        if (out)
            function(rows, n, n_columns, g, outputs, n_classes, power);
    }
    for (Py_ssize_t c = 0; out && c < n_classes; c++)
        for (Py_ssize_t k = 0; k < n_columns; k++)
            out[k * n_classes + c] += g[c * n_columns + k];
    free(room);
    return 0;
}

/* Parameters behind the first n_coefficients are intercepts. */
static struct model model_of(int kind, const Py_buffer *params, const Py_buffer *out, Py_ssize_t n_coefficients)
{
    const int has = length(params) > n_coefficients;
    return (struct model){(enum kind)kind, has ? (double *)params->buf + n_coefficients : NULL,
                          has && out ? (double *)out->buf + n_coefficients : NULL, NULL, NULL, NULL};
}

/* Give a model the offsets of the rows with these targets, unless they are None. Return 0 after an error. */
static int take_offsets(struct buffers *buffers, struct model *model, PyObject *offsets, const Py_buffer *targets)
{
    if (offsets == Py_None)
        return 1;
    const Py_buffer *view = take(buffers, offsets, "d", 1, 0);
    if (view == NULL)
        return 0;
    if (length(view) != length(targets) || model->kind == SOFTMAX) {
        PyErr_SetString(PyExc_ValueError, "offsets need one output, and one number for each row");
        return 0;
    }
    model->offsets = view->buf, model->targets = targets->buf;
    return 1;
}

static PyObject *dense(PyObject *module, PyObject *args)
{
    PyObject *features, *targets, *weights, *params, *out, *offsets = Py_None;
    int kind, with_loss, intercept = 0;
    if (!PyArg_ParseTuple(args, "iOOOOOp|pO", &kind, &features, &targets, &weights, &params, &out, &with_loss,
                          &intercept, &offsets))
        return NULL;
    struct buffers buffers = {.n = 0};
    Py_buffer *x, *b, *c, *w, *g = NULL;
    if (!(x = take(&buffers, features, "df", 2, 0)) || !(b = take(&buffers, targets, "d", 1, 0)) ||
        !(c = take(&buffers, weights, "d", 1, 0)) || !(w = take(&buffers, params, "d", 1, 0)) ||
        (out != Py_None && !(g = take(&buffers, out, "d", 1, 1))))
        return give_back(&buffers, NULL);
    const Py_ssize_t n_rows = x->shape[0], n_columns = x->shape[1];
    const int moments = g && (kind == MOMENTS || kind == LOGISTIC_MOMENTS);
    if (kind != LEAST_SQUARES && kind != LOGISTIC && kind != SOFTMAX && !moments)
        return refuse(&buffers, "there is no kernel of that kind for dense rows");
    const Py_ssize_t n_outputs = kind == SOFTMAX && n_columns + intercept ? length(w) / (n_columns + intercept) : 1;
    if (length(b) != n_rows || length(c) != n_rows || length(w) != (n_columns + intercept) * n_outputs || !n_outputs ||
        (g && length(g) != (1 + moments) * length(w)))
        return refuse(&buffers, "lengths of arrays do not fit");
    dense_function *function = type_of(x) == 'd' ? dense_double : dense_float;
    struct model model = model_of(kind, w, g, n_columns * n_outputs);
    if (!take_offsets(&buffers, &model, offsets, b))
        return give_back(&buffers, NULL);
    model.squares = moments ? (double *)g->buf + length(w) : NULL;
    double loss = 0.0, *gradient = g ? g->buf : NULL;
    int failed = 0;
    Py_BEGIN_ALLOW_THREADS
    if (kind == SOFTMAX)
        failed = of_classes(&model, x, n_outputs, b->buf, c->buf, w->buf, NULL, 1, gradient, &loss);
    else
        loss = aligned(function, &model, x->buf, n_rows, n_columns, b->buf, c->buf, w->buf, gradient, with_loss);
    Py_END_ALLOW_THREADS
    return give_back(&buffers, failed ? PyErr_NoMemory() : PyFloat_FromDouble(with_loss ? loss : 0.0));
}

static PyObject *dense_product(PyObject *module, PyObject *args)
{
    PyObject *features, *values, *table;
    int power, failed;
    if (!PyArg_ParseTuple(args, "OOOi", &features, &values, &table, &power))
        return NULL;
    struct buffers buffers = {.n = 0};
    Py_buffer *x, *z, *w;
    if (!(x = take(&buffers, features, "df", 2, 0)) || !(z = take(&buffers, values, "d", 2, power < 0)) ||
        !(w = take(&buffers, table, "d", 2, power >= 0)))
        return give_back(&buffers, NULL);
    if (length(z) != length(x) || length(w) < x->shape[1] || w->shape[1] != z->shape[1])
        return refuse(&buffers, "lengths of arrays do not fit");
    Py_BEGIN_ALLOW_THREADS
    failed = of_classes(NULL, x, z->shape[1], NULL, NULL, power < 0 ? w->buf : NULL, z->buf, power,
                        power < 0 ? NULL : w->buf, NULL);
    Py_END_ALLOW_THREADS
    return give_back(&buffers, failed ? PyErr_NoMemory() : Py_NewRef(Py_None));
}

static PyObject *csr(PyObject *module, PyObject *args)
{
    PyObject *data, *indices, *indptr, *targets, *weights, *params, *out, *offsets = Py_None;
    Py_ssize_t start, stop, n_columns;
    int kind, ones, with_loss, intercept = 0;
    if (!PyArg_ParseTuple(args, "iOOOpnnnOOOOp|pO", &kind, &data, &indices, &indptr, &ones, &start, &stop, &n_columns,
                          &targets, &weights, &params, &out, &with_loss, &intercept, &offsets))
        return NULL;
    struct buffers buffers = {.n = 0};
    Py_buffer *x, *j, *p, *b, *c, *w, *g = NULL;
    if (!(x = take(&buffers, data, "df", 1, 0)) || !(j = take(&buffers, indices, "il", 1, 0)) ||
        !(p = take(&buffers, indptr, "il", 1, 0)) || !(b = take(&buffers, targets, "d", 1, 0)) ||
        !(c = take(&buffers, weights, "d", 1, 0)) || !(w = take(&buffers, params, "d", 1, 0)) ||
        (out != Py_None && !(g = take(&buffers, out, "d", 1, 1))))
        return give_back(&buffers, NULL);
    const Py_ssize_t n_rows = length(p) - 1;
    if (kind != LEAST_SQUARES && kind != LOGISTIC && kind != SOFTMAX)
        return refuse(&buffers, "there is no kernel of that kind");
    n_columns += intercept;
    if (start < 0 || stop < start || stop > n_rows || length(b) != n_rows || length(c) != n_rows || n_columns < 1 ||
        length(w) < n_columns || length(w) % n_columns || (kind != SOFTMAX && length(w) != n_columns) ||
        (g && length(g) != length(w)) || length(j) != length(x) || j->itemsize != p->itemsize)
        return refuse(&buffers, "lengths of arrays do not fit");
    const Py_ssize_t n_outputs = length(w) / n_columns;
    struct model model = model_of(kind, w, g, (n_columns - intercept) * n_outputs);
    if (!take_offsets(&buffers, &model, offsets, b))
        return give_back(&buffers, NULL);
    double loss = 0.0;
    int failed;
    Py_BEGIN_ALLOW_THREADS
#define CALL(function) \
    function(&model, x->buf, j->buf, p->buf, start, stop, n_outputs, b->buf, c->buf, w->buf, \
             g ? g->buf : NULL, with_loss, &loss)
    if (j->itemsize == 4)
        failed = ones ? CALL(csr_ones_32) : type_of(x) == 'd' ? CALL(csr_double_32) : CALL(csr_float_32);
    else
        failed = ones ? CALL(csr_ones_64) : type_of(x) == 'd' ? CALL(csr_double_64) : CALL(csr_float_64);
    Py_END_ALLOW_THREADS
    if (failed) {
        give_back(&buffers, NULL);
        return PyErr_NoMemory();
    }
    return give_back(&buffers, PyFloat_FromDouble(loss));
}

static PyObject *weigh(PyObject *module, PyObject *args)
{
    PyObject *arrays;
    int kind;
    if (!PyArg_ParseTuple(args, "iO", &kind, &arrays))
        return NULL;
    TAKE("!d", "d", "d", "d", "!d"); /* the last two are the intercepts and their gradient */
    double *z = view[0].buf;
    const double *targets = view[1].buf, *weights = view[2].buf;
    const Py_ssize_t n = length(&view[1]), n_outputs = length(&view[3]);
    if (length(&view[0]) != n * n_outputs || length(&view[2]) != n || length(&view[4]) != n_outputs || n_outputs < 1)
        return refuse(&buffers, "lengths of arrays do not fit");
    const struct model model = {(enum kind)kind, view[3].buf, view[4].buf, NULL, NULL, NULL};
    double loss = 0.0;
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t at = 0, together = 64; at < n; at += together) {
        for (Py_ssize_t k = 0; k < together; k += 8) {
            __builtin_prefetch((const void *)((uintptr_t)(targets + at + k) + 1024));
            __builtin_prefetch((const void *)((uintptr_t)(weights + at + k) + 1024));
        }
        loss += residuals(&model, z + at * n_outputs, targets + at, weights + at, n - at < together ? n - at : together,
                          n_outputs, 1);
    }
    Py_END_ALLOW_THREADS
    return give_back(&buffers, PyFloat_FromDouble(loss));
}

static PyObject *check_csr(PyObject *module, PyObject *args)
{
    PyObject *data, *indices, *indptr;
    Py_ssize_t n_columns;
    if (!PyArg_ParseTuple(args, "OOOn", &data, &indices, &indptr, &n_columns))
        return NULL;
    struct buffers buffers = {.n = 0};
    Py_buffer *x, *j, *p;
    if (!(x = take(&buffers, data, "df", 1, 0)) || !(j = take(&buffers, indices, "il", 1, 0)) || !(p = take(&buffers, indptr, "il", 1, 0)))
        return give_back(&buffers, NULL);
    if (j->itemsize != p->itemsize || length(p) < 1 || length(x) != length(j))
        return refuse(&buffers, "indices and indptr do not fit");
    const Py_ssize_t n_rows = length(p) - 1, n_values = length(j);
    int within = number(p, 0) >= 0 && number(p, n_rows) <= n_values;
    int ones = 1;
    Py_BEGIN_ALLOW_THREADS
    for (Py_ssize_t i = 0; i < n_rows; i++)
        within &= number(p, i) <= number(p, i + 1);
    const int64_t first = number(p, 0), end = within ? number(p, n_rows) : first;
    for (int64_t e = first; e < end; e++)
        within &= (uint64_t)number(j, e) < (uint64_t)n_columns;
    for (int64_t e = first; ones && e < end; e++)
        ones = value_at(x, e) == 1.0;
    Py_END_ALLOW_THREADS
    if (!within)
        return refuse(&buffers, "a CSR matrix has a column number, or a row's place, outside itself");
    return give_back(&buffers, PyBool_FromLong(ones));
}

static PyMethodDef methods[] = {
    {"dense", dense, METH_VARARGS, "Add the gradient of dense rows' weighted losses to out; return their loss."},
    {"csr", csr, METH_VARARGS, "Add the gradient of CSR rows' weighted losses to out; return their loss."},
    {"check_csr", check_csr, METH_VARARGS, "Return whether all values are 1; raise ValueError if a CSR matrix points outside itself."},
    {"weigh", weigh, METH_VARARGS, "Replace outputs by weighted residuals; return their loss."},
    {"expand_categories", expand_categories, METH_VARARGS, "Write rows of numbers and categories as CSR rows."},
    {"count_tiles", count_tiles, METH_VARARGS, "Count the entries of a band in each stripe, and mark their columns."},
    {"fill_tiles", fill_tiles, METH_VARARGS, "Sort the entries of a band into its tiles."},
    {"tile_product", tile_product, METH_VARARGS, "Multiply some tiles, or their transposes, with vectors."},
    {"slot_product", slot_product, METH_VARARGS, "Multiply the frequent columns, or their transpose, with vectors."},
    {"mark_categories", mark_categories, METH_VARARGS, "Mark the categories that occur in one column."},
    {"number_product", number_product, METH_VARARGS, "Multiply numbers with gaps, or their transpose, with vectors."},
    {"category_product", category_product, METH_VARARGS, "Multiply categories, or their transpose, with vectors."},
    {"dense_product", dense_product, METH_VARARGS, "Multiply dense rows, or their transpose, with a few vectors."},
    {"sparse_gram", sparse_gram, METH_VARARGS, "Add the weighted products of some CSR columns to a triangle."},
    {"add_triangle", add_triangle, METH_VARARGS, "Add some rows of a matrix to those of a triangle."},
    {"spread_triangle", spread_triangle, METH_VARARGS, "Write a triangle into a square matrix."},
    {"factor_product", factor_product, METH_VARARGS, "Add W' W times a vector to out; return |W other|^2."},
    {"move_columns", move_columns, METH_VARARGS, "Add to some columns of a table, or copy them."},
    {"combine", combine, METH_VARARGS, "Compute sums of products of vectors in a range."},
    {NULL, NULL, 0, NULL},
};

static int execute(PyObject *module)
{
    choose();
    return PyModule_AddStringConstant(module, "PROCESSOR", processor);
}

static PyModuleDef_Slot slots[] = {{Py_mod_exec, execute}, {0, NULL}};

static struct PyModuleDef definition = {
    .m_base = PyModuleDef_HEAD_INIT,
    .m_name = "_kernels",
    .m_doc = "Gradients in one pass, compiled.",
    .m_methods = methods,
    .m_slots = slots,
};

PyMODINIT_FUNC PyInit__kernels(void)
{
    restore_float_mode();
    return PyModuleDef_Init(&definition);
}
