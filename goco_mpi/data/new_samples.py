"""New samples for a trained model, which are read once, in blocks, with or without their targets."""

import functools
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block, BlockFiles
from goco_mpi.data.files.text_files import TextFiles
from goco_mpi.data.input_file import as_input_error
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.readers import open_source, open_unlabelled
from goco_mpi.data.readers.formats import TABLES, find_files, open_table
from goco_mpi.data.readers.svmlight import parse_lines
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import take, texts
from goco_mpi.data.tables.columns import ROLES, Column, Plan, listed
from goco_mpi.data.tables.encoding import Encoding, other_spellings, reading_keys
from goco_mpi.data.tables.new_rows import with_decimal, with_keys
from goco_mpi.data.tables.table_files import TableFiles
from goco_mpi.data.tables.table_rows import convert
from goco_mpi.errors import InputError
from goco_mpi.linear.preparation import Preparation
from goco_mpi.record.run_directory import read_run

FEW_LABELS = 8
"""Classes up to which new rows may have large blocks. With more, their probabilities would take too much memory."""


@dataclass(eq=False)
class NewRows:
    """The rows of a block.

    Attributes
    ----------
    features : ndarray or csr_array
    keys : list of pyarrow.ChunkedArray
        The columns that are passed on.
    unseen : dict of (str, str) to int
        For some columns, the number of values of a kind that training has not seen.
    offsets : ndarray or None
        The offset plus the logarithm of the exposure, if the model has them. Exposure 0 gives minus infinity.
    targets : ndarray or None
        Of labelled samples: numbers, or the positions among the model's classes.
    weights : ndarray or None
        Of labelled samples, if they have any.
    n_skipped, n_unlabelled, n_unseen_labels : int
        Of labelled samples: the rows of the block that were left out, and those of them that have no target, or a
        label that training has not seen.
    """

    features: Any
    keys: list[Any] = field(default_factory=list)
    unseen: dict[tuple[str, str], int] = field(default_factory=dict)
    offsets: Array | None = None
    targets: Array | None = None
    weights: Array | None = None
    n_skipped: int = 0
    n_unlabelled: int = 0
    n_unseen_labels: int = 0


Lane = Iterator[tuple[int, Callable[[], Callable[[], NewRows]]]]
"""For each block its file, and a function to call at once if the block is wanted, which returns its reader."""


