/* Take the arrays of a call from Python, check their types, and give them back. */

/* Return the element type of a buffer: its letter in struct, 'i' and 'l' for 4 and 8 bytes, '?' if unknown. */
static char type_of(const Py_buffer *view)
{
    const char *format = view->format;
    /* A format may begin with its byte order, which must be that of this machine. */
    if (format && format[0] && strchr(PY_LITTLE_ENDIAN ? "@=^<" : "@=^>!", format[0]))
        format++;
    if (format == NULL || format[0] == '\0' || format[1] != '\0')
        return '?';
    switch (format[0]) {
    case 'd': case 'f': case 'B': case 'H': case 'I':
        return format[0];
    case 'i': case 'l': case 'q':
        return view->itemsize == 4 ? 'i' : view->itemsize == 8 ? 'l' : '?';
    default:
        return '?';
    }
}

static int get(PyObject *object, Py_buffer *view, const char *types, int n_dimensions, int writable)
{
    int flags = PyBUF_C_CONTIGUOUS | PyBUF_FORMAT | (writable ? PyBUF_WRITABLE : 0);
    if (PyObject_GetBuffer(object, view, flags) < 0)
        return -1;
    const char type = type_of(view);
    int fits = view->ndim == n_dimensions;
    if (fits)
        for (fits = 0; *types && !fits; types++)
            fits = *types == type;
    if (!fits) {
        PyBuffer_Release(view);
        PyErr_SetString(PyExc_TypeError, "an array has the wrong type or number of dimensions");
        return -1;
    }
    if (view->len && (uintptr_t)view->buf % (uintptr_t)view->itemsize) {
        PyBuffer_Release(view);
        PyErr_SetString(PyExc_TypeError, "an array is not aligned");
        return -1;
    }
    return 0;
}

static Py_ssize_t length(const Py_buffer *view)
{
    return view->shape[0];
}

enum { MOST_BUFFERS = 10 };

struct buffers {
    Py_buffer views[MOST_BUFFERS];
    int n;
};

static Py_buffer *take(struct buffers *buffers, PyObject *object, const char *types, int n_dimensions, int writable)
{
    Py_buffer *view = &buffers->views[buffers->n];
    if (get(object, view, types, n_dimensions, writable) < 0)
        return NULL;
    buffers->n++;
    return view;
}

static PyObject *give_back(struct buffers *buffers, PyObject *result)
{
    while (buffers->n)
        PyBuffer_Release(&buffers->views[--buffers->n]);
    return result;
}

static PyObject *refuse(struct buffers *buffers, const char *why)
{
    PyErr_SetString(PyExc_ValueError, why);
    return give_back(buffers, NULL);
}

/* Take buffers for a tuple of vectors, with one word of types for each. "!" marks one that is written. */
static int take_all(struct buffers *buffers, PyObject *arrays, const char *const *types, int n)
{
    if (!PyTuple_Check(arrays) || PyTuple_Size(arrays) != n) {
        PyErr_SetString(PyExc_TypeError, "the number of arrays is wrong");
        return 0;
    }
    for (int k = 0; k < n; k++)
        if (!take(buffers, PyTuple_GetItem(arrays, k), types[k], 1, types[k][0] == '!'))
            return 0;
    return 1;
}

#define TAKE(...) \
    static const char *const types[] = {__VA_ARGS__}; \
    struct buffers buffers = {.n = 0}; \
    if (!take_all(&buffers, arrays, types, sizeof types / sizeof *types)) \
        return give_back(&buffers, NULL); \
    const Py_buffer *const view = buffers.views

static inline double value_at(const Py_buffer *view, Py_ssize_t i)
{
    return view->itemsize == 4 ? ((const float *)view->buf)[i] : ((const double *)view->buf)[i];
}

static int64_t number(const Py_buffer *view, Py_ssize_t i)
{
    return view->itemsize == 4 ? ((const int32_t *)view->buf)[i] : ((const int64_t *)view->buf)[i];
}
