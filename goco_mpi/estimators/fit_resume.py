"""Recognise the rows of a stored fit on any number of ranks, and adapt its state to the present pieces.

The checksums of a record depend on the pieces. So the ranks join their rows to the earlier pieces to compare them.
"""

import enum
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np
import scipy.sparse as sp

from goco_mpi.compute.vectors import Array
from goco_mpi.data.tasks import notify
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.same_rows import fingerprint, moments, sketch
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.paths.division import Division, class_sizes
from goco_mpi.linear.paths.plan import PathScores
from goco_mpi.linear.paths.search import PathState
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import InterimResult
from goco_mpi.pieces.piece_holders import default_n_pieces
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.fit_directory import FitRecord


class Change(enum.IntEnum):
    """The difference between the rows of a stored fit and the present ones. Each may include the lower ones."""

    NONE, PIECES, ROUNDING, ORDER, ROWS = range(5)


class RowsOfFit:
    """The numbers by which a later job recognises the rows of a fit. Collective.

    Attributes
    ----------
    fields : dict
        Those of a `FitRecord`.
    """

    def __init__(self, data: FitInput, is_distributed: bool) -> None:
        pieces = np.arange(data.ranks.holders.n_pieces)
        total = data.total("checksum", lambda rows, k: np.append((pieces == k) * rows.n_rows, _marks(rows, k)))
        self._data, self._sizes, self._marks = data, total[pieces].astype(np.int64).tolist(), total[len(pieces) :]
        self.fields: dict[str, Any] = {
            "n_rows": sum(self._sizes),
            "piece_sizes": self._sizes,
            "checksum": round(self._marks[0]),
            "pattern": round(self._marks[1]),
            "sketch": self._marks[2:].reshape(2, -1)[0].tolist(),
        }
        if is_distributed:
            self.fields["moments"] = data.total("row moments", lambda rows, _: moments(rows)).tolist()

    def change_since(self, earlier: FitRecord) -> Change:
        """Compare the rows with as many of a stored fit. Collective."""
        if (change := _compared(earlier, self._marks)) < Change.ROWS:
            return change
        for sizes in _possible_sizes(earlier):
            if sizes == self._sizes:
                continue
            if (change := _compared(earlier, self._data.over_parts(partial(self._marks_of, sizes)))) < Change.ROWS:
                return max(change, Change.PIECES)
        if earlier.moments:
            rounding = self._data.total("row moments", lambda rows, _: moments(rows, of_rounding=True))
            if _are_close(earlier.moments, self.fields["moments"], rounding):
                return Change.ORDER
        return Change.ROWS

    def _marks_of(self, sizes: list[int], summed: Collection[int], ranks: Ranks) -> Array:
        """Return the `_marks` of pieces with other sizes. The rank with the first row of one gets its other rows."""
        data = self._data
        rank_of = {piece: rank for rank, pieces in enumerate(ranks.gather(list(summed))) for piece in pieces}
        overlaps = list(_overlaps(sizes, self._sizes))
        sent: dict[int, dict[int, WeightedRows]] = {}
        for (first, _), *others in overlaps if data.whole is None else ():
            for piece, part in others:
                if rank_of[piece] == ranks.rank != rank_of[first]:
                    sent.setdefault(rank_of[first], {})[piece] = data.piece(piece).part(part)
        received = {piece: rows for of_rank in ranks.exchange(sent).values() for piece, rows in of_rank.items()}
        own = np.zeros_like(self._marks)
        for number, parts in enumerate(overlaps):
            if rank_of[parts[0][0]] == ranks.rank:
                own += _marks(_joined([received.get(k) or data.piece(k).part(part) for k, part in parts]), number)
        return np.asarray(sum(ranks.gather(own)))


def _marks(rows: WeightedRows, piece: int) -> Array:
    """Return what a piece adds to the checksum, the pattern, the sketch, and the squares of its rounding errors."""
    return np.append([fingerprint(rows, piece), checksums.of_pattern(rows.features)], sketch(rows, piece))


def _compared(earlier: FitRecord, marks: Array) -> Change:
    if earlier.checksum == marks[0]:
        return Change.NONE
    sums, squared_rounding = marks[2:].reshape(2, -1)
    is_alike = earlier.pattern in (None, marks[1]) and _are_close(earlier.sketch, sums, np.sqrt(squared_rounding))
    return Change.ROUNDING if is_alike else Change.ROWS


