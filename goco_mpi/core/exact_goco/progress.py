"""Decide from a sum of models whether the run ends, and which shares need a new model."""

import math
from collections.abc import Mapping
from dataclasses import dataclass, field

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.held_shares import HeldShares
from goco_mpi.core.exact_goco.minimum import Minimum
from goco_mpi.core.exact_goco.model import Laggard, Model
from goco_mpi.errors import ranks_text, shards_text
from goco_mpi.linear.solvers import checks
from goco_mpi.linear.solvers.state import Ending

MAX_RENEWAL = 0.01
"""Largest change of a column's curvature at the end. Behind a row with a huge value it falls in every step."""
NEGLIGIBLE = 2e-2
"""Distance of a share, relative to the mean of all, below which a new model is not worth its work."""
FAR = 1e-2
"""Estimated error, relative to the loss, above which a sample of the rows is enough for the Hessian."""
MAX_IDLE_TURNS = 80
"""Turns without progress after which a rank ends the run. A value of 1e15 in one row takes about 40."""
STALE_ROUNDS = 10
"""Age from which a message names the holders of a share."""

STALLED = (
    "The steps of exact GOCO do not settle, as features are nearly dependent or have outliers. Use the default method, "
    "or a stronger L2 penalty."
)
DEPENDENT = (
    "Features depend so nearly on each other that exact GOCO cannot separate them. Use the default method, remove "
    "some, or use a stronger L2 penalty."
)


@dataclass
class Progress:
    """The judgement of a rank's last sum.

    Attributes
    ----------
    stamp : float
        That of the sum.
    has_point, is_complete : bool
        Whether there was a sum with rows, and whether all shares were in it.
    loss, error : float
        Estimates of F and F - F*. Both are infinite unless the sum was complete.
    lagging : list of int
        The shares of this rank whose models are too far from the point.
    laggard : Laggard or None
    ending : Ending or None
    lowest, n_idle_turns
        The lowest distances, of all shares and of this rank's, and its turns since one of them has halved.
    """

    stamp: float = 0.0
    has_point: bool = False
    is_complete: bool = False
    loss: float = math.inf
    error: float = math.inf
    lagging: list[int] = field(default_factory=list)
    laggard: Laggard | None = None
    ending: Ending | None = None
    lowest: tuple[float, float] = (math.inf, math.inf)
    n_idle_turns: int = 0

    @property
    def is_far(self) -> bool:
        """Whether the last step was so long that most rows will move again."""
        return not self.is_complete or self.error > FAR * self.loss

    def count_turn(self, share: int) -> None:
        """Count a new model of this rank, if its share needed one."""
        self.n_idle_turns += share in self.lagging

    def restart(self) -> None:
        """Judge the next sum, even if it is the same one."""
        self.stamp, self.ending, self.n_idle_turns = 0.0, None, 0

    def judge(
        self, shares: HeldShares, total: Model, minimum: Minimum, held: Mapping[int, Model], tolerance: float
    ) -> None:
        """Take in the minimum of a sum. The ``held`` models of this rank's shares are anchored there."""
        n_shares, objective = shares.grid.holders.n_ranks, shares.problem.objective
        allowed = 2.0 * tolerance**2 * minimum.loss + minimum.noise
        self.stamp, self.has_point, self.is_complete = total.stamp, total.weight > 0.0, total.n_shares == n_shares
        self.loss, self.error = (minimum.loss, minimum.distance / 2.0) if self.is_complete else (math.inf, math.inf)
        self.laggard = total.laggard
        # If no share is lagging, the sum passes both tests below.
        least = max(0.5 * allowed, NEGLIGIBLE * minimum.distance) / n_shares
        is_near = minimum.distance <= allowed
        self.lagging = [
            share
            for share, model in held.items()
            if model.distance > least or (is_near and _renewals(model, minimum).max() > 0.5 * MAX_RENEWAL / n_shares)
        ]
        own = sum(model.distance for model in held.values())
        if not is_near and (minimum.distance < 0.5 * self.lowest[0] or own < 0.5 * self.lowest[1]):
            self.lowest, self.n_idle_turns = (min(minimum.distance, self.lowest[0]), own), 0
        if not self.is_complete:
            self.lowest = math.inf, math.inf
        elif not objective.is_regression and minimum.loss <= checks.SEPARATED * total.weight:
            self.ending = Ending(False, checks.SEPARABLE)
        elif is_near and _renewals(total, minimum).max() <= MAX_RENEWAL:
            self.ending = Ending(True) if minimum.hidden <= allowed else Ending(False, DEPENDENT)
        elif self.n_idle_turns > MAX_IDLE_TURNS:
            column = int(_renewals(total, minimum).argmax())
            is_intercept = shares.has_intercept and column == shares.shape[0] - 1
            self.ending = Ending(False, checks.unbounded_column(column, is_intercept) if is_near else STALLED)

    def doubt(self, shares: HeldShares, round_: int) -> str | None:
        """Return the cause for which there is no optimum after this round, unless rounds are all that is missing."""
        if self.ending is not None or round_ < STALE_ROUNDS:
            return None if self.ending is None else self.ending.warning
        if not self.is_complete or self.laggard is None:
            return "Some shards were never computed. Check the ranks that hold them, or raise placement.replication."
        share, age = int(self.laggard.share), round_ - shares.round_of(self.laggard.stamp)
        if age < STALE_ROUNDS:
            return None
        holders, shards = sorted(shares.grid.holders.holders(share)), shards_text(shares.grid.shards(share))
        return (
            f"The model of {shards} is {age} rounds old, as {ranks_text(holders)} did not compute it. Check these "
            "ranks, or raise placement.replication."
        )


def _renewals(model: Model, minimum: Minimum) -> Array:
    """Return the last change of each column's curvature in a model, relative to its curvature in the sum."""
    return np.asarray((model.renewal / (minimum.curvatures + np.finfo(np.float64).tiny)).max(axis=1))
