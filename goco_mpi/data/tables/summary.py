"""The means and the vocabularies of all rows, with the same bits for any number of ranks."""

import copy
from collections.abc import Sequence
from typing import Any

import numpy as np
import pyarrow.compute as pc
from msgspec.structs import replace

from goco_mpi.compute import threads
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.labels import MAX_CLASSES
from goco_mpi.data.tables.arrays import different_words, texts
from goco_mpi.data.tables.cells import Words
from goco_mpi.data.tables.columns import ROLES, Plan
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.data.tables.evidence import Evidence, Findings
from goco_mpi.data.tables.table_rows import MAX_SPELLINGS, TableRows
from goco_mpi.pieces.ranks import Ranks

_UNIT_BITS = 1127
"""Every float is a whole multiple of 2 to the minus this power, so that sums of them are exact as integers."""


class Vocabulary:
    """The different words of a column, unless they are more than a limit."""

    def __init__(self, limit: int) -> None:
        self._limit, self._size, self._is_sorted = limit, 0, False
        self._parts: list[Any] | None = [texts([])]

    def add(self, words: Any | None) -> None:
        """Include an Arrow array of words; None stands for too many."""
        if words is None or self._parts is None:
            self._parts = None
            return
        self._parts.append(words)
        self._size, self._is_sorted = self._size + len(words), False

    @property
    def has_too_many(self) -> bool:
        """Whether the words are known to be more than the limit."""
        return self._parts is None

    @property
    def excess(self) -> int:
        """Above 0 if so many words may repeat others that `distinct` is worth its time."""
        return 0 if self._parts is None else self._size - 4 * len(self._parts[0]) - 1024

    def distinct(self) -> Any | None:
        """Return the different words; None if they are too many."""
        if self._parts is not None and len(self._parts) > 1:
            words = different_words(self._parts)
            self._parts, self._size = [words] if len(words) <= self._limit else None, len(words)
        return None if self._parts is None else self._parts[0]

    def ordered(self) -> Any | None:
        """Return the different words in order; None if they are too many."""
        words = self.distinct()
        if words is not None and not self._is_sorted:
            words = words.take(pc.array_sort_indices(words))  # UTF-8 has the order of the characters
            self._parts, self._is_sorted = [words], True
        return words

    @staticmethod
    def union(parts: Sequence[Vocabulary]) -> Vocabulary:
        """Return the words of several ranks, in order."""
        found = Vocabulary(parts[0]._limit) if len(parts) > 1 else parts[0]
        for part in parts if len(parts) > 1 else ():
            found.add(part.distinct())
            if found._size > 2 * found._limit:  # the first ranks may show that they are too many
                found.distinct()
        found.ordered()
        return found

    def ascending(self) -> tuple[str, ...] | None:
        """Return the `ordered` words for Python."""
        words = self.ordered()
        return None if words is None else tuple(words.to_pylist())

    def __getstate__(self) -> dict[str, Any]:
        self.distinct()  # so that ranks send each word once
        return vars(self)


def _merged(parts: list[Any]) -> Any:
    return Vocabulary.union(parts) if isinstance(parts[0], Vocabulary) else Evidence.total(parts)


