/* The hashes of words, and their positions among known ones; see tables/arrays.py. */

static inline uint32_t rotated(uint32_t x, int bits) { return x << bits | x >> (32 - bits); }
static inline uint32_t scrambled(uint32_t part) { return rotated(part * 0xcc9e2d51u, 15) * 0x1b873593u; }

/* Appleby's MurmurHash3 of 32 bits with seed 0, which scikit-learn's FeatureHasher uses. */
static uint32_t hash_of(const uint8_t *word, int64_t size) {
    uint32_t hash = 0, rest = 0;
    for (int64_t n = size / 4; n; n--, word += 4) {
        const uint32_t part = word[0] | word[1] << 8 | word[2] << 16 | (uint32_t)word[3] << 24;
        hash = rotated(hash ^ scrambled(part), 13) * 5 + 0xe6546b64u;
    }
    for (int k = 0; k < size % 4; k++) rest |= (uint32_t)word[k] << 8 * k;
    hash ^= scrambled(rest) ^ (uint32_t)size;
    hash = (hash ^ hash >> 16) * 0x85ebca6bu;
    hash = (hash ^ hash >> 13) * 0xc2b2ae35u;
    return hash ^ hash >> 16;
}

/* Return whether the offsets of some words rise, and stay within their text. */
static int are_words(const Py_buffer *text, const Py_buffer *offsets) {
    const int32_t *ends = offsets->buf;
    Py_ssize_t n = offsets->len / 4, k = 1;
    while (k < n && ends[k - 1] <= ends[k]) k++;
    return k == n && ends[0] >= 0 && ends[n - 1] <= text->len;
}

static PyObject *hashes(PyObject *self, PyObject *arguments) {
    Py_buffer text, offsets, out;
    if (!PyArg_ParseTuple(arguments, "y*y*w*", &text, &offsets, &out)) return NULL;
    const int32_t *ends = offsets.buf;
    Py_ssize_t n = out.len / 4;
    int fits;
    Py_BEGIN_ALLOW_THREADS
    fits = n < offsets.len / 4 && are_words(&text, &offsets);
    for (Py_ssize_t k = 0; fits && k < n; k++)
        ((uint32_t *)out.buf)[k] = hash_of((const uint8_t *)text.buf + ends[k], ends[k + 1] - ends[k]);
    Py_END_ALLOW_THREADS
    PyBuffer_Release(&text), PyBuffer_Release(&offsets), PyBuffer_Release(&out);
    return fits ? Py_BuildValue("") : PyErr_Format(PyExc_ValueError, "a word is outside the text");
}

struct words {
    const uint8_t *text;
    const int32_t *ends;
    Py_ssize_t n;
};

static inline struct words words_in(const Py_buffer *text, const Py_buffer *offsets) {
    return (struct words){text->buf, offsets->buf, offsets->len / 4 - 1};
}

/* For each first byte, a bit for the size of each of a few words. It tells most other words from them. */
typedef uint64_t word_filter[256];

static void fill_filter(word_filter filter, struct words words) {
    for (const int32_t *at = words.ends; at < words.ends + words.n; at++)
        filter[at[0] < at[1] ? words.text[at[0]] : 0] |= UINT64_C(1) << ((at[1] - at[0]) & 63);
}

static inline int passes(const word_filter filter, const uint8_t *word, int64_t size) {
    return filter[size ? *word : 0] >> (size & 63) & 1;
}

/* Return the slot that has a word, or else the empty one in which it belongs. */
static inline size_t slot_of(const int32_t *slots, size_t last, size_t slot, struct words known, const uint8_t *word,
                             int32_t size) {
    for (int32_t at; (at = slots[slot]) >= 0; slot = (slot + 1) & last)
        if (known.ends[at + 1] - known.ends[at] == size && !memcmp(known.text + known.ends[at], word, size)) break;
    return slot;
}

static void find_among_few(const int32_t *slots, size_t last, struct words known, struct words words, int32_t *found) {
    word_filter filter = {0};
    fill_filter(filter, known);
    for (Py_ssize_t k = 0; k < words.n; k++) {
        const uint8_t *word = words.text + words.ends[k];
        const int32_t size = words.ends[k + 1] - words.ends[k];
        found[k] = passes(filter, word, size) ? slots[slot_of(slots, last, hash_of(word, size) & last, known, word, size)] : -1;
    }
}

/* A word needs its slot, the ends of a known word, and its text. Several words wait for each of these together. */
static void find_among_many(int32_t *slots, size_t last, struct words known, struct words words, int32_t *found, int adds) {
    enum { TOGETHER = 64 };
    for (Py_ssize_t first = 0; first < words.n; first += TOGETHER) {
        const Py_ssize_t n = words.n - first < TOGETHER ? words.n - first : TOGETHER;
        const int32_t *ends = words.ends + first;
        size_t own[TOGETHER];
        int32_t likely[TOGETHER];
        for (Py_ssize_t k = 0; k < n; k++)
            __builtin_prefetch(slots + (own[k] = hash_of(words.text + ends[k], ends[k + 1] - ends[k]) & last));
        for (Py_ssize_t k = 0; k < n; k++)
            __builtin_prefetch(known.ends + (likely[k] = slots[own[k]] & -(slots[own[k]] >= 0)));
        for (Py_ssize_t k = 0; k < n; k++)
            __builtin_prefetch(known.text + known.ends[likely[k]]);
        for (Py_ssize_t k = 0; k < n; k++) {
            const size_t slot = slot_of(slots, last, own[k], known, words.text + ends[k], ends[k + 1] - ends[k]);
            if (adds && slots[slot] < 0) slots[slot] = (int32_t)(first + k);
            found[first + k] = slots[slot];
        }
    }
}

/* Write the position of each word among the known ones, or -1. The slots are a hash table of these positions, with
   linear probing. If `adds`, the words are the known ones, and are entered. */
static PyObject *find_words(PyObject *self, PyObject *arguments) {
    enum { FEW_WORDS = 64 };
    Py_buffer table, known_text, known_offsets, text, offsets, out;
    int adds, fits;
    if (!PyArg_ParseTuple(arguments, "w*y*y*y*y*w*p", &table, &known_text, &known_offsets, &text, &offsets, &out, &adds))
        return NULL;
    const struct words known = words_in(&known_text, &known_offsets), words = words_in(&text, &offsets);
    const Py_ssize_t last = table.len / 4 - 1;
    Py_BEGIN_ALLOW_THREADS
    fits = out.len / 4 == words.n && are_words(&text, &offsets) && known.n >= 0 && last >= known.n &&
           !(last & (last + 1)) && (!adds || (words.n == known.n && are_words(&known_text, &known_offsets)));
    if (fits && known.n <= FEW_WORDS && !adds)
        find_among_few(table.buf, last, known, words, out.buf);
    else if (fits)
        find_among_many(table.buf, last, known, words, out.buf, adds);
    Py_END_ALLOW_THREADS
    Py_buffer *all[] = {&table, &known_text, &known_offsets, &text, &offsets, &out};
    for (size_t k = 0; k < sizeof all / sizeof *all; k++) PyBuffer_Release(all[k]);
    return fits ? Py_BuildValue("") : PyErr_Format(PyExc_ValueError, "the words do not fit their text or their table");
}