class NewSamples:
    """Samples in any format that training reads, as features of a trained model.

    Parameters
    ----------
    config : DataConfig
        The source, and the keys that the user has given for it. They replace those of the training.
    prepared : Preparation
        Of the training.
    n_features : int
    keys : sequence of str
        Columns to pass on.
    labelled : bool
        Whether to read targets and weights too. Rows are then left out or refused as in training.
    run : Path, optional
        The directory of the training, for the keys that ``prepared`` does not have.
    skips_unseen : bool
        Whether rows with a label that training has not seen are left out instead of refused.

    Attributes
    ----------
    content : BlockFiles or None
        None for formats that hold arrays.
    notices : list of str
    """

    def __init__(
        self,
        config: DataConfig,
        prepared: Preparation,
        n_features: int,
        keys: Sequence[str] = (),
        labelled: bool = False,
        run: Path | None = None,
        skips_unseen: bool = False,
    ) -> None:
        self._config, self._prepared, self._n_features, self._keys = config, prepared, n_features, keys
        self._kind, files = find_files(config)
        self.content: BlockFiles | None = TextFiles(files, config.encoding) if self._kind == "svmlight" else None
        self.notices: list[str] = []
        trained = None if prepared.encoding is None else Encoding.from_array(prepared.encoding)
        self._trained, self._labelled = trained, labelled
        self._skips_unseen = skips_unseen and prepared.labels is not None
        recorded = read_run(run).run["config"].get("data", {}) if run and (run / "run.json").exists() else {}
        if self._kind not in TABLES:
            if keys:
                raise InputError(
                    f"--key needs a table with named columns. The format of {config.source!r} is {self._kind}."
                )
            if self.content:
                self._check_encoding(None)
                self._check_offsets(False)
            elif self._kind == "hdf5" and trained is None and not (recorded.get("target") or "").endswith(".npy"):
                self._config = replace(config, target=config.target or recorded.get("target"))
            return
        if trained is None and prepared.feature_names is not None:
            trained = _numbers(prepared.feature_names.tolist())
        if trained and trained.target is None:
            names = {role: recorded.get(role) for role in ("target", "weights")}
            kept = {key: value for key, value in trained.keys if key == "backslashes" and not value}
            trained = replace(trained, keys=tuple((kept | dict(reading_keys(recorded))).items()), **names)
        self.content = table = open_table(self._kind, config, files, trained)
        self.notices, table.keeps_empty_lines = table.notices, True
        if labelled if config.skip_totals is None else config.skip_totals:  # each row should get a prediction
            table.skip_totals()
        if trained is None:
            unused = (*table.index, *keys, *[config.target or "target", config.weights] * labelled)
            trained = _numbers([name for name in table.names().all if name not in unused])
        given = {role: name for role in ("target", *ROLES) if (name := getattr(config, role))}
        self._encoding = replace(trained, **given)
        for role in ("offset", "exposure"):
            if getattr(config, role) and not getattr(trained, role):
                raise InputError(f"data.{role} needs a model that was trained with this key. Leave it out.")
        self._check_width(trained.n_features)
        table.names().places(column.name for column in trained.columns)
        for key in keys:
            if table.names().place(key) is None:
                raise InputError(f"--key {key!r}: {table.subject(0)} has no such column.")
        plan = replace(self._encoding.plan, **self._encoding.offset_columns(table.names()))
        plan = with_keys(self._with_targets(plan, table) if labelled else plan, config, table.names())
        table.decimal = config.decimal or trained.decimal
        plan = replace(plan, decimal=table.decimal)
        if not config.decimal:
            with as_input_error(f"{table.subject(0)} cannot be read"):
                plan = with_decimal(plan, trained, table.first_rows, table.separator)
        self._plan, table.decimal = plan, plan.decimal
        has_few_outputs = prepared.labels is None or len(prepared.labels) <= FEW_LABELS
        if trained.sparse and has_few_outputs:  # BLAS rounds by a row's place
            table.block_bytes = table.large_block_bytes
        self._encoding.prepare()

    def _with_targets(self, plan: Plan, table: TableFiles) -> Plan:
        names, weights, labels = table.names(), self._encoding.weights, self._prepared.labels
        target = names.of_key("target", self._encoding.target or "target")
        if weights and not self._config.weights and names.place(weights) is None:
            self.notices.append(f"there is no column {weights!r} as in training, so that all rows have the weight 1.")
            weights = None
        words = labels.tolist() if labels is not None and labels.dtype.kind == "U" else []
        return replace(
            plan,
            target=self._encoding.other_column(target, "category" if words or self._skips_unseen else "number"),
            no_label=tuple(mark for mark in (cells.NO_LABEL if words else cells.NO_NUMBER) if mark not in words),
            weights=self._encoding.other_column(names.of_key("weights", weights)) if weights else None,
        )

    def lanes(self) -> Iterator[tuple[int | None, Lane]]:
        """Yield the blocks in `BlockFiles.lanes`, each with the size of its file if that is a stream."""
        if (content := self.content) is None:
            yield None, self._blocks_of_arrays()
            return
        for stream, blocks in content.lanes():
            lane = ((block.file, functools.partial(self._reader, content, block)) for block, _ in blocks)
            yield None if stream is None else content.files[stream].size, lane

    def _blocks_of_arrays(self) -> Lane:
        with open_source(self._config, 0) if self._labelled else open_unlabelled(self._kind, self._config) as source:
            self._check_encoding(source.stored_encoding)
            self._check_width(source.n_features)
            length = max(1, source.block_bytes // max(1, source.row_bytes))
            self._check_offsets(source.has_offsets)
            has_offsets = self._trained is not None and self._trained.has_offsets

            def reader(start: int) -> Callable[[], NewRows]:
                stop = min(start + length, source.n_samples)
                rows = NewRows(source.features(start, stop))
                rows.offsets = source.values("offsets", start, stop) if has_offsets else None
                if self._labelled and source.has_weights:
                    rows.weights = source.values("weights", start, stop)
                if self._labelled:
                    targets: Any = source.targets(start, stop)
                    if source.words is not None:
                        targets = cells.Words(targets.astype(np.int32), texts(source.words.tolist()))
                    try:
                        rows.targets = self._as_trained(targets)
                    except CellError as error:
                        raise error.located(f"data.source {source.name!r}", start) from None
                return lambda: self._without_unseen(rows)

            for start in range(0, source.n_samples, length):
                yield 0, functools.partial(reader, start)

    def _reader(self, content: BlockFiles, block: Block) -> Callable[[], NewRows]:
        fetch = content.fetch(block)
        if isinstance(content, TableFiles):
            return lambda: self._without_unseen(self._table_rows(content, block, fetch()))
        return lambda: self._without_unseen(self._svmlight_rows(fetch()))

    def _without_unseen(self, rows: NewRows) -> NewRows:
        if self._skips_unseen and rows.targets is not None:
            kept = np.flatnonzero(rows.targets >= 0)
            rows.n_unseen_labels = len(rows.targets) - len(kept)
            rows.n_skipped += rows.n_unseen_labels
            rows.features, rows.targets = rows.features[kept], rows.targets[kept]
            rows.offsets, rows.weights = (one if one is None else one[kept] for one in (rows.offsets, rows.weights))
        return rows

    def _svmlight_rows(self, text: bytes) -> NewRows:
        first = 1 if self._prepared.first_feature is None else int(self._prepared.first_feature)
        lines = parse_lines(text, np.dtype(np.float64))
        targets = self._as_trained(lines.targets) if self._labelled else None
        return NewRows(lines.matrix(first, self._n_features), targets=targets)

    def _table_rows(self, files: TableFiles, block: Block, content: Any) -> NewRows:
        encoding, names = self._encoding, files.names(block.file)
        wanted = self._plan.wanted()
        by_place = dict(zip(names.places(wanted), wanted, strict=True))
        keys = [by_place.get(names.places([key])[0], key) for key in self._keys]
        table = files.columns(block, content, wanted | dict.fromkeys(keys, False))
        with as_input_error(f"{files.subject(block.file)} cannot be read", CellError):
            try:
                rows = convert(table, self._plan, np.float64)
            except CellError as error:
                if self._plan.target and self._prepared.labels is not None and [self._plan.target.name] in error.args:
                    raise CellError(*error.args[:2], error.args[2] + " Or add --leave-out-unseen.") from None
                raise
        unseen = encoding.unseen(rows)
        passed = [table[key] if rows.kept is None else take(table[key], rows.kept) for key in keys]
        found = NewRows(encoding.features(rows), passed, unseen, rows.targets.offsets, n_skipped=rows.n_skipped)
        if self._labelled:
            found.targets, found.weights = self._as_trained(rows.targets.values, rows.kept), rows.targets.weights
        if rows.unlabelled:
            found.n_unlabelled = rows.unlabelled.n_rows
            if not (self._config.skip_unlabelled or dict(encoding.keys).get("skip_unlabelled")):
                advice = ". To leave out rows without a target, set data.skip_unlabelled = true."
                raise CellError(f": column {encoding.target or 'target'!r} has no value", rows.unlabelled.row, advice)
        return found

    def _as_trained(self, targets: Array | cells.Words, kept: NDArray[np.intp] | None = None) -> Array:
        """Return the targets of a regression, or the positions of labels among the classes; -1 for unseen ones."""
        labels = self._prepared.labels
        if labels is None and not isinstance(targets, cells.Words):
            return targets
        if labels is None:
            raise InputError(f"data.source {self._config.source!r} must have numbers as targets. Got words.")
        codes: NDArray[Any]
        if isinstance(targets, cells.Words):
            codes, given = targets.codes, targets.words.to_pylist()
            if self._kind in TABLES and labels.dtype.kind != "U":  # words among numbers are unseen labels too
                given = cells.read_numbers(targets.words, self._plan.decimal).tolist()
        else:
            values, codes = np.unique(targets, return_inverse=True)
            given = [int(value) if value.is_integer() else value for value in values.tolist()]
        positions = np.array([self._classes.get(label, -1) for label in given], np.float64)[codes]
        if (positions < 0).any() and not self._skips_unseen:
            row = int(positions.argmin())
            raise CellError(
                f" must have the labels of the training data, {listed(map(str, labels.tolist()))}. Got "
                f"{str(given[codes[row]])[:60]!r}",
                row if kept is None else int(kept[row]),
                ". Correct such rows, or add --leave-out-unseen.",
            )
        return positions

    @functools.cached_property
    def _classes(self) -> dict[Any, int]:
        """The position of each label, as text and as a number."""
        labels = np.asarray(self._prepared.labels).tolist()
        places = {label: place for place, label in enumerate(labels)}
        words = tuple(label for label in labels if isinstance(label, str))
        others = {other: places[word] for other, word in other_spellings(Column("", "category", words=words)).items()}
        as_text = others | {str(label): place for label, place in places.items()}
        numbers = {int(word): place for word, place in as_text.items() if re.fullmatch(r"-?[1-9]\d{0,17}|0", word)}
        return numbers | as_text | places

    def _check_offsets(self, has_offsets: bool) -> None:
        if not has_offsets and self._trained and self._trained.has_offsets:
            raise InputError(
                f"data.source {self._config.source!r} must be a table with the column "
                f"{self._trained.exposure or self._trained.offset!r}, as the model has an offset or an exposure."
            )

    def _check_width(self, n_features: int) -> None:
        if n_features != self._n_features:
            raise InputError(
                f"data.source {self._config.source!r} must have {self._n_features} features, as the training data. "
                f"Got {n_features}."
            )

    def _check_encoding(self, stored: Any) -> None:
        trained = self._trained
        if (
            trained
            and not trained.is_plain
            and (stored is None or not trained.has_features_of(Encoding.from_array(stored)))
        ):
            raise InputError(
                f"data.source {self._config.source!r} must be a CSV or Parquet table, as the model encodes its columns."
            )


def _numbers(names: Sequence[str]) -> Encoding:
    """Return the encoding of a model that has none: numbers, whose means are not known."""
    return Encoding(tuple(Column(name, "number", mean=np.nan) for name in names))
