/* Sums of products of long vectors, block by block, so that each vector is read from memory once. See fused.py. */

enum { QUADS = 8, BLOCK = 4 * QUADS, MOST_FACTORS = 3 };

typedef double quad __attribute__((vector_size(4 * sizeof(double)), aligned(8), may_alias));

/* A number times the product of vectors. It is added to a running sum, which is then stored if there is a place. */
struct product {
    double number, *place;
    const double *factors[MOST_FACTORS];
    quad total;
};

#define EACH_QUAD _Pragma("GCC unroll 8") for (int i = 0; i < QUADS; i++)

/* The first n_stored products make vectors. Each of the others is added up into one of the totals. The running sum of a
 * block stays in registers. */
static inline __attribute__((always_inline)) void combine_blocks(struct product *products, Py_ssize_t n_stored,
                                                                 Py_ssize_t n_all, Py_ssize_t start, Py_ssize_t stop,
                                                                 double *totals)
{
    Py_ssize_t at = start;
    for (; at + BLOCK <= stop; at += BLOCK) {
        quad sum[QUADS] = {{0.0}};
        for (struct product *one = products; one < products + n_all; one++) {
            const double number = one->number;
            const quad *a = (const quad *)(one->factors[0] + at);
            for (int line = 0; line < BLOCK; line += 8) /* a processor follows only a few streams itself */
                __builtin_prefetch((const void *)((uintptr_t)a + (4 * BLOCK + line) * sizeof(double)));
            if (one->factors[2]) {
                const quad *b = (const quad *)(one->factors[1] + at), *c = (const quad *)(one->factors[2] + at);
                EACH_QUAD sum[i] += number * a[i] * b[i] * c[i];
            } else if (one->factors[1]) {
                const quad *b = (const quad *)(one->factors[1] + at);
                EACH_QUAD sum[i] += number * a[i] * b[i];
            } else
                EACH_QUAD sum[i] += number * a[i];
            if (one >= products + n_stored)
                one->total += ((sum[0] + sum[1]) + (sum[2] + sum[3])) + ((sum[4] + sum[5]) + (sum[6] + sum[7]));
            else if (one->place) {
                quad *place = (quad *)(one->place + at);
                EACH_QUAD place[i] = sum[i];
            } else
                continue;
            EACH_QUAD sum[i] = (quad){0.0};
        }
    }
    for (double sum = 0.0; at < stop; at++)
        for (struct product *one = products; one < products + n_all; one++) {
            double value = one->number;
            for (int f = 0; f < MOST_FACTORS && one->factors[f]; f++)
                value *= one->factors[f][at];
            if (one >= products + n_stored)
                one->total[0] += value;
            else if (one->place)
                one->place[at] = sum + value, sum = 0.0;
            else
                sum += value;
        }
    for (struct product *one = products + n_stored; one < products + n_all; one++)
        *totals++ += (one->total[0] + one->total[1]) + (one->total[2] + one->total[3]);
}

#define COMBINE_FOR(name, processor) \
    processor static void name(struct product *products, Py_ssize_t n_stored, Py_ssize_t n_all, \
                               Py_ssize_t start, Py_ssize_t stop, double *totals) \
    { \
        combine_blocks(products, n_stored, n_all, start, stop, totals); \
    }
COMBINE_FOR(combine_any, )
#if PROCESSORS > 1
COMBINE_FOR(combine_avx2, __attribute__((target("avx2"))))
#endif

static void (*combine_range)(struct product *, Py_ssize_t, Py_ssize_t, Py_ssize_t, Py_ssize_t,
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
