"""Reader of tables with named columns, in CSV or Parquet files."""

from __future__ import annotations

import copy
import functools
import pickle
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace
from numpy.typing import NDArray

from goco_mpi.config.data_source import NO_TARGET
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block
from goco_mpi.data.files.listing import DataFile
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.labels import MAX_CLASSES
from goco_mpi.data.parsed_source import CellError, ParsedSource
from goco_mpi.data.reader_group import ReaderGroup
from goco_mpi.data.readers.checks import MAX_FEATURES
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import take, texts, to_numpy
from goco_mpi.data.tables.columns import Column, Plan, choose, folded, infer, is_identifier, listed, number_columns
from goco_mpi.data.tables.encoding import reading_keys
from goco_mpi.data.tables.summary import TableSummary
from goco_mpi.data.tables.table_files import TableFiles, open_table
from goco_mpi.data.tables.table_rows import TableRows, convert
from goco_mpi.data.tasks import in_order, notify
from goco_mpi.errors import InputError

COMPARED_WORDS = 2000
"""Categories of a column among which a notice names two that hardly differ."""


class Columns:
    """The used columns of a table and their kinds, from its first rows.

    Attributes
    ----------
    table : TableFiles
    target : str
    plan : Plan
    identifiers : list of str
        Features that seem to only identify the rows.
    is_guess : bool
        See `open_source`.
    """

    def __init__(self, table: TableFiles, is_guess: bool = False) -> None:
        self.table, self.is_guess, config = table, is_guess, table.config
        labelled = config.target != NO_TARGET
        if labelled and not table.has_header and table.names().place(config.target or "target") is None:
            raise InputError(
                f"{table.subject(0)} must name its columns in the first line, or data.target must be one of column_1 "
                f"to column_{len(table.stored_names(0))}. If that line holds the names, set data.header = true."
            )
        names, self.target, roles, self._fixed = choose(config, table.names(), table.index)
        first = table.first_rows(names + [self.target] * labelled)
        with as_input_error(f"{table.subject(0)} cannot be read"):
            features = tuple(self.infer(name, first[name], table.notices.append) for name in names)
            target = self.infer(self.target, first[self.target], table.notices.append) if labelled else None
            free = [column for column in features if column.name not in self._fixed and not config.columns]
            self.identifiers = [column.name for column in free if is_identifier(column, first[column.name])]
            marks_are_classes = table.is_typed or (
                self.has_named_classes
                and infer(self.target, first[self.target], config).kind not in ("number", "boolean")
            )
        if target and target.kind in ("date", "other"):
            raise InputError(
                f"{table.subject(0)}: column {target.name!r} must hold numbers or words. Got "
                f"{'dates' if target.kind == 'date' else first[target.name].type}. Choose another target."
            )
        self.plan = Plan(
            features,
            target,
            decimal=table.decimal,
            missing=config.missing,
            no_label=() if marks_are_classes else cells.NO_LABEL,
            **number_columns(roles),
        )

    @property
    def has_named_classes(self) -> bool:
        """Whether the target is in ``data.categories``. Among words, a mark such as NA is then a class."""
        return self._fixed.get(self.target) == "category"

    def infer(self, name: str, values: Any, notice: Callable[[str], None] = lambda text: None) -> Column:
        """Return the kind of a column from some values."""
        is_typed = self.table.is_typed and name not in dict(self.table.files[0].constants)
        fixed = self._fixed.get(name)
        if name == self.target and is_typed and cells.typed_kind(values.type) is None and values.type != pa.null():
            fixed = fixed or "category"
        elif name == self.target and not fixed and cells.typed_kind(values.type) is None:
            words = cells.words_of(values, cells.NO_LABEL + self.table.config.missing).used()
            if cells.among(words, cells.NO_NUMBER).all() and (~cells.among(words, ("",))).sum() > 1:
                fixed = "category"  # such as "none" and "missing"
        return infer(name, values, replace(self.table.config, decimal=self.table.decimal), is_typed, fixed, notice)

    def revised(self, table: dict[str, Any], wrong: Column) -> dict[str, Column]:
        """Return the kinds that a later block shows: of columns that were empty, or had only codes of digits."""
        found = {}
        for column in (*self.plan.features, self.plan.target):
            if column and column.name in table and (column.kind == "empty" or column == wrong):
                values = table[column.name]
                new = self.infer(column.name, values if self.table.is_typed else values.cast(pa.string()))
                if new.kind not in (column.kind, "other") and (column.kind == "empty" or new.kind == "category"):
                    found[column.name] = new
        return found


def describe(
    kind: str, config: DataConfig, files: Sequence[DataFile], group: ReaderGroup, is_guess: bool = False
) -> tuple[str, bytes]:
    """Return what all ranks need to know to parse a table in the format ``kind``. They need no Arrow to receive it."""
    columns = Columns(open_table(kind, config, files), is_guess)
    columns.table.task_threads = columns.table.threads_for(group)
    return kind, pickle.dumps(columns)


