"""The penalties that a path tries, and its scores."""

from __future__ import annotations

import copy
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np

from goco_mpi.core.objectives import Objective, Penalty
from goco_mpi.core.paths.folds import Folds
from goco_mpi.core.vectors import Array

STILL_FALLING = 1e-3
"""Relative fall of the held-out loss in the last step of a path from which it should have gone on."""
EQUAL = 1e-12
"""Relative difference up to which two held-out losses or scores are equal."""
TOLERANCE = 1e-4
"""The default for the fits of a path. They are only scored, which needs fewer digits than a model."""


@dataclass(frozen=True, eq=False)
class PathPlan:
    """A path for each mixture of L1 and L2, from the strongest penalty to the weakest.

    A strength s adds s * l1_ratio to the L1 penalty of the problem, and s * (1 - l1_ratio) to its L2 penalty.

    Attributes
    ----------
    folds : Folds
    unit : Penalty
        Both penalties at the strength 1.
    l1_ratios : tuple of float
    strengths : ndarray of shape (n,), or int
        In falling order; or only their number, if they follow from the data.
    depth : float or None
        The weakest of these for an L1 penalty, relative to the strongest. None: it follows from the data, too.
    criterion : str
        One of `goco_mpi.core.paths.scoring.CRITERIA`.
    tolerance, max_passes
        Of each fit on a fold.
    is_per_weight : bool
        Whether the penalty stands beside the mean loss, so that it shrinks with the weight of a fold's training rows.
    is_mean : bool
        Whether the weights of the problem add up to 1.
    keeps_params : bool
        Whether the scores keep the parameters of all fits.
    scored_weights : callable (piece) -> ndarray, optional
        The weights of its rows in the scores, if they are not those of training.
    name : str
        The key or the parameter that is chosen.
    shown : callable (strengths) -> ndarray
        Returns its values.
    """

    folds: Folds
    unit: Penalty
    l1_ratios: tuple[float, ...]
    strengths: Array | int
    depth: float | None = None
    criterion: str = "loss"
    tolerance: float = TOLERANCE
    max_passes: float = 1000
    is_per_weight: bool = True
    is_mean: bool = False
    keeps_params: bool = False
    scored_weights: Callable[[int], Array] | None = None
    name: str = "strength"
    shown: Callable[[Array], Array] = np.asarray

    @property
    def n_fits(self) -> int:
        """The number of the fits on all folds."""
        n = self.strengths if isinstance(self.strengths, int) else len(self.strengths)
        return self.folds.n_folds * len(self.l1_ratios) * n

    def penalised(self, objective: Objective, strength: float, l1_ratio: float, share: float = 1.0) -> Objective:
        """Return an objective with one penalty of the path, for rows that have a ``share`` of the whole weight."""
        fixed, unit, share = objective.penalty, self.unit, share if self.is_per_weight else 1.0
        assert unit.l1 is not None
        result, l2 = copy.copy(objective), share * (fixed.l2 + strength * (1.0 - l1_ratio) * unit.l2)
        if fixed.is_smooth and not strength * l1_ratio:
            result.penalty = Penalty(l2)
        else:
            l1 = share * ((0.0 if fixed.l1 is None else fixed.l1) + strength * l1_ratio * unit.l1)
            result.penalty = Penalty(l2, l1, unit.positive)
        return result

    def doubts(self, scores: PathScores) -> list[str]:
        """Return the causes for which the choice of a complete path may be wrong."""
        found, (ratio, best), n = [], scores.best(), scores.shape[2]
        if doubtful := [fit.doubt for fit in scores.fits if fit.doubt]:
            found.append(f"{len(doubtful)} of {len(scores.fits)} fits of the path may be inexact. {doubtful[0]}")
        losses, has_features = (
            scores.table("loss")[:, ratio].sum(axis=0),
            scores.table("n_nonzero")[:, ratio, best].any(),
        )
        can_go_on = n > 1 and best in (0, n - 1) and has_features and scores.strengths[ratio, best] > 0.0
        if can_go_on and losses[best] < (1.0 - STILL_FALLING) * losses[1 if best == 0 else -2]:
            value, further = self.shown(scores.strengths)[ratio, best], "weaker" if best else "stronger"
            found.append(
                f"The best {self.name}, {value:.3g}, is at the end of the path, and the held-out loss still falls "
                f"there. Try {further} penalties, or standardize."
            )
        return found

    def summary(self, scores: PathScores | None) -> dict[str, Any]:
        """Return the table ``path`` in the record of a run or a fit. A number that is not finite is None in it."""
        about: dict[str, Any] = {"parameter": self.name, "l1_ratios": list(self.l1_ratios), "criterion": self.criterion}
        about |= {
            "fits": self.n_fits,
            "scored": 0 if scores is None else len(scores.fits),
            "best": None,
            "chosen": None,
        }
        if scores is None:
            return about
        tables = {"values": self.shown(scores.strengths), "losses": scores.table("loss")}
        tables |= {"scores": scores.table("score"), "nonzero": scores.table("n_nonzero")}
        about |= {name: np.ma.masked_invalid(one).tolist() for name, one in tables.items()}
        if scores.is_complete:
            about |= {"best": list(scores.best()), "chosen": float(tables["values"][scores.best()])}
        return about


