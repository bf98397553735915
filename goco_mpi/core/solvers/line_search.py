"""The best point so far and the next one to try. A trial is accepted only after its loss is known.

Ranks with different processors round differently, and their trials would drift apart. Each sum shows whether the trials
are equal. If they are not, the next sums include them, and all ranks continue with their mean.
"""

from __future__ import annotations

import math

import numpy as np

from goco_mpi.core import vectors
from goco_mpi.core.objectives.fused import sweep
from goco_mpi.core.objectives.penalties import Penalty
from goco_mpi.core.solvers.step_history import StepHistory
from goco_mpi.core.vectors import Array

NO_CURVATURE = 1e-10
"""Relative change of the slope along a step up to which it may be a rounding error."""
MAX_GROWTH = 1e3
"""Factor by which the rounding errors of a gradient may grow when it is interpolated from others."""
SHORTEST = 0.03
"""Smallest part of a step that is tried next. The parabola through an exponential loss asks for far less."""


class LineSearch:
    """The points of a descent.

    Attributes
    ----------
    point, trial : ndarray
    value : float or None
        F at the point; None before the first sum.
    gradient : ndarray
        Its gradient there.
    history : StepHistory
    slope : float
        The derivative of F along the step to the trial.
    n_rejected : int
        Number of trials that were not accepted. It is part of each sum, so that ranks notice if they disagree.
    disagrees : bool
        Whether one rank has accepted a trial that another one has rejected. Only rounding causes that.
    """

    def __init__(self, point: Array, n_entries: int) -> None:
        self.history = StepHistory(len(point), n_entries)
        self.n_rejected = 0
        self.disagrees = False
        self._sends_trial = False
        self.restart(point)

    def restart(self, point: Array) -> None:
        """Forget all values, and try this point next."""
        self.point = self.trial = point
        self.value: float | None = None
        self.gradient = self._step = np.empty(0)
        self.slope = 0.0
        self._checksum = vectors.checksum(point)
        self._shortest = self._growth = 1.0
        self.history.clear()

    def propose(self, step: Array) -> None:
        """Try this step from the point next."""
        self.trial, self._step = vectors.empty(len(step)), step
        (self.slope,) = sweep(
            (self.trial, [(1.0, self.point), (1.0, step)]), totals=[(1.0, self.gradient, step)]
        ).tolist()
        self._checksum = vectors.checksum(self.trial)

    def extra(self, n_pieces: int) -> Array:
        """Return the numbers that each piece adds behind its gradient and loss."""
        numbers = np.array([self._checksum, self.n_rejected], dtype=np.float64)
        return np.append(self.trial / n_pieces, numbers) if self._sends_trial else numbers

    def take_sum(
        self, total: Array, n_pieces: int, penalty: Penalty | None, noise: float, quadratic: bool = False
    ) -> bool:
        """Accept the trial, or choose a shorter step. Return whether it was accepted.

        ``noise`` is the possible rounding error of F. Within it the slopes at both ends of the step decide. For a
        ``quadratic`` loss they give the minimum along the step, with which L-BFGS is the conjugate gradient method.
        """
        size = len(self.point)
        if round(total[-1]) != n_pieces * self.n_rejected:
            self.disagrees = True
            return False
        if self._sends_trial:
            self.trial = total[size + 1 : -2].copy()
        else:
            self._sends_trial = round(total[-2]) != n_pieces * self._checksum
        gradient, of_penalty = vectors.empty(size), [] if penalty is None else [(1.0, penalty.l2, self.trial)]
        step = self.trial if self.value is None else self._step
        totals = [(1.0, gradient, step), *((*one, self.trial) for one in of_penalty)]
        slope, *squares = sweep((gradient, [(1.0, total[:size]), *of_penalty]), totals=totals).tolist()
        value = float(total[size]) + 0.5 * sum(squares)
        if self.value is not None:
            length = self.slope / (self.slope - slope) if quadratic and self.slope < min(slope, 0.0) else math.inf
            self._growth = abs(1.0 - length) * self._growth + length
            if length > 1.0 / MAX_GROWTH and self._growth < MAX_GROWTH:
                value -= 0.5 * (1.0 - length) * slope
                self.slope, slope = length * self.slope, 0.0
                sweep(
                    (gradient, [(length, gradient), (1.0 - length, self.gradient)]),
                    (self.trial, [(length, self.trial), (1.0 - length, self.point)]),
                    (step, [(length, step)]),
                )
            else:
                self._growth = 1.0
            rise = value - self.value
            if abs(rise) <= noise:
                rise = 0.5 * (self.slope + slope)
            if not (rise <= 0.0 and math.isfinite(slope)):
                self._shorten(rise)
                return False
            if slope - self.slope > NO_CURVATURE * abs(self.slope):
                self.history.add(self._step, self.gradient, gradient, slope - self.slope)
        self.point, self.value, self.gradient = self.trial, value, gradient
        self._step, self._shortest = np.empty(0), 1.0
        return True

    def _shorten(self, rise: float) -> None:
        """Go to the minimum of the parabola along the step. Each rejection in a row allows a greater reduction."""
        self.n_rejected += 1
        self._shortest = max(0.2 * self._shortest, SHORTEST)
        best = 0.5 * self.slope / (self.slope - rise) if rise > 0.0 > self.slope > -math.inf else 0.0
        self.propose(self._step * max(best, self._shortest))
