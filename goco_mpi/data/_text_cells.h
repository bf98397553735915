/* The cells of plain CSV text; see tables/plain_text.py. The text is a bytes object, which ends with a zero byte. */

enum { UNUSED_COLUMN, NUMBER_COLUMN, WORD_COLUMN };

struct span {
    int32_t start, size;
};

struct form {
    char separator, decimal;
    const uint8_t *kinds;
    Py_ssize_t width, n_rows, n_marks;
    const char *marks;
    const int32_t *mark_ends;
    uint64_t mark_sizes[256]; /* for each first byte, a bit for the size of each mark */
};

static inline int is_mark(const struct form *form, const char *cell, Py_ssize_t size) {
    if (!(form->mark_sizes[(uint8_t)*cell] >> (size & 63) & 1)) return 0;
    for (const int32_t *at = form->mark_ends; at < form->mark_ends + form->n_marks; at++)
        if (at[1] - at[0] == size && !memcmp(form->marks + at[0], cell, size)) return 1;
    return 0;
}

/* Read a number such as -12.5 that one division rounds correctly. Return the place behind it, or else `start`. */
static inline const char *short_number(const char *start, char decimal, double *out) {
    const char *first = start + (*start == '-'), *at = first;
    uint64_t digits = 0;
    Py_ssize_t decimals = 0;
    for (; is_digit(*at); at++) digits = 10 * digits + (uint64_t)(*at - '0');
    if (at == first) return start;
    if (*at == decimal && is_digit(at[1]))
        for (at++; is_digit(*at); at++, decimals++) digits = 10 * digits + (uint64_t)(*at - '0');
    if (at - first > 19 || digits > (uint64_t)1 << 53) return start;
    *out = (double)(int64_t)digits / POWERS[decimals] * (first == start ? 1.0 : -1.0);
    return at;
}

/* Write the numbers and the spans of the words, each column by column. Return whether the text is plain. */
static int split_rows(const struct form *form, const char *text, const char *end, double *numbers, struct span *spans) {
    uint8_t ends_cell[256] = {['\0'] = 1, ['\n'] = 1, ['\r'] = 1};
    ends_cell[(uint8_t)form->separator] = 1;
    const Py_ssize_t n_rows = form->n_rows, width = form->width;
    const char *at = text;
    for (Py_ssize_t row = 0; row < n_rows; row++) {
        for (Py_ssize_t column = 0, next_number = row, next_span = row; column < width; column++) {
            if (column && (at == end || *at++ != form->separator)) return 0;
            const char *cell = at;
            if (form->kinds[column] == NUMBER_COLUMN) {
                const char *behind = at = short_number(cell, form->decimal, numbers + next_number);
                while (!ends_cell[(uint8_t)*at]) at++;
                if (at == cell || is_mark(form, cell, at - cell))
                    numbers[next_number] = Py_NAN;
                else if (at != behind)
                    return 0;
                next_number += n_rows;
                continue;
            }
            while (!ends_cell[(uint8_t)*at]) at++;
            if (form->kinds[column] == WORD_COLUMN) {
                spans[next_span] = (struct span){(int32_t)(cell - text), (int32_t)(at - cell)};
                next_span += n_rows;
            }
        }
        at += *at == '\r';
        if (at < end && *at++ != '\n') return 0;
    }
    return at == end;
}

static PyObject *count_lines(PyObject *self, PyObject *arguments) {
    PyObject *bytes;
    if (!PyArg_ParseTuple(arguments, "S", &bytes)) return NULL;
    const char *at = PyBytes_AsString(bytes), *end = at + PyBytes_Size(bytes);
    Py_ssize_t n = at < end && end[-1] != '\n';
    Py_BEGIN_ALLOW_THREADS
    for (; (at = memchr(at, '\n', end - at)); at++) n++;
    Py_END_ALLOW_THREADS
    return PyLong_FromSsize_t(n);
}

