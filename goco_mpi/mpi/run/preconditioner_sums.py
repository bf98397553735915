"""Compute the shared preconditioner of gossip at the start of the rounds, in sums that wait for no slow rank."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from operator import call

from mpi4py import MPI

from goco_mpi.config.layout import Layout
from goco_mpi.config.preconditioning import precondition
from goco_mpi.core.methods import State
from goco_mpi.core.preconditioning.preconditioned import Preconditioned
from goco_mpi.core.preconditioning.shard_holders import shard_holders
from goco_mpi.core.solvers.shard_terms import RowTerms, Term, terms_of
from goco_mpi.core.standby.terms import read_only
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.core.survivors import ranks_text
from goco_mpi.core.vectors import Array
from goco_mpi.errors import InputError, RunError
from goco_mpi.mpi.broadcast_transport import BroadcastTransport, FaultTolerantBroadcast
from goco_mpi.mpi.polling import shutdown_timeout
from goco_mpi.mpi.run.driver import Transport
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.standby.answering import ANSWER_EVERY_S, answering_thread
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.observer import Observer
from goco_mpi.protocol.rounds import RankRounds
from goco_mpi.protocol.standby.patience import latency_s
from goco_mpi.protocol.standby.standby_sum import StandbySum


class PreconditionerSums(Observer):
    """Takes the sums when the clock of the run has started, so that its times include them. Collective.

    A rank begins to gossip as soon as it has them. This object then takes the place of the gossip's transport, and also
    answers the ranks that still need a sum.

    Parameters
    ----------
    session : Session
    layout : Layout
    state : State
        The state of a new run, which is moved to its first parameters.
    gossip : Transport

    Attributes
    ----------
    method : Preconditioned
    """

    def __init__(self, session: Session, layout: Layout, state: State, gossip: Transport) -> None:
        self.method = Preconditioned(layout.method)
        self._session, self._layout, self._state = session, layout, state
        self._holders = holders = shard_holders(layout.placement)
        self._stragglers = layout.stragglers.for_one_copy(float(layout.placement.replication.mean()))
        self._sums = StandbySum(session.rank, holders, time.perf_counter, latency_s(session.share_cores))
        connect = FaultTolerantBroadcast if session.fault_tolerant else BroadcastTransport
        self._transport, self._gossip = connect(session.comm, self._sums, session.poll_s), gossip
        self._run: Callable[..., Term] = call
        self._all_have_sums: Callable[[], bool] | None = None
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
            with ExitStack() as threads:
                if MPI.Query_thread() >= MPI.THREAD_SERIALIZED:
                    self._run = threads.enter_context(answering_thread(self._sums, self._transport)).run
                self.method.matrix, self._schedule = precondition(self._layout, terms, self._add_up)
        except InputError as error:  # all ranks find it in the same sum
            self._error = error
            rank.cancel(None)
        else:
            vars(self._state).update(vars(self.method.start(self._state.params, context)))
        self._all_have_sums = self._transport._barrier()

    def _add_up(self, term: Callable[[int], Term], work: float) -> Array:
        gradient_s = self._stragglers.duration_s(self._session.rank, self._sums.round)
        actions = self._sums.total()
        while not self._sums.ended:
            try:
                action = next(actions)
            except StopIteration as end:
                self._transport.progress()
                return read_only(end.value)
            if isinstance(action, ComputePiece):
                self._compute(action, term, gradient_s * work * self._holders.n_ranks / self._holders.n_pieces)
            else:
                self._transport.progress(action.until)
        raise RunError(
            f"The preconditioner needs the data of failed {ranks_text(sorted(self._sums.failed))}. Run again."
        )

    def _compute(self, action: ComputePiece, term: Callable[[int], Term], duration_s: float) -> None:
        """Compute a piece, which lasts as long as the artificial slowness demands, unless another rank finishes it."""
        end_s = time.perf_counter() + duration_s
        self._transport.progress()
        if action.is_needed:
            value = self._run(term, self._holders.shards[action.piece])
            while action.is_needed and time.perf_counter() < end_s:
                self._transport.progress(end_s)
            action.value = value

    def _answer(self) -> bool:
        """Answer late ranks; return whether there may still be one."""
        if self._all_have_sums is not None:
            self._transport.progress()
            if self._all_have_sums():
                self._all_have_sums = None
        return self._all_have_sums is not None

    def progress(self, until: float) -> bool:
        """See `Transport`."""
        return self._gossip.progress(min(until, time.perf_counter() + ANSWER_EVERY_S) if self._answer() else until)

    def take_in_all(self) -> None:
        """See `Transport`."""
        self._answer()
        self._gossip.take_in_all()

    def close(self, round_: int, step: int, diverged: bool, time_limit_s: float) -> None:
        """Close both transports, when all ranks have the sums. Collective.

        Raises
        ------
        InputError
            If the data have no preconditioner; on every rank.
        RunError
            If another rank does not end within the time limit.
        """
        end_s = time.perf_counter() + time_limit_s
        while self._answer():
            if time.perf_counter() > end_s:
                raise shutdown_timeout("Not all ranks began their rounds", time_limit_s, "stop.shutdown_s")
            self._gossip.take_in_all()
            time.sleep(ANSWER_EVERY_S)
        self._gossip.close(round_, step, diverged, time_limit_s)
        self._transport.close(time_limit_s=time_limit_s)
        if self._error is not None:
            raise self._session.agreed(self._error)
