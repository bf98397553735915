/* Sums of products of long vectors, block by block, so that each vector is read from memory once. See fused.py. */

enum { BLOCK = 128, MOST_FACTORS = 3 };

/* A number times the product of vectors. It is added to a running sum, which is then stored if there is a place. */
struct product {
    double number, *place;
    const double *factors[MOST_FACTORS];
};

/* The first n_stored products make vectors. Each of the others is added up into one of the totals. */
static inline __attribute__((always_inline)) void combine_blocks(const struct product *products, Py_ssize_t n_stored,
                                                                 Py_ssize_t n_all, Py_ssize_t start, Py_ssize_t stop,
                                                                 double *totals)
{
    double sum[BLOCK] = {0.0};
    for (Py_ssize_t at = start; at < stop; at += BLOCK) {
        const Py_ssize_t n = stop - at < BLOCK ? stop - at : BLOCK;
        for (Py_ssize_t k = 0; k < n_all; k++) {
            const struct product one = products[k];
            const double *a = one.factors[0], *b = one.factors[1], *c = one.factors[2];
            for (int f = 0; f < MOST_FACTORS && one.factors[f]; f++) /* a processor follows only a few streams */
                for (int i = 0; i < BLOCK; i += 8)
                    __builtin_prefetch((const void *)((uintptr_t)(one.factors[f] + at + i) + 2 * sizeof sum), 0, 2);
            if (c)
                for (Py_ssize_t i = 0; i < n; i++)
                    sum[i] += one.number * a[at + i] * b[at + i] * c[at + i];
            else if (b)
                for (Py_ssize_t i = 0; i < n; i++)
                    sum[i] += one.number * a[at + i] * b[at + i];
            else
                for (Py_ssize_t i = 0; i < n; i++)
                    sum[i] += one.number * a[at + i];
            if (k >= n_stored) {
                double lanes[16] = {0.0}, total = 0.0;
                for (Py_ssize_t i = 0; i < n; i += 16)
                    for (int lane = 0; lane < 16; lane++)
                        lanes[lane] += sum[i + lane];
                for (int lane = 0; lane < 16; lane++)
                    total += lanes[lane];
                totals[k - n_stored] += total;
            } else if (one.place)
                memcpy(one.place + at, sum, (size_t)n * sizeof *sum);
            else
                continue;
            memset(sum, 0, (size_t)n * sizeof *sum);
        }
    }
}

#define COMBINE_FOR(name, processor) \
    processor static void name(const struct product *products, Py_ssize_t n_stored, Py_ssize_t n_all, \
                               Py_ssize_t start, Py_ssize_t stop, double *totals) \
    { \
        combine_blocks(products, n_stored, n_all, start, stop, totals); \
    }
COMBINE_FOR(combine_any, )
#if PROCESSORS > 1
COMBINE_FOR(combine_avx2, __attribute__((target("avx2"))))
#endif

static void (*combine_range)(const struct product *, Py_ssize_t, Py_ssize_t, Py_ssize_t, Py_ssize_t,
                             double *) = combine_any;

/* Return the numbers of a vector of at least this length, which the caller keeps alive; NULL for None or an error. */
static double *numbers_of(PyObject *vector, Py_ssize_t shortest, int writable)
{
    Py_buffer view;
    if (vector == Py_None || PyErr_Occurred() || get(vector, &view, "d", 1, writable) < 0)
        return NULL;
    double *numbers = view.buf;
    if (length(&view) < shortest)
        PyErr_SetString(PyExc_ValueError, "lengths of arrays do not fit");
    PyBuffer_Release(&view);
    return numbers;
}

static PyObject *combine(PyObject *module, PyObject *args)
{
    PyObject *list, *out;
    Py_ssize_t n_stored, start, stop;
    if (!PyArg_ParseTuple(args, "O!nnnO", &PyList_Type, &list, &n_stored, &start, &stop, &out))
        return NULL;
    const Py_ssize_t n_all = PyList_Size(list);
    struct product *products = calloc((size_t)n_all + 1, sizeof *products);
    if (products == NULL)
        return PyErr_NoMemory();
    double *totals = numbers_of(out, n_all - n_stored, 1);
    for (Py_ssize_t k = 0; k < n_all && !PyErr_Occurred(); k++) {
        PyObject *place = Py_None, *factors[MOST_FACTORS] = {Py_None, Py_None, Py_None};
        PyArg_ParseTuple(PyList_GetItem(list, k), "OdO|OO", &place, &products[k].number, factors, factors + 1,
                         factors + 2);
        products[k].place = numbers_of(place, stop, 1);
        for (int f = 0; f < MOST_FACTORS; f++)
            products[k].factors[f] = numbers_of(factors[f], stop, 0);
    }
    if (!PyErr_Occurred()) {
        Py_BEGIN_ALLOW_THREADS
        combine_range(products, n_stored, n_all, start, stop, totals);
        Py_END_ALLOW_THREADS
    }
    free(products);
    return PyErr_Occurred() ? NULL : Py_NewRef(Py_None);
}
