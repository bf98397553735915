"""The functions of ``_text.c``. Without them, reading is slower.

scikit-learn then parses svmlight text and hashes words. pyarrow parses all CSV files, and their whole numbers are first
read as text.
"""

from typing import Any

import numpy as np

from goco_mpi.compute.kernel_check import load

NAME = "goco_mpi.data._text"
NUMBERS = ("0.3", "-0.7", "2.675", "0.009", "123456.789012345", "1.1e-5", "0.12345678901234567890")
"""Some of them are rounded wrongly if a product with the reciprocal replaces the division."""
WORD, HASH = b"goco_mpi.data", 1033548513
"""A word, and the result of scikit-learn's ``murmurhash3_32`` for it."""
NUMBER_COLUMN, WORD_COLUMN = 1, 2
"""The kinds of columns in ``split_cells``. It skips those of the kind 0."""


def _first_difference(module: Any) -> str | None:
    labels, hashes = np.zeros(len(NUMBERS)), np.zeros(1, np.uint32)
    indptr = np.zeros(len(labels) + 1, np.int32)
    module.svmlight("\n".join(NUMBERS).encode(), labels, indptr, np.zeros(0), np.zeros(0, np.int32))
    for text, found in zip(NUMBERS, labels.tolist(), strict=True):
        if found != float(text):
            return f"{text} is read as {found!r}"
    short, no_marks = np.zeros(5), (b"", np.zeros(1, np.int32))
    form = b",", b".", bytes([NUMBER_COLUMN] * len(short)), 1, *no_marks
    module.split_cells(",".join(NUMBERS[: len(short)]).encode(), *form, short, np.zeros(0))
    if (short != labels[: len(short)]).any():
        return f"a line of CSV text is read as {short.tolist()}"
    flags = np.zeros(3, bool)
    module.padded(b"10,0.5,100\n" * 20 + b"1,01,1\n" + b"10,0.5,100\n" * 20, b",", flags)
    if flags.tolist() != [False, True, False]:
        return "a leading zero is found in another column"
    word, places = (WORD, np.array([0, len(WORD)], np.int32)), np.ones(1, np.int32)
    module.find_words(np.full(2, -1, np.int32), *word, *word, places, True)
    if places[0]:
        return "a word is not found"
    if not module.contains(WORD, b"mpi") or module.contains(WORD, b"pim"):
        return "a search in a text has another result"
    module.count_codes(np.array([1, 0, 1], np.int32), counts := np.zeros(2, np.int64))
    if counts.tolist() != [1, 2]:
        return "words have other counts"
    module.hashes(*word, hashes)
    return None if hashes[0] == HASH else "a word has another hash"


compiled: Any = load(NAME, _first_difference)


def contains(text: bytes, part: bytes) -> bool:
    """Return ``part in text``, and leave Python's lock to other threads meanwhile."""
    return part in text if compiled is None else bool(compiled.contains(text, part))