@dataclass(frozen=True, eq=False)
class ScoredFit:
    """The model of one penalty on one fold.

    Attributes
    ----------
    loss, score : float
        The mean loss of the held-out rows, and their criterion, of which a higher one is better.
    n_nonzero, n_passes : int
        Numbers of the coefficients that are not 0, and of the gradients on all rows.
    doubt : str or None
        The cause if the model may not be the optimum.
    params : ndarray or None
    """

    loss: float
    score: float
    n_nonzero: int
    n_passes: int
    doubt: str | None = None
    params: Array | None = None


@dataclass(frozen=True, eq=False)
class PathScores:
    """The fits of a path so far: fold after fold, within a fold by ``l1_ratios``, and then by ``strengths``.

    Attributes
    ----------
    l1_ratios : tuple of float
    strengths : ndarray of shape (n_ratios, n)
    shares : ndarray of shape (n_folds,)
        The part of the whole weight on which each fold is trained.
    fits : tuple of ScoredFit
    """

    l1_ratios: tuple[float, ...]
    strengths: Array
    shares: Array
    fits: tuple[ScoredFit, ...] = ()

    @property
    def shape(self) -> tuple[int, int, int]:
        """The numbers of folds, ratios and strengths."""
        return len(self.shares), self.strengths.shape[0], self.strengths.shape[1]

    @property
    def is_complete(self) -> bool:
        """Whether all fits are scored."""
        return len(self.fits) == len(self.shares) * self.strengths.size

    def place(self, number: int) -> tuple[int, int, int]:
        """Return the fold, the ratio and the strength of a fit, by their numbers."""
        fold, rest = divmod(number, self.strengths.size)
        ratio, place = divmod(rest, self.strengths.shape[1])
        return fold, ratio, place

    def table(self, name: str) -> Array:
        """Return a number of all fits, in `shape`. It is NaN for those that are not scored yet."""
        table = np.full(self.shape, np.nan)
        table.flat[: len(self.fits)] = [getattr(fit, name) for fit in self.fits]
        return table

    def best(self) -> tuple[int, int]:
        """Return the ratio and the strength of the highest mean score, by their numbers. Of equal ones the first.

        Penalties that give the same models, such as all that leave no coefficient, are equal despite rounding errors.
        """
        totals, losses = (np.ravel(sum(self.table(name))) for name in ("score", "loss"))  # in one order of additions
        best = np.argmax(np.where(np.isnan(totals), -np.inf, totals))
        is_equal = np.isclose(losses, losses[best], EQUAL, 0.0) & np.isclose(totals, totals[best], EQUAL, EQUAL)
        return self.place(int(is_equal.argmax() if is_equal.any() else best))[1:]

    def chosen(self) -> tuple[float, float]:
        """Return the best strength, and its ratio."""
        ratio, number = self.best()
        return float(self.strengths[ratio, number]), self.l1_ratios[ratio]
