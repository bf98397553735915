"""Compute the shared preconditioner of gossip at the start of the rounds, in sums that wait for no slow rank."""

from __future__ import annotations

import time
from collections.abc import Callable

from goco_mpi.config.layout import Layout
from goco_mpi.config.preconditioning import precondition
from goco_mpi.core.methods import State
from goco_mpi.core.preconditioning.preconditioned import Preconditioned
from goco_mpi.core.preconditioning.shard_holders import shard_holders
from goco_mpi.core.solvers.shard_terms import RowTerms, Term, terms_of
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.core.vectors import Array
from goco_mpi.errors import InputError
from goco_mpi.mpi.run.driver import Transport
from goco_mpi.mpi.run.timed_gradients import sleep_until
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.standby.job_sums import TIME_LIMIT_S
from goco_mpi.mpi.standby.piece_sums import PieceSums
from goco_mpi.protocol.observer import Observer
from goco_mpi.protocol.rounds import RankRounds


class PreconditionerSums(Observer):
    """Takes the sums when the clock of the run has started, so that its times include them. Collective.

    A rank begins to gossip as soon as it has them. A thread answers late ranks until `close`.

    Parameters
    ----------
    session : Session
    layout : Layout
    state : State
        The state of a new run, which is moved to its first parameters.

    Attributes
    ----------
    method : Preconditioned
    """

    def __init__(self, session: Session, layout: Layout, state: State) -> None:
        self.method = Preconditioned(layout.method)
        self._session, self._layout, self._state = session, layout, state
        self._holders = holders = shard_holders(layout.placement)
        self._stragglers = layout.stragglers.for_one_copy(float(layout.placement.replication.mean()))
        self._sums = PieceSums(session, self._piece, range(holders.n_pieces), TIME_LIMIT_S, holders)
        self._n_sums = 0
        self._schedule = StepSchedule(1.0)
        self._error: InputError | None = None

    def step_size(self, round_: int) -> float:
        """Return the learning rate of a round."""
        return self._schedule(round_)

    def start(self, rank: RankRounds) -> None:
        """Compute the preconditioner and the learning rates."""
        context = rank.worker.context
        terms = terms_of(context.local, context.shards, context.n_shards, context.seed)  # their memory is freed again
        assert isinstance(terms, RowTerms)  # other objectives are refused before
        try:
            self.method.matrix, self._schedule = precondition(self._layout, terms, self._add_up)
        except InputError as error:  # all ranks find it in the same sum
            self._error = error
            rank.cancel(None)
        else:
            vars(self._state).update(vars(self.method.start(self._state.params, context)))

    def _add_up(self, term: Callable[[int], Term], work: float) -> Array:
        gradient_s = self._stragglers.duration_s(self._session.rank, self._n_sums)
        self._n_sums += 1
        return self._sums(term, gradient_s * work * self._holders.n_ranks / self._holders.n_pieces, copy=False)

    def _piece(self, piece: int, term: Callable[[int], Term], duration_s: float) -> Term:
        """Compute a piece, which lasts as long as the artificial slowness demands unless another rank finishes it."""
        end_s = time.perf_counter() + duration_s
        value = term(self._holders.shards[piece])
        for _ in sleep_until(end_s):
            if not self._sums.needs(piece):
                break
        return value

    def close(self, time_limit_s: float) -> None:
        """Answer the other ranks until all have ended. Collective.

        Raises
        ------
        InputError
            If the data have no preconditioner; on every rank.
        """
        self._sums.close(time_limit_s)
        if self._error is not None:
            raise self._session.agreed(self._error)


class TransportWithSums:
    """The transport of the gossip, which also closes the sums."""

    def __init__(self, gossip: Transport, sums: PreconditionerSums) -> None:
        self._gossip, self._sums = gossip, sums
        self.progress, self.take_in_all = gossip.progress, gossip.take_in_all

    def close(self, round_: int, step: int, diverged: bool, time_limit_s: float) -> None:
        """Close the gossip first, as a neighbour may still need the sums to begin it. Collective."""
        self._gossip.close(round_, step, diverged, time_limit_s)
        self._sums.close(time_limit_s)
