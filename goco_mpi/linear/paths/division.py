"""Fit the folds of a plan to the data: to its groups or times, its counts, and its classes."""

from dataclasses import dataclass, replace
from functools import cache, partial

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute import vectors
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.paths.count_tables import has_counts
from goco_mpi.linear.paths.folds import ListedFolds, Parts, Places, SpreadFolds, cuts_at, places_of
from goco_mpi.linear.paths.plan import PathPlan
from goco_mpi.linear.problem import Problem
from goco_mpi.pieces.sums import Sum, Sums, agreed

TRACE = 1e-3
"""The weight, in rows, with which a fold trains on a class that it lacks. Without any, an intercept has no optimum."""
MAX_NAMED = 10


@dataclass(frozen=True, eq=False)
class Division:
    """The facts about all rows from which each piece finds its own part of a fold.

    Attributes
    ----------
    ends : tuple of int
        The number of the first row of each piece, and that of all rows.
    cuts : ndarray or None
        The bounds of the folds, if these go by groups or by time.
    divides_counts : bool
        Whether each row is divided among the folds.
    class_ends : ndarray of shape (n_pieces + 1, n_classes) or None
        As ``ends`` for each class, if each class is spread over the folds.
    traces : ndarray of shape (n_folds, n_classes) or None
        Above 0 for a class that a fold lacks: the part of each row that is trained on. These rows are not scored.
    notices : tuple of str
    """

    ends: tuple[int, ...]
    cuts: Places | None = None
    divides_counts: bool = False
    class_ends: NDArray[np.int64] | None = None
    traces: Array | None = None
    notices: tuple[str, ...] = ()

    def parts(self, problem: Problem, plan: PathPlan, fold: int, piece: int) -> Parts:
        """Return the factors on the weights with which a fold trains on the rows of a piece, and scores them."""
        plan = plan.for_rows(self.ends[-1])
        rows, numbers, spread = problem.read(piece), range(self.ends[piece], self.ends[piece + 1]), _spread(plan)
        if self.cuts is not None:
            ranges = np.searchsorted(self.cuts, _places(problem, plan, piece), side="right")
            own = fold + (len(self.cuts) == spread.n_folds)
            is_trained = ranges < own if plan.held_out_by == "time" else ranges != own
            trained, scored = is_trained, ranges == own
        elif self.divides_counts:
            trained, scored = spread.of_counts(fold, numbers, _given_weights(problem, plan, piece))
        elif self.class_ends is not None:
            trained, scored = spread.of_classes(fold, classes_of(rows), self.class_ends[piece], self.class_ends[-1])
        else:
            trained, scored = plan.folds.counts(fold, numbers)
        if self.traces is None:
            return trained, scored
        traces = self.traces[fold, classes_of(rows)]
        return trained + traces, scored * (traces == 0.0)


def divide(problem: Problem, plan: PathPlan) -> Sums[tuple[Division, Array]]:
    """Return the division, and the part of the whole weight on which each fold is trained.

    Raises
    ------
    ArgumentError
        If a fold has no rows.
    """
    n_folds, has_classes = plan.folds.n_folds, not problem.objective.is_regression
    n_classes = max(problem.objective.n_outputs, 2) if has_classes else 1

    def by_class(rows: WeightedRows) -> Array:
        return class_weights(problem, rows, n_classes) if has_classes else np.array([rows.weights.sum()])

    def sizes(piece: int) -> Array:
        return class_sizes(problem.read(piece), piece, problem.n_pieces, n_classes)

    def weights(piece: int) -> Array:
        rows = problem.read(piece)
        parts = (part for fold in range(n_folds) for part in division.parts(problem, plan, fold, piece))
        return np.ravel([by_class(rows), *(by_class(rows.with_parts(part)) for part in parts)])

    class_ends = (yield Sum("rows", sizes, 0.01)).round().astype(np.int64).reshape(-1, n_classes).cumsum(axis=0)
    division = Division(tuple(class_ends.sum(axis=1).tolist()))
    if plan.held_out_by:
        division = replace(division, cuts=(yield from _cuts(problem, plan)))
    else:
        divides_counts, notices = yield from treatment_of_weights(problem, plan)
        by_classes = has_classes and isinstance(plan.folds, SpreadFolds)
        division = Division(division.ends, None, divides_counts, class_ends if by_classes else None, None, notices)

    total = yield from agreed((yield Sum("folds", weights, 0.1 * n_folds)).reshape(-1, n_classes))
    whole, trained, scored = total[0], total[1::2], total[2::2]
    if not whole.any():
        raise ArgumentError("sample_weight must have a value above 0. Got only zeros.")
    if not total.any(axis=1).all():
        raise ArgumentError(
            f"Each of {n_folds} folds needs rows to train on and rows to score, with weights above 0. Got "
            f"n_samples = {division.ends[-1]}. Use fewer folds, or more rows."
        )
    is_unseen = (trained == 0.0) & ((whole > 0.0) | (class_ends[-1] == 0))  # test rows may have all of a class
    shares = yield from agreed(trained.sum(axis=1) / whole.sum())
    return _without_unseen(division, is_unseen, scored, class_ends[-1]), shares


