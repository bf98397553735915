"""Facts about the cells of a column. They are summed over blocks and ranks, and do not depend on the order of rows."""

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import hashes, take, texts, to_numpy, where, whole
from goco_mpi.pieces.ranks import Ranks

MAX_WORDS = 1024
"""Different words that are kept of a column."""

_N_HASHES = 1 << 32
_ODD = np.uint64(0x9E3779B97F4A7C15)
_MAY_HAVE_SIGNS = re.compile(r"(?!\d{4}-)[-+\u2212]?[\d.,][-+\d.,/:'\s]*([AP]M)?")
_SIGNS = (r"\D", r"^(1[3-9]|[23]\d)[-/]\d\d?[-/]", r"^\d\d?[-/](1[3-9]|[23]\d)[-/]")


class WordSample:
    """The different words of a column, each with its number of rows.

    Of more than `MAX_WORDS`, those with the smallest hashes are kept. So is one word for each sign that can decide
    alone: a decimal mark, a leading zero, or a day that is no month.

    Examples
    --------
    >>> sample = WordSample()
    >>> sample.add(texts(["b", "a", "b"]), np.array([1, 2, 3]))
    >>> words, counts = sample.read()
    >>> words.to_pylist(), counts.tolist()
    (['a', 'b'], [2, 4])
    """

    def __init__(self) -> None:
        self.n_rows, self._limit, self._size = 0, _N_HASHES, 0
        self._parts: list[tuple[Any, NDArray[Any]]] = []
        self._signs: dict[int, str] = {}
        self._sorted: tuple[Any, NDArray[np.int64]] | None = None

    @property
    def is_whole(self) -> bool:
        """Whether no word was left out."""
        self.read()
        return self._limit == _N_HASHES

    def add(self, words: Any, counts: NDArray[Any]) -> None:
        """Include an Arrow array of words with their numbers of rows. A sample may instead get only int64."""
        if len(words):
            self.n_rows += int(counts.sum())
            self._parts.append((words, counts))
            self._size += len(words)
            self._sorted = None
            if len(words) > MAX_WORDS:
                self._thin(merge=False)

    def include(self, other: WordSample) -> None:
        """Include the words of other rows."""
        self.n_rows, self._limit = self.n_rows + other.n_rows, min(self._limit, other._limit)
        self._parts += other._parts
        self._size, self._sorted = self._size + other._size, None
        self._keep_signs(other._signs.items())
        if self._size > 8 * MAX_WORDS or len(self._parts) > 64:
            self._thin()

    def read(self) -> tuple[Any, NDArray[np.int64]]:
        """Return the kept words in ascending order, and their numbers of rows."""
        if self._sorted is None:
            self._thin()
            words, counts = self._parts[0] if self._parts else (texts(()), np.empty(0, np.int64))
            signs = sorted(set(self._signs.values()))
            words, counts = (
                pa.concat_arrays([words.cast(pa.string()), texts(signs)]),
                np.append(counts, np.ones(len(signs), np.int64)),
            )
            order = to_numpy(pc.array_sort_indices(words), np.uint64)
            self._sorted = take(words, order), counts[order]
        return self._sorted

    def n_different(self) -> float:
        """Return the number of different words.

        Above `MAX_WORDS` it is estimated from the kept words. The estimate is exact if no word occurs twice.
        """
        counts = self.read()[1]
        if self.is_whole:
            return len(counts)
        by_hashes, by_rows = len(counts) * _N_HASHES / self._limit, len(counts) * self.n_rows / int(counts.sum())
        return by_rows if by_hashes > 0.85 * by_rows else by_hashes  # a frequent word may have been left out

    def _thin(self, merge: bool = True) -> None:
        if not self._parts:
            return
        words, counts = self._parts[0]
        if len(self._parts) > 1:
            words = pa.concat_arrays([part for part, _ in self._parts])
            counts = np.concatenate([part for _, part in self._parts])
        if len(words) > MAX_WORDS or self._limit < _N_HASHES:
            keys = _keys(words)
            low = keys[keys <= min(_N_HASHES - 1, 2 * MAX_WORDS * _N_HASHES // len(keys))]
            ordered = np.sort(keys if merge or len(low) < 1.5 * MAX_WORDS else low)  # the lowest are mostly enough
            later = np.flatnonzero(ordered[1:] != ordered[:-1])
            if len(later) >= MAX_WORDS:
                self._limit = min(self._limit, int(ordered[later[MAX_WORDS - 1] + 1]))
            is_kept = keys <= self._limit - 1
            if not is_kept.all():
                self._keep_signs(_signs(words, ~is_kept) if words.type == pa.string() else ())
                rows = np.flatnonzero(is_kept)
                words, counts = take(words, rows), counts[rows]
        if merge:
            encoded = words.dictionary_encode()
            words, counts = (
                encoded.dictionary,
                np.bincount(to_numpy(encoded.indices, np.int32), counts).astype(np.int64),
            )
        self._parts, self._size = [(words, counts)] * bool(len(counts)), len(counts)

    def _keep_signs(self, signs: Iterable[tuple[int, str]]) -> None:
        for sign, word in signs:
            self._signs[sign] = min(word, self._signs.get(sign, word))

    def __getstate__(self) -> dict[str, Any]:
        self._thin()  # so that ranks send each word once
        return vars(self) | {"_sorted": None}


def _keys(words: Any) -> NDArray[np.uint32]:
    """Return a hash of each word or whole number."""
    if words.type == pa.string():
        return hashes(words).view(np.uint32)
    keys = to_numpy(words, np.int64).view(np.uint64) * _ODD
    keys ^= keys >> np.uint64(32)
    keys *= _ODD
    return (keys >> np.uint64(32)).astype(np.uint32)


def _signs(words: Any, among: NDArray[np.bool_]) -> Iterator[tuple[int, str]]:
    """Yield for each sign the first of some words that has it, unless hardly any looks like a number or a date."""
    some = [words[row].as_py() for row in range(0, len(words), max(1, len(words) // 8))]
    if 2 * sum(bool(_MAY_HAVE_SIGNS.fullmatch(word)) for word in some) < len(some):
        return
    masks = [cells.padded(words), to_numpy(pc.binary_length(words), np.int32) < 3]
    if not cells.has_only_digits(words):
        point, comma = (cells.matching(words, cells.NUMBER[mark]) for mark in ".,")
        masks += [point & ~comma, comma & ~point, (point | comma) & cells.matching(words, ",")]
        masks += [cells.matching(words, pattern) for pattern in _SIGNS]
    for sign, mask in enumerate(masks):
        if len(rows := np.flatnonzero(mask & among)):
            yield sign, pc.min(take(words, rows)).as_py()


@dataclass(eq=False)
class Evidence:
    """Facts about the cells of one column.

    Attributes
    ----------
    n_rows : int
    types : Counter of str
        For each kind that a type fixes, the number of values of this type.
    marks : Counter of str
        The cells that may mark a gap, including empty ones.
    words : WordSample
        All other text.
    numbers : WordSample
        Typed numbers, as text.
    """

    n_rows: int = 0
    types: Counter[str] = field(default_factory=Counter)
    marks: Counter[str] = field(default_factory=Counter)
    words: WordSample = field(default_factory=WordSample)
    numbers: WordSample = field(default_factory=WordSample)

    @staticmethod
    def of(values: Any, kind: str | None, missing: tuple[str, ...], text: cells.Words | None = None) -> Evidence:
        """Return the facts about an Arrow column, given the kind that its type fixes, and perhaps its words."""
        found = Evidence(len(values))
        if kind in (None, "category"):
            text = cells.words_of(values) if text is None else text
            words, counts = text.words, text.counts()
            is_used = counts > 0
            marked = np.flatnonzero(is_used & cells.marked(words, cells.NO_NUMBER + missing))
            for row in marked.tolist():
                found.marks[words[row].as_py()] += int(counts[row])
            is_used[marked] = False
            if not is_used.all():
                words, counts = where(words, is_used), counts[is_used]
            found.words.add(words, counts)
        elif kind == "number":
            array = whole(values)
            array = take(array, np.flatnonzero(~np.isnan(cells.typed_numbers(array))))
            array = array.cast(pa.float64()) if pa.types.is_floating(array.type) else array
            found.numbers.add(array.cast(pa.string()), np.ones(len(array), np.int64))
        if kind is not None:
            n_gaps = len(values) - found.numbers.n_rows if kind == "number" else found.marks[""] or values.null_count
            found.types[kind] = 1 if kind == "other" else len(values) - n_gaps
        return found

    @staticmethod
    def total(parts: Iterable[Evidence]) -> Evidence:
        """Return the facts about the rows of several parts."""
        found = Evidence()
        for part in parts:
            found.include(part)
        return found

    def include(self, other: Evidence) -> None:
        """Include the facts about other rows."""
        self.n_rows += other.n_rows
        self.types.update(other.types)
        self.marks.update(other.marks)
        self.words.include(other.words)
        self.numbers.include(other.numbers)


@dataclass(eq=False)
class Findings:
    """The evidence of some rows of a table.

    Attributes
    ----------
    n_rows : int
    evidence : dict of str to Evidence
        A block may leave out a column that is as expected.
    serials : dict of str to Evidence
        Of columns of numbers that may identify the rows.
    doubts : set of str
        Columns with cells that may change their reading, although they fit it.
    grouped : set of str
        Columns of numbers with a point or a comma between thousands.
    roundings : dict of str to ndarray
        For numbers that may need more digits than float32 has: the maxima of their error, of them, and of minus them.
    singles : set of str
        Columns with bins that have the type float32.
    filled : set of (str, int)
        The bins between given edges that have rows, each with its column.
    has_zero_target : bool
    """

    n_rows: int = 0
    evidence: dict[str, Evidence] = field(default_factory=dict)
    serials: dict[str, Evidence] = field(default_factory=dict)
    doubts: set[str] = field(default_factory=set)
    grouped: set[str] = field(default_factory=set)
    roundings: dict[str, NDArray[np.float64]] = field(default_factory=dict)
    singles: set[str] = field(default_factory=set)
    filled: set[tuple[str, int]] = field(default_factory=set)
    has_zero_target: bool = False

    def include(self, *others: Findings) -> Findings:
        """Include the findings of other rows, and return these."""
        for other in others:
            self.n_rows += other.n_rows
            self.doubts |= other.doubts
            self.grouped |= other.grouped
            for name, maxima in other.roundings.items():
                self.roundings[name] = np.fmax(maxima, self.roundings.get(name, maxima))
            self.singles |= other.singles
            self.filled |= other.filled
            self.has_zero_target |= other.has_zero_target
            for own, more in ((self.evidence, other.evidence), (self.serials, other.serials)):
                for name, evidence in more.items():
                    if name not in own:
                        own[name] = Evidence()
                    own[name].include(evidence)
        return self

    def of_all(self, group: Ranks) -> Findings:
        """Return the findings of all ranks. The evidence of a column is merged by one of them. Collective."""
        return Findings.joined(group.gather(self.without_columns()), group.merged(self.by_column(), Evidence.total))

    def by_column(self) -> dict[tuple[int, str], Evidence]:
        """Return ``evidence`` and ``serials``, which may be large, by the number of the table and the column."""
        tables = self.evidence, self.serials
        return {(place, name): one for place, table in enumerate(tables) for name, one in table.items()}

    def without_columns(self) -> Findings:
        """Return the rest beside `by_column`."""
        return replace(self, evidence={}, serials={})

    @staticmethod
    def joined(rests: Iterable[Findings], by_column: Mapping[tuple[int, str], Evidence]) -> Findings:
        """Return the findings of all ranks, from each one's `without_columns` and the total of their `by_column`."""
        found = Findings().include(*rests)
        for (place, name), evidence in by_column.items():
            (found.evidence, found.serials)[place][name] = evidence
        return found

    def of_all_rows(self, evidence: Mapping[str, Evidence]) -> dict[str, Evidence]:
        """Return the part of ``evidence`` or ``serials`` that no block has left out."""
        return {name: one for name, one in evidence.items() if one.n_rows == self.n_rows}