class TableSource(ParsedSource[TableRows]):
    """Samples in the files of a table, given the result of `describe`. All ranks get the same encoding. Collective."""

    def __init__(
        self, config: DataConfig, described: tuple[str, bytes], group: ReaderGroup, streaming: bool, sample: bool
    ) -> None:
        kind, sent = described
        self.name, self.dtype, self._config = config.source, np.dtype(config.dtype), config
        self._subject, self.quick_to_read = f"data.source {config.source!r}", kind == "parquet"
        self._columns: Columns = pickle.loads(sent)  # a copy of its own for each rank
        self._table = self._columns.table
        if group.rank:
            self._table.counts.clear()
        super().__init__(self._table, group, streaming, sample)
        if others := [column.name for column in self._plan.features if column.kind == "other"]:
            raise InputError(
                f"{self._subject}: column {listed(others)} must hold real numbers, words or dates. Got lists, records "
                "or bytes. Name it in data.ignore."
            )
        parts = self.survey(lambda: TableSummary(self._plan, config.max_categories))
        summary = TableSummary(self._plan, config.max_categories).include(parts)
        self.n_unlabelled = summary.n_unlabelled
        self._use_targets(summary)
        self._use_features(summary)
        for text in self._table.notices if group.rank == 0 else ():
            notify(text)

    @property
    def _plan(self) -> Plan:
        return self._columns.plan

    def _use_targets(self, summary: TableSummary) -> None:
        name, n = self._columns.target, summary.n_unlabelled
        if summary.first_unlabelled:
            block, row, mark = summary.first_unlabelled
            found = f"column {name!r} has {n} missing value{'s' * (n > 1)} in {n + self.n_samples} rows"
            mark = f", written as {mark[:60]!r}" * bool(mark)
            doubtful = [] if self._columns.has_named_classes else sorted(summary.label_marks)
            doubt = f" If {listed(doubtful)} is a class, name the column in data.categories." * bool(doubtful)
            is_in_doubt = bool(doubtful) and self._columns.is_guess
            if not self._config.skip_unlabelled or not self.n_samples or is_in_doubt:
                advice = f"{mark}.{doubt} To leave out rows without a target, set data.skip_unlabelled = true."
                advice += " goco init takes keys with --set, and fit as {'source': PATH, KEY: VALUE}." * is_in_doubt
                raise self.located(block, CellError(f": {found}, the first", row, advice))
            self._table.notices.append(f"{found}{mark}. These rows are left out.{doubt}")
        if not self.n_samples:
            factors = " and ".join(
                ["a weight"] * bool(self._plan.weights) + ["an exposure"] * bool(self._plan.exposure)
            )
            cause = f"no row with {factors} above 0" if factors else "no line after the names of the columns"
            raise InputError(f"{self._subject} is empty: it has {cause}.")
        if self._plan.target and self._plan.target.kind == "category":
            words = summary.labels.ascending()
            if words is None or len(words) * max(map(len, words)) > 1 << 26:
                raise InputError(
                    f"{self._subject}: column {name!r} must have at most {MAX_CLASSES} different short labels. "
                    "Choose another target."
                )
            self.words, self._words, self.labels = np.array(words), texts(words), np.arange(float(len(words)))
            self._notice_similar(name, words, "classes")

    def _use_features(self, summary: TableSummary) -> None:
        encoding = replace(summary.encoding(self._plan), keys=reading_keys(msgspec.structs.asdict(self._config)))
        if not self._table.has_header:
            unnamed = tuple(name for name in self._table.stored_names(0) if name != self._columns.target)
            encoding = replace(encoding, unnamed=unnamed)
        self.encoding, self.stored_encoding = encoding, encoding.to_array()
        self.feature_names = tuple(column.name for column in encoding.columns)
        self.categories = tuple(column.words for column in encoding.categorical)
        self.n_features, self.sparse = encoding.n_features, encoding.sparse
        self.n_stored = self.n_samples * len(encoding.columns)
        if not self.n_features:
            raise InputError(f"{self._subject} is empty: no column of features has a value.")
        if self.n_features > MAX_FEATURES:
            raise InputError(
                f"{self._subject} must give at most {MAX_FEATURES} features. Got {self.n_features}. Lower "
                "data.max_categories."
            )
        used, notices = set(self.feature_names), self._table.notices
        numeric = [column.name for column in self._plan.features if column.kind != "category"]
        self._filled = np.array([name in used for name in numeric], bool)
        if empty := [name for name in numeric if name not in used and not name.startswith("Unnamed: ")]:
            notices.append(f"no values in {listed(empty)}, so that it is not used.")
        if found := self._columns.identifiers:
            notices.append(f"{listed(found)} is used as a feature. If it only identifies rows, name it in data.ignore.")
        for column in encoding.categorical if self._group.rank == 0 else ():
            self._notice_similar(column.name, column.words[:COMPARED_WORDS], "categories")

    def _notice_similar(self, name: str, words: Iterable[str], what: str) -> None:
        seen: dict[str, str] = {}
        for word in filter(None, words):
            if (other := seen.setdefault(folded(word).replace(" ", "").removesuffix("."), word)) != word:
                self._table.notices.append(
                    f"{listed([other, word])} in column {name!r} are different {what}. If they mean the same, "
                    "correct the file."
                )
                return
        if what == "classes" and "?" in seen:
            self._table.notices.append(f"'?' in column {name!r} is a class. Or name it in data.missing.")

    def parse(self, block: Block, content: Any, features: bool = True) -> TableRows:
        """See `ParsedSource`."""
        if block.file and not block.number:
            self._table.check_names(block.file)
        plan = self._plan if features else replace(self._plan, features=())
        table = self._table.columns(block, content, plan.wanted())
        with as_input_error(f"{self._table.subject(block.file)} cannot be read", CellError):
            try:
                return convert(table, plan, self.dtype)
            except CellError as error:
                revised = self._columns.revised(table, error.args[3]) if error.args[3:] else {}
                raise CellError(*error.args[:3], revised) from None

    def adapt(self, error: CellError) -> bool:
        """See `ParsedSource`."""
        revised, plan = error.args[3] if error.args[3:] else {}, self._plan
        for column in (*plan.features, plan.target):
            if column and column.name in revised and column.kind != "empty":
                self._table.notices.append(
                    f"column {column.name!r} begins with {column.kind}s, but is read as categories, as words follow."
                )
        features = tuple(revised.get(column.name, column) for column in plan.features)
        self._columns.plan = replace(plan, features=features, target=revised.get(self._columns.target, plan.target))
        return bool(revised)

    def encode(self, parsed: TableRows) -> Any:
        """See `ParsedSource`."""
        if not self._filled.all():
            parsed = copy.copy(parsed)
            parsed.numbers, parsed.counts = parsed.numbers[self._filled], parsed.counts[self._filled]
        return self.encoding.features(parsed)

    def block_targets(self, block: int) -> NDArray[np.float64]:
        """See `BlockSource`."""
        if self._plan.target is None:
            return np.zeros(self._size(block))
        values = self.parsed_targets(block).values
        if isinstance(values, cells.Words):
            values = to_numpy(pc.index_in(values.words, value_set=self._words), np.float64, -1)[values.codes]
        return np.asarray(values)

    def weights(self, group: ReaderGroup) -> NDArray[np.float64] | None:
        """See `Source`."""
        return None if self._plan.weights is None else self._of_all_rows("weights", group)

    def offsets(self, group: ReaderGroup) -> NDArray[np.float64] | None:
        """See `Source`."""
        return self._of_all_rows("offsets", group) if self.encoding.has_offsets else None

    def _of_all_rows(self, field: str, group: ReaderGroup) -> NDArray[np.float64]:
        own = range(len(self.blocks))[group.local_slice(len(self.blocks))]
        parts = group.gather_or_raise(lambda: [getattr(self.parsed_targets(place), field) for place in own])
        return np.concatenate([values for part in parts for values in part])

    def column(self, name: str) -> NDArray[Any]:
        """See `Source`."""
        plan, key = replace(self._plan, features=()), f"data.partition = 'column:{name}': {self._subject}"

        def read(block: Block, fetch: Callable[[], Any]) -> NDArray[Any]:
            table = self._table.columns(block, fetch(), plan.wanted() | {name: False})
            values, kept = table[name], convert(table, plan, self.dtype).kept
            if cells.typed_kind(values.type) == "other":
                raise InputError(f"{key} must name groups by text or numbers. Got {values.type}.")
            codes, words = cells.words_of(values if kept is None else take(values, kept), plan.no_label)
            return np.asarray(np.array(words.to_pylist())[codes])

        tasks = (functools.partial(read, block, self._table.fetch(block)) for block in self.blocks)
        groups: NDArray[Any] = np.concatenate(list(in_order(tasks)))
        if n_missing := np.count_nonzero(groups == ""):
            raise InputError(f"{key} must name the group of every sample. {n_missing} samples have none.")
        if not self._table.is_typed or cells.typed_kind(self._table.first_rows([name])[name].type) == "number":
            for kind in (np.int64, np.float64):
                try:
                    return groups.astype(kind)
                except (ValueError, OverflowError):
                    continue
        return groups

    def forget(self) -> None:
        """See `Source`."""
        super().forget()
        pa.default_memory_pool().release_unused()
