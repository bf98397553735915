"""Exact GOCO: ranks gossip the newest quadratic model of each replicated share, and each minimises their sum.

    model    m_k = the Taylor polynomial of the loss of share k near x_i      one share per round; holders take turns
    gossip   table[k] <- the m_k with the newest stamp                        within a group; then sums of groups
    step     x_i <- argmin sum_k table[k] + penalty
    stop     when every share is in the table, and all are expanded near x_i

Each share counts once, from any holder and at any age, so there are no weights and no learning rate. An old
model errs only by its curvature. The other parts are in this folder:

=================================  ===================
the rounds of a rank               ``rounds.py``
its waits and pauses               ``hop_exchange.py``
holders, neighbours and hops       ``grid.py``
a rank's copies, and its turns     ``held_shares.py``
the model of a share               ``expansion.py``
messages, and sums of models       ``model.py``
the step                           ``minimum.py``
the stop                           ``progress.py``
=================================  ===================

This is our extension of GOCO, and not a method of the paper.

A newer model replaces an older one, so that lost and reordered messages need no repair. Gradient tracking would need
learning rates, and averaging the models on any graph takes twice the rounds. Computing a model has no deadline, as one
with a whole Hessian takes many times as long as the others.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Annotated

import msgspec
import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.core.exact_goco.grid import Grid
from goco_mpi.core.exact_goco.held_shares import HeldShares, Turn
from goco_mpi.core.exact_goco.model import Model, Point, added, message_size
from goco_mpi.core.exact_goco.progress import Progress
from goco_mpi.core.methods.base import Algorithm, State, WorkerContext
from goco_mpi.core.methods.options import MethodOptions
from goco_mpi.core.mixing import Received
from goco_mpi.core.table import POSITIVE, Number, Seconds
from goco_mpi.linear.solvers.checks import INFINITE_LOSS
from goco_mpi.linear.solvers.state import Ending

N_LABELS = 2
"""Numbers before the model in a message: its hop, and its cell."""
MAX_AGE = 16
"""Rounds after which a share gets a new model in any case. A holder that froze while it sent one has left the ranks
with different models, and so with different points. Only a newer stamp replaces them."""


class GocoExactOptions(MethodOptions, frozen=True):
    """Gossip of quadratic models, which reaches the optimum. For built-in models with up to 1,000 parameters."""

    tolerance: Annotated[Number, POSITIVE] = 1e-7
    """The run ends when the estimated remaining error is the square of this fraction of the loss."""
    message_deadline_s: Annotated[Seconds, msgspec.Meta(ge=0.0)] | None = None
    """Time that a rank waits for the messages of one hop; ``inf``: until all have arrived. Default: learned from the
    usual times."""

    late_gradients = "drop"


@dataclass
class ExactState(State):
    """The knowledge of one rank.

    Attributes
    ----------
    point : Point
        The parameters with all their digits.
    shares : HeldShares
        A checkpoint leaves them out, as they have numbers for each row.
    tables : list of dict of int to Model
        For each hop, the newest model of each cell.
    progress : Progress
    round : int
        That of the last message.
    has_news : bool
        Whether a model has arrived from another rank since this rank's last turn.
    shard_passes : float
        The work of its turns, in gradients of one shard.
    """

    point: Point
    shares: HeldShares
    tables: list[dict[int, Model]]
    progress: Progress = field(default_factory=Progress)
    round: int = -1
    has_news: bool = False
    shard_passes: float = 0.0

    @property
    def merit(self) -> tuple[bool, float]:
        """A key that is largest for the best rank. Its error is infinite while a share is missing."""
        return self.progress.ending is not None, -self.progress.error

    @property
    def end_reason(self) -> str | None:
        """The reason for which this rank ends the run; None if more rounds may improve the parameters."""
        if (ending := self.progress.ending) is None:
            return None
        return "tolerance" if ending.converged else "no_progress"

    @property
    def warning(self) -> str | None:
        """The cause for which the run has not converged, unless it only needs more rounds."""
        return self.progress.doubt(self.shares, self.round)


class GocoExact(Algorithm):
    """The functions of a round, in their order: `next_turn`, `send`, `relay` for each later hop, and `receive`."""

    options = GocoExactOptions
    coded = False
    exchange = "models"
    steps = False
    steps_along_gradient = False
    reaches_optimum = True
    sensitive = True

    def __init__(self, tolerance: float, grid: Grid) -> None:
        self.tolerance, self.grid = tolerance, grid

    def start(self, params: Array, context: WorkerContext) -> ExactState:
        """Return a state with empty tables.

        Raises
        ------
        InputError
            If the objective is no built-in model, or has too many parameters.
        """
        shares = HeldShares(context, self.grid, is_warm=bool(params.any()))
        table = params.reshape(shares.shape).copy()
        return ExactState(
            params.copy(), Point(table, np.zeros(len(table))), shares, [{} for _ in range(shares.grid.n_hops)]
        )

    def resumed(self, state: ExactState, context: WorkerContext) -> ExactState:
        """Return the state without an ending, as the tolerance may have changed."""
        state.progress.restart()
        return state

    def next_turn(self, state: ExactState, shards: Sequence[int] | None = None) -> Turn | None:
        """Return the computation of a share: the own one, unless the model of a replica has missed a round.

        It is None if no new model of this rank would change the sum. A replay names the ``shards`` of the turn.
        """
        shares, table, progress = state.shares, state.tables[0], state.progress
        wanted = [share for share in shares.held if share not in table]
        if progress.is_complete or state.has_news:  # a few shares alone would lead far away
            wanted += [share for share in progress.lagging if share not in wanted]
        known = (share for share in shares.held if share in table)
        wanted = [share for share in known if shares.round_of(table[share].stamp) + MAX_AGE <= state.round] or wanted
        if shards is None and not wanted:
            return None
        share = shares.next_of(wanted, table, state.round) if shards is None else shares.share_with(shards)
        return shares.turn(share, state.point, state.round, table, progress.has_point, progress.is_far)

    def send(self, state: ExactState, turn: Turn | None, round_: int, out: Array) -> None:
        """Send the new model to the group. Without one, send the models of the held shares again in turn."""
        shares, table, state.round = state.shares, state.tables[0], round_
        if turn is not None:
            share, state.has_news = turn.share, False
            state.shard_passes += turn.work * len(turn.shards)
            if (model := shares.finish(turn)).stamp > _stamp(table, share):
                table[share] = model
                state.progress.count_turn(share)
        else:
            known = [share for share in shares.held if share in table] or shares.held
            share = known[round_ % len(known)]
        _write(out, 0, share, table.get(share))

    def relay(self, state: ExactState, inbox: Sequence[Received], hop: int, out: Array) -> None:
        """Take in the models of the hop before, and send their sum."""
        cell = state.shares.grid.cell(state.shares.rank, hop)
        self._take_in(state, inbox, hop - 1)
        if state.tables[hop - 1] and _version(state.tables[hop - 1]) > _stamp(state.tables[hop], cell):
            state.tables[hop][cell] = _sum(state.tables[hop - 1], state.point)
        _write(out, hop, cell, state.tables[hop].get(cell))

    def receive(self, state: ExactState, inbox: Sequence[Received]) -> None:
        """Take in the models of the last hop, and go to the minimum of their sum."""
        self._take_in(state, inbox, len(state.tables) - 1)
        if _version(state.tables[-1]) <= state.progress.stamp:
            return
        shares, total = state.shares, _sum(state.tables[-1], state.point)
        if not total.is_finite:
            state.params, state.progress.ending = np.full_like(state.params, np.nan), Ending(False, INFINITE_LOSS)
            return
        with threads.single_blas(), np.errstate(all="ignore"):
            minimum = shares.minimum(total)
            state.point, state.params = minimum.point, minimum.point.params()
            held = {share: state.tables[0][share].at(state.point) for share in shares.held if share in state.tables[0]}
            state.progress.judge(shares, total, minimum, held, self.tolerance)
        shares.sufficed.update((share, state.round) for share in held if share not in state.progress.lagging)

    def _take_in(self, state: ExactState, inbox: Sequence[Received], hop: int) -> None:
        table = state.tables[hop]
        for message in (one.value for one in inbox):
            if message is not None and message[0] == hop and _is_news(table, message):
                table[int(message[1])] = Model.read(message[N_LABELS:], *state.shares.shape)
                state.has_news = True

    def has_news(self, state: ExactState, inbox: Sequence[Received]) -> bool:
        """Return whether one of these messages would change a table."""
        return any(one.value is not None and _is_news(state.tables[int(one.value[0])], one.value) for one in inbox)

    def hops(self, context: WorkerContext) -> list[list[int]]:
        """Return the places of the neighbours in each level of the grid."""
        hops = [self.grid.hop_between(context.worker, other) for other in context.neighbors]
        return [[place for place, own in enumerate(hops) if own == hop] for hop in range(self.grid.n_hops)]

    def message_size(self, n_params: int) -> int:
        """Return the numbers in a message for a model with one output. With several classes there are fewer."""
        return N_LABELS + message_size(n_params, 1)

    def message_size_in(self, context: WorkerContext) -> int:
        """Return the numbers in a message."""
        return N_LABELS + message_size(*HeldShares(context, self.grid).shape)


def _stamp(table: dict[int, Model], cell: int) -> float:
    return table[cell].stamp if cell in table else 0.0


def _version(table: dict[int, Model]) -> float:
    """Return the stamp of the sum of a table."""
    return sum(model.stamp for model in table.values())


def _is_news(table: dict[int, Model], message: Array) -> bool:
    return bool(message[N_LABELS] > _stamp(table, int(message[1])))


def _sum(table: dict[int, Model], point: Point) -> Model:
    with threads.single_blas(), np.errstate(all="ignore"):
        return added([table[cell] for cell in sorted(table)], point)


def _write(out: Array, hop: int, cell: int, model: Model | None) -> None:
    """Write a message. Without a model it has the stamp 0, which changes no table."""
    out[:N_LABELS] = hop, cell
    if model is None:
        out[N_LABELS:] = 0.0
    else:
        model.write(out[N_LABELS:])