def class_sizes(rows: WeightedRows, piece: int, n_pieces: int, n_classes: int) -> Array:
    """Return what a piece adds to a flat table whose cumulative sums are `Division.class_ends`."""
    table = np.zeros((n_pieces + 1, n_classes))
    table[piece + 1] = rows.n_rows
    if n_classes > 1:
        table[piece + 1] = vectors.total(partial(np.bincount, minlength=n_classes), classes_of(rows))
    return table.ravel()


def class_weights(problem: Problem, rows: WeightedRows, n_classes: int) -> Array:
    """Return the summed weights of each class, or of all rows if ``n_classes`` is 1.

    Unless the problem is approximate, they are added from the first row to the last, as replays need these bits.
    """

    def added(targets: Array, weights: Array, before: Array) -> Array:
        classes = targets.clip(0, n_classes - 1).astype(np.intp)
        return np.asarray(np.bincount(np.append(np.arange(n_classes), classes), np.append(before, weights)), float)

    found = np.zeros(n_classes)
    if problem.is_approximate:
        return np.asarray(vectors.total(partial(added, before=found), rows.targets, rows.weights))
    for part in vectors.parts(rows.n_rows):  # whole vectors would take 16 bytes for each row
        found = added(rows.targets[part], rows.weights[part], found)
    return found


def treatment_of_weights(problem: Problem, plan: PathPlan) -> Sums[tuple[bool, tuple[str, ...]]]:
    """Return whether the weights are divided among the folds as counts, and the notices about that."""
    text = "Test rows take whole counts from the model: for counts, set data.test_fraction = 0."
    of_tests, key = (text,) * plan.has_test_rows, plan.counts_key
    if plan.weights_are_counts is not None:
        return plan.weights_are_counts, of_tests * plan.weights_are_counts
    verdict = yield from has_counts(problem, partial(plan.weights_in_scores, problem))
    if verdict == "no":
        return False, ()
    if verdict == "yes" and not (isinstance(plan.folds, ListedFolds) and plan.folds.are_given):
        return True, of_tests
    text = f"The weights may be counts, which mislead folds of whole rows. Set {key} to say whether they are."
    return False, (text, *of_tests)


def _cuts(problem: Problem, plan: PathPlan) -> Sums[Places]:
    """Return the bounds of one range for each fold. With time, or with one fold, a first range is never scored."""
    folds = _spread(plan)
    n_ranges = folds.n_folds + (plan.held_out_by == "time")
    fractions = [1.0 - folds.held_out] if folds.n_folds == 1 else [k / n_ranges for k in range(1, n_ranges)]

    def sorted_places(piece: int) -> Places:
        return np.sort(_places(problem, plan, piece)[problem.read(piece).weights > 0.0])

    cuts = yield from cuts_at(fractions, cache(sorted_places))
    if len(cuts) < len(fractions):
        raise ArgumentError(
            f"The folds by {plan.held_out_by} need {len(fractions) + 1} different values among the training rows. Got "
            f"{len(cuts) + 1}. Use fewer folds."
        )
    return cuts


def _without_unseen(division: Division, is_unseen: NDArray[np.bool_], scored: Array, sizes: Array) -> Division:
    """Return the division in which no fold scores a class that it has not seen, unless no other rows are held out."""
    if not len(unseen := np.flatnonzero(is_unseen.any(axis=0))):
        return division
    more = f" and {len(unseen) - MAX_NAMED} more" * (len(unseen) > MAX_NAMED)
    text = f"A fold has no training rows of the class{'es' * (len(unseen) > 1)} {unseen[:MAX_NAMED].tolist()}{more}."
    if not scored[~is_unseen].any():
        text += " All held-out rows have such a class, so that the choice of the penalty is arbitrary. Use other folds."
        return replace(division, notices=(*division.notices, text))
    text += " Its held-out rows of such a class do not count in the choice of the penalty. Check these labels."
    return replace(division, traces=TRACE * is_unseen / np.maximum(sizes, 1), notices=(*division.notices, text))


def _spread(plan: PathPlan) -> SpreadFolds:
    return plan.folds if isinstance(plan.folds, SpreadFolds) else SpreadFolds(plan.folds.n_folds)


def classes_of(rows: WeightedRows) -> NDArray[np.int32]:
    """Return the number of each row's class."""
    classes = np.empty(rows.n_rows, np.int32)
    return vectors.mapped(lambda own: np.maximum(own, 0.0).astype(np.int32), rows.targets, out=classes)


def _places(problem: Problem, plan: PathPlan, piece: int) -> Places:
    return places_of(np.asarray(problem.read(piece).fold_keys), str(plan.held_out_by), _spread(plan).seed)


def _given_weights(problem: Problem, plan: PathPlan, piece: int) -> Array:
    return plan.weights_in_scores(problem, piece) / problem.objective.unit_weight
