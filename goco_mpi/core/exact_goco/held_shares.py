"""The copies of shares that one rank holds, and the turns in which it computes their models."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from goco_mpi.core.exact_goco.expansion import MAX_REACH, Expansion, Reach, expand, first_expansion
from goco_mpi.core.exact_goco.grid import Grid
from goco_mpi.core.exact_goco.hessian import sample_fraction
from goco_mpi.core.exact_goco.minimum import Inverse, Minimum, inverse_of, minimum_of
from goco_mpi.core.exact_goco.model import Laggard, Model, Point
from goco_mpi.core.exact_goco.steps import Steps
from goco_mpi.core.local_objective import RowObjective
from goco_mpi.core.methods.base import WorkerContext
from goco_mpi.errors import InputError
from goco_mpi.linear.problem import Problem

MAX_PARAMS = 1000
"""A message then has 4 MB, and a factorisation takes some 20 ms on one core."""
REACH = 3.0
"""Distance by which the output at which a row is expanded may move from one model of its share to the next."""


def check_size(n_params: int, name: str = "method.kind = 'goco_exact'", other: str = "method.kind = 'lbfgs'") -> None:
    """Raise an `InputError` if a model is too large. The method has this ``name``, and the ``other`` one would do."""
    if n_params > MAX_PARAMS:
        raise InputError(
            f"{name} is for models with at most {MAX_PARAMS} parameters, as its messages grow with their square. Got "
            f"{n_params}. Use {other}."
        )


class HeldShares:
    """The shares of one rank, each with the state of its rows.

    Attributes
    ----------
    rank : int
    grid : Grid
    held : list of int
        The rank's own share, and then its copies.
    problem : Problem
    shape : tuple of int
        Columns and outputs of the model.
    has_intercept : bool
        Whether the last column is 1 in all rows, and has no penalty.
    n_unfinished : int
        Turns that have begun since the last one was finished.
    sufficed : dict of int to int
        For each share, the last round after which it needed no new model. Its holders have missed no turn until then.

    Raises
    ------
    InputError
        If the objective is no built-in model, or has too many parameters.
    """

    def __init__(self, context: WorkerContext, grid: Grid, is_warm: bool = False) -> None:
        if not isinstance(context.local, RowObjective):
            raise InputError(
                "method.kind = 'goco_exact' needs the Hessian of a built-in model. Got an objective of your own. Use "
                "method.kind = 'lbfgs'."
            )
        check_size(context.local.n_params)
        assert isinstance(context.terms, Problem)  # as the model is built in
        self.rank, self.grid, self.problem = context.worker, grid, context.terms
        self.held = sorted(self.grid.holders.held(self.rank), key=lambda share: share != self.rank)
        objective = self.problem.objective
        self.shape = objective.n_features, objective.n_outputs
        self.has_intercept = self.problem.intercept and objective.penalty.is_free(-1)
        self._places = {shard: place for place, shard in enumerate(context.shards)}
        self._is_warm = is_warm
        self._expansions: dict[int, tuple[Expansion, int]] = {}
        self._inverse: Inverse | None = None
        self.n_unfinished = 0
        self.sufficed: dict[int, int] = {}

    def next_of(self, wanted: Sequence[int], table: Mapping[int, Model], round_: int) -> int:
        """Return the share whose turn it is after a round: the own one, unless a copy is older and missed it."""

        def age(share: int) -> int:
            computed = self.round_of(table[share].stamp) if share in table else -2
            return max(round_ - max(computed, self.sufficed.get(share, -2)), 1)

        return max(wanted, key=lambda share: (age(share), share == self.rank))

    def stamp(self, share: int, round_: int) -> float:
        """Return the stamp of this rank's model at the point after a round. Two holders never give the same one."""
        return float((round_ + 2) * self.grid.holders.copies - self.grid.holders.holders(share).index(self.rank))

    def round_of(self, stamp: float) -> int:
        """Return the round of a stamp of one share."""
        return (int(stamp) - 1) // self.grid.holders.copies - 1

    def places_of(self, share: int) -> list[int]:
        """Return the shards of a share, by their places among those of this rank."""
        return [self._places[shard] for shard in self.grid.shards(share)]

    def share_with(self, places: Sequence[int]) -> int:
        """Return the share that has the shards at these places."""
        return next(share for share in self.held if self.places_of(share) == list(places))

    def turn(
        self, share: int, point: Point, round_: int, table: Mapping[int, Model], has_point: bool, is_far: bool
    ) -> Turn:
        """Return the computation of a share at the point after a round. Without a point its rows do not move.

        If another holder has computed the share since, the rows go on from the anchor of that model, unless they were
        held far back from it.
        """
        (earlier, last_round), newest = self._expansions.get(share, (None, -2)), table.get(share)
        reach = Reach(REACH if has_point else MAX_REACH * self._is_warm)
        if newest is not None and self.round_of(newest.stamp) > last_round and newest.distance <= newest.loss:
            reach = Reach(reach.size, None if self.problem.objective.quadratic else newest.anchor)
        return Turn(self, share, point, round_, reach, is_far, table, earlier)

    def finish(self, turn: Turn) -> Model:
        """Keep the rows' state of a finished turn, and return its model."""
        assert turn.expansion is not None
        assert turn.model is not None
        self._expansions[turn.share] = turn.expansion, turn.round
        self.n_unfinished = 0
        return turn.model

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the rows without the rows. Only a simulation stores it, to resume with the same bits."""
        expansions = {share: (replace(one, parts=()), round_) for share, (one, round_) in self._expansions.items()}
        return {"expansions": expansions, "inverse": self._inverse, "sufficed": self.sufficed}

    def load_state_dict(self, state: dict[str, Any]) -> Iterator[None]:
        """Restore what `state_dict` returned between two turns, and yield after every block of work."""
        self._inverse, self.sufficed = state["inverse"], state["sufficed"]
        for share, (stored, round_) in state["expansions"].items():
            first = yield from self.first_expansion(share)
            self._expansions[share] = replace(stored, parts=first.parts), round_

    def first_expansion(self, share: int) -> Steps[Expansion]:
        """Return the rows of a share before its first model."""
        rows = [self.problem.rows(shard) for shard in self.grid.shards(share)]
        return first_expansion(self.problem.objective, rows, self.has_intercept)

    def minimum(self, total: Model) -> Minimum:
        """Return the minimum of a sum of models."""
        self._inverse = inverse_of(self.problem.objective, total, self.has_intercept, self._inverse)
        return minimum_of(self.problem.objective, total, self._inverse)


@dataclass(eq=False)
class Turn:
    """The computation of the model of one share.

    Attributes
    ----------
    shares : HeldShares
    share : int
    point : Point
    round : int
        The round that has given the point.
    reach : Reach
    is_far : bool
        Whether the point is far from the optimum.
    table : mapping of int to Model
        The newest models, which may change meanwhile.
    expansion : Expansion or None
        The state of the rows; at the end the new one.
    model : Model or None
        The result.
    work : float
        At the end: its duration relative to a gradient on the same shards.
    """

    shares: HeldShares
    share: int
    point: Point
    round: int
    reach: Reach
    is_far: bool
    table: Mapping[int, Model]
    expansion: Expansion | None
    model: Model | None = None
    work: float = 1.0

    @property
    def shards(self) -> list[int]:
        """The shards, as positions among those that the rank holds."""
        return self.shares.places_of(self.share)

    @property
    def is_obsolete(self) -> bool:
        """Whether another holder has sent a model that is at least as new.

        The turn after an unfinished one goes on in any case. Otherwise a rank would never catch up with its Hessian.
        """
        newest = self.table.get(self.share)
        return self.shares.n_unfinished < 2 and newest is not None and self.shares.round_of(newest.stamp) >= self.round

    def blocks(self) -> Iterator[None]:
        """Compute the model without a change of the rank's state, and yield after every block of work."""
        shares, problem, earlier = self.shares, self.shares.problem, self.expansion
        shares.n_unfinished += 1
        if earlier is None:
            earlier = yield from shares.first_expansion(self.share)
        fraction = (
            sample_fraction(problem.objective, earlier.parts, shares.grid.holders.n_ranks) if self.is_far else 1.0
        )
        self.expansion, model = yield from expand(problem.objective, earlier, self.point, self.reach, fraction)
        passes = 1.0 if self.reach.origin is None else 1.5
        self.work = passes + (self.expansion.hessian.work if self.expansion.hessian else 0.0)
        stamp = shares.stamp(self.share, self.round)
        self.model = replace(model, stamp=stamp, laggard=Laggard(model.distance, self.share, stamp))