class TableSummary:
    """Facts about the rows of some blocks.

    Attributes
    ----------
    n_rows, n_unlabelled : int
    first_unlabelled : tuple (block, row, mark) or None
    label_marks : set of str
        The marks for a missing label that may be the names of classes.
    listed_labels : set of str
        The targets that only a list of marks for all columns has made gaps.
    findings : Findings
    labels : Vocabulary
        Of a target that has words.
    """

    def __init__(self, plan: Plan, max_categories: int) -> None:
        self._plan, self._limit = plan, max_categories
        self._words = [Vocabulary(max_categories) for column in plan.features if column.kind == "category"]
        n_numeric = len(plan.features) - len(self._words)
        self._sums, self._counts = np.zeros(n_numeric, object), np.zeros(n_numeric, np.int64)
        self._spellings: dict[float, str] = {}
        self.n_rows = self.n_unlabelled = 0
        self.first_unlabelled: tuple[Block, int, str] | None = None
        self.label_marks: set[str] = set()
        self.listed_labels: set[str] = set()
        self.findings = Findings()
        self.labels = Vocabulary(MAX_CLASSES)

    def add(self, block: Block, parsed: TableRows) -> None:
        """Include the rows of a block."""
        fractions, powers = np.frexp(np.nan_to_num(parsed.sums))
        self._sums += np.ldexp(fractions, 53).astype(np.int64).astype(object) << (powers + _UNIT_BITS - 53).astype(
            object
        )
        self._counts += parsed.counts
        self.n_rows += parsed.n_rows
        for vocabulary, words in zip(self._words, parsed.used_words, strict=True):
            vocabulary.add(words)
        self.findings.include(parsed.findings or Findings())
        parsed.used_words, parsed.findings = [], None
        if isinstance(parsed.targets.values, Words):
            self.labels.add(parsed.targets.values.used())
        if sum(vocabulary.excess for vocabulary in (*self._words, self.labels)) > 0:
            threads.each(Vocabulary.distinct, [*self._words, self.labels], calls_blas=False)
        self._spell(parsed.spellings)
        if skipped := parsed.unlabelled:
            self.n_unlabelled += skipped.n_rows
            self.first_unlabelled = self.first_unlabelled or (block, skipped.row, skipped.mark)
            self.label_marks |= skipped.doubtful
            self.listed_labels |= skipped.listed

    def of_all(self, group: Ranks) -> TableSummary:
        """Return the summary of all ranks. The words and the evidence of a column are merged by one. Collective."""
        found, own = TableSummary(self._plan, self._limit), copy.copy(self)
        vocabularies: dict[Any, Any] = dict(enumerate([self.labels, *self._words]))
        merged = group.merged(vocabularies | self.findings.by_column(), _merged)
        found.labels, *found._words = (merged.pop(place) for place in vocabularies)
        own.findings = self.findings.without_columns()
        for name in ("_plan", "_words", "labels"):
            delattr(own, name)
        parts = group.gather(own)
        found.findings = Findings.joined([part.findings for part in parts], merged)
        for part in parts:
            found._sums += part._sums
            found._counts += part._counts
            found.n_rows += part.n_rows
            found.n_unlabelled += part.n_unlabelled
            found.first_unlabelled = min(filter(None, (found.first_unlabelled, part.first_unlabelled)), default=None)
            found.label_marks |= part.label_marks
            found.listed_labels |= part.listed_labels
            found._spell(part._spellings)
        return found

    def _spell(self, spellings: dict[float, str]) -> None:
        if len(self._spellings) < MAX_SPELLINGS:
            self._spellings |= {key: min(word, self._spellings.get(key, word)) for key, word in spellings.items()}

    def encoding(self, plan: Plan) -> Encoding:
        """Return the encoding for these rows."""
        numeric, vocabularies = zip(self._sums, self._counts.tolist(), strict=True), iter(self._words)
        columns = []
        for column in plan.features:
            if column.kind == "category":
                words = next(vocabularies).ascending()
                columns.append(replace(column, n_hashes=self._limit) if words is None else replace(column, words=words))
                continue
            total, count = next(numeric)
            if count:
                columns.append(replace(column, mean=total / (count << _UNIT_BITS), has_gaps=count < self.n_rows))
        spellings = tuple(sorted(self._spellings.items())) if len(self._spellings) < MAX_SPELLINGS else ()
        names: dict[str, Any] = {role: one.name for role in ("target", *ROLES) if (one := getattr(plan, role))}
        others = plan.columns()[len(plan.features) :]
        marks = tuple((one.name, one.missing) for one in others if one.missing)
        names["other_signs"] = tuple((one.name, one.sign) for one in others if one.sign)
        names |= {"marks_by_value": plan.marks_by_value, "as_printed": plan.as_printed, "time_unit": "us"}
        names["has_plain_spaces"] = plan.has_plain_spaces
        return Encoding(tuple(columns), plan.decimal, plan.missing, spellings, other_marks=marks, **names)