def _are_close(earlier: list[float], now: Array, rounding: Array) -> bool:
    return len(earlier) == len(now) and bool((np.abs(np.subtract(earlier, now)) <= rounding).all())


def _possible_sizes(record: FitRecord) -> list[list[int]]:
    """Return the sizes that the pieces of a fit may have had. Those of an old, distributed one can only be guessed."""
    if record.piece_sizes:
        return [record.piece_sizes]

    def equal(n: int, n_parts: int) -> list[int]:
        return [n * (part + 1) // n_parts - n * part // n_parts for part in range(n_parts)]

    n_ranks, usual = record.n_ranks, 2 if record.n_ranks == 2 else default_n_pieces(record.n_ranks) // record.n_ranks
    per_rank = 1 if record.parameters.get("solver") == "'goco'" else usual
    if record.parameters.get("distributed") != "True":
        return [equal(record.n_rows, n_ranks * per_rank)]
    of_ranks = equal(record.n_rows, n_ranks)
    return [[size for n in own for size in equal(n, per_rank)] for own in (sorted(of_ranks, reverse=True), of_ranks)]


def _overlaps(sizes: Sequence[int], present: Sequence[int]) -> Iterator[list[tuple[int, slice]]]:
    """Yield for each piece of some sizes the present pieces that have its rows, and the place of the rows in them."""
    piece = start = 0
    for size in sizes:
        parts, end = [], start + size
        while end > present[piece]:
            parts.append((piece, slice(start, present[piece])))
            piece, start, end = piece + 1, 0, end - present[piece]
        yield [(k, part) for k, part in parts if part.start < part.stop] + [(piece, slice(start, end))]
        start = end


def _joined(parts: list[WeightedRows]) -> WeightedRows:
    def joined(first: Any, *others: Any) -> Any:
        if first is None or not others:
            return first
        if not sp.issparse(first):
            return np.concatenate([first, *others])
        x = sp.vstack([first, *others], format="csr")
        x.indices, x.indptr = map(partial(np.asarray, dtype=first.indices.dtype), (x.indices, x.indptr))
        return x

    names = "features", "targets", "weights", "offsets", "fold_keys"
    return WeightedRows(**{name: joined(*(getattr(part, name) for part in parts)) for name in names})


def portable(state: Any) -> dict[str, Any]:
    """Return the state of a target, or the fields of its model, as plain values."""
    if isinstance(state, InterimResult):
        return state.portable()
    return {**state, "path": None if state["path"] is None else state["path"].portable()}


def of_portable(table: dict[str, Any]) -> Any:
    """Return the state from which a target goes on, given its `portable` one."""
    if "table" in table:
        return table | {"path": PathScores.of_portable(table["path"])}
    zeros = np.zeros_like(table["params"])
    return (PathState.first(zeros) if "path" in table else Start(zeros)).continued(table)


def continued(state: Any, change: Change, data: FitInput) -> Any:
    """Return the state from which a target goes on. After a change, a solver keeps only its parameters. Collective."""
    if change == Change.NONE or (change == Change.PIECES and isinstance(state, dict)):
        return state
    if isinstance(state, PathState):
        return _continued_path(state, change, data)
    if not isinstance(state, dict):
        return Start(state.params(), n_passes=state.n_passes)
    start = Start(state["table"].flatten(), n_passes=state["n_rounds"])
    if state.get("path") is None:
        return start
    return replace(PathState.first(start.params()), solver=start, scores=state["path"])


def _continued_path(state: PathState, change: Change, data: FitInput) -> PathState:
    """Return a path with the same folds for the present pieces, or a new one if the rows of its folds are unknown."""
    division, n_pieces = state.division or Division(()), data.ranks.holders.n_pieces
    if change == Change.ORDER and division.cuts is None and not state.has_chosen:
        if data.ranks.root:
            notify("the path begins again, as the rows have another order than in its checkpoint, and so other folds.")
        return PathState.first(state.first_params)
    n_classes = 1 if division.class_ends is None else division.class_ends.shape[1]
    sizes = data.total("rows", lambda rows, piece: class_sizes(rows, piece, n_pieces, n_classes))
    ends = sizes.astype(np.int64).reshape(-1, n_classes).cumsum(axis=0)
    division = replace(division, ends=tuple(ends.sum(axis=1).tolist()), class_ends=ends if n_classes > 1 else None)
    return replace(state, solver=continued(state.solver, change, data), division=division, ending=None)