static PyObject *split_cells(PyObject *self, PyObject *arguments) {
    PyObject *bytes;
    struct form form = {0};
    Py_buffer marks, offsets, numbers, spans;
    if (!PyArg_ParseTuple(arguments, "Sccy#ny*y*w*w*", &bytes, &form.separator, &form.decimal, &form.kinds, &form.width,
                          &form.n_rows, &marks, &offsets, &numbers, &spans))
        return NULL;
    const char *text = PyBytes_AsString(bytes);
    Py_ssize_t size = PyBytes_Size(bytes), n_numbers = 0, n_words = 0;
    for (Py_ssize_t k = 0; k < form.width; k++)
        n_numbers += form.kinds[k] == NUMBER_COLUMN, n_words += form.kinds[k] == WORD_COLUMN;
    int is_plain = size < INT32_MAX && form.n_rows > 0 && are_words(&marks, &offsets) &&
                   numbers.len / 8 / form.n_rows >= n_numbers && spans.len / 8 / form.n_rows >= n_words;
    form.marks = marks.buf, form.mark_ends = offsets.buf, form.n_marks = offsets.len / 4 - 1;
    for (const int32_t *at = form.mark_ends; is_plain && at < form.mark_ends + form.n_marks; at++)
        if (at[0] < at[1]) form.mark_sizes[(uint8_t)form.marks[at[0]]] |= (uint64_t)1 << ((at[1] - at[0]) & 63);
    Py_BEGIN_ALLOW_THREADS
    is_plain = is_plain && split_rows(&form, text, text + size, numbers.buf, spans.buf);
    Py_END_ALLOW_THREADS
    PyBuffer_Release(&marks), PyBuffer_Release(&offsets), PyBuffer_Release(&numbers), PyBuffer_Release(&spans);
    return PyBool_FromLong(is_plain);
}

/* Return the first 8 bytes of a word, filled up with zeros. */
static inline uint64_t head_of(const char *word, int64_t size, const char *end) {
    static const uint8_t MASKS[16] = {255, 255, 255, 255, 255, 255, 255, 255};
    uint64_t head = 0, mask;
    if (end - word >= 8)
        memcpy(&head, word, 8);
    else
        memcpy(&head, word, end - word);
    memcpy(&mask, MASKS + 8 - (size < 8 ? size : 8), 8);
    return head & mask;
}

static inline uint64_t mixed(uint64_t bits) { return (bits ^ bits >> 29) * UINT64_C(0x9E3779B97F4A7C15); }

/* Number the different words in the order of their first rows, and copy them to `words`, which is as long as the text.
   Return their count, -1 without memory, or -2 if the spans do not follow each other in the text. */
static Py_ssize_t encode_spans(const char *text, const char *end, const struct span *spans, Py_ssize_t n_rows,
                               int32_t *codes, int32_t *ends, char *words) {
    enum { AHEAD = 16 };
    int bits = 1;
    while ((Py_ssize_t)1 << bits < 2 * n_rows) bits++;
    const size_t last = ((size_t)1 << bits) - 1;
    int32_t *slots = calloc(last + 1, sizeof *slots), n = 0; /* a hash table of the codes plus 1 */
    if (!slots) return -1;
    ends[0] = 0;
    for (Py_ssize_t row = 0; row < n_rows; row++) {
        const int32_t start = spans[row].start, size = spans[row].size;
        if (start < ends[n] || size < 0 || size > end - text - start) {
            n = -2;
            break;
        }
        if (row + AHEAD < n_rows) __builtin_prefetch((const void *)((uintptr_t)text + spans[row + AHEAD].start));
        const char *word = text + start;
        const uint64_t head = head_of(word, size, end);
        uint64_t hash = mixed(head);
        for (int64_t at = 8; at < size; at += 8) hash = mixed(hash ^ head_of(word + at, size - at, end));
        size_t slot = mixed(hash) >> (64 - bits);
        for (int32_t at; (at = slots[slot]); slot = (slot + 1) & last) {
            const char *known = words + ends[at - 1];
            if (ends[at] - ends[at - 1] == size && head_of(known, size, words + (end - text)) == head &&
                (size <= 8 || !memcmp(known, word, size)))
                break;
        }
        if (!slots[slot]) {
            memcpy(words + ends[n], word, size);
            ends[n + 1] = ends[n] + size;
            slots[slot] = ++n;
        }
        codes[row] = slots[slot] - 1;
    }
    free(slots);
    return n;
}

static PyObject *encode_words(PyObject *self, PyObject *arguments) {
    Py_buffer text, spans, codes, offsets, words;
    if (!PyArg_ParseTuple(arguments, "y*y*w*w*w*", &text, &spans, &codes, &offsets, &words)) return NULL;
    Py_ssize_t n_rows = spans.len / 8, n = -2;
    if (text.len < INT32_MAX && words.len >= text.len && codes.len / 4 >= n_rows && offsets.len / 4 > n_rows) {
        Py_BEGIN_ALLOW_THREADS
        n = encode_spans(text.buf, (const char *)text.buf + text.len, spans.buf, n_rows, codes.buf, offsets.buf, words.buf);
        Py_END_ALLOW_THREADS
    }
    Py_buffer *all[] = {&text, &spans, &codes, &offsets, &words};
    for (size_t k = 0; k < sizeof all / sizeof *all; k++) PyBuffer_Release(all[k]);
    if (n == -2) return PyErr_Format(PyExc_ValueError, "the cells do not fit their text or their results");
    return n < 0 ? PyErr_NoMemory() : PyLong_FromSsize_t(n);
}
