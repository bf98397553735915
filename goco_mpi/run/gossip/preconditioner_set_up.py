"""Compute the shared preconditioner of gossip at the start of the rounds, in sums that wait for no slow rank."""

import time
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import Any, cast, override

import numpy as np

from goco_mpi.config.layout import Layout
from goco_mpi.core.methods.preconditioned import Preconditioned, SetUp
from goco_mpi.core.rounds import RankRounds
from goco_mpi.core.shard_holders import shard_holders
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.errors import InputError
from goco_mpi.exact_sums.driver import ANSWER_EVERY_S, SumDriver
from goco_mpi.linear.problem import Problem
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.pieces.sums import Computation, Sum, Sums, agreed
from goco_mpi.protocol.actions import ComputePiece
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.run.gossip.driver import Transport
from goco_mpi.run.gossip.gossip_transport import GossipTransport

SUMS_PER_LOOK = 12
"""Sums after which the ranks agree on whether they were asked to stop. Most set-ups have fewer."""


class PreconditionerSetUp(Observer, Transport):
    """Takes the sums when the clock of the run has started, so that its times include them.

    A rank begins to gossip as soon as it has the result. This object then takes the place of the gossip's transport,
    and also answers the ranks that do not have it yet. The bytes of the run include the sums once: a resumed run takes
    them again, and keeps the count of its checkpoint.

    Parameters
    ----------
    session : Session
    comm : MPI.Intracomm
        That of the gossip.
    layout : Layout
    late : collection of int
        The ranks that were late in the loading.
    gossip : Transport
    requests : StopRequests or None
        A request ends the sums, and the run before its next round.

    Attributes
    ----------
    method : Preconditioned
    """

    def __init__(
        self,
        session: Session,
        comm: MPI.Intracomm,
        layout: Layout,
        late: Collection[int],
        gossip: Transport,
        requests: StopRequests | None,
    ) -> None:
        self.method = Preconditioned(layout.method)
        self._session, self._layout, self._gossip, self._requests = session, layout, gossip, requests
        self._holders = shard_holders(layout.placement).on_hosts(session.hosts)
        self._driver = SumDriver(session, self._holders, comm=comm)
        self._driver.rules.sums.expect_late(late)
        self._all_have_result: Callable[[], bool] | None = None
        self._schedule = StepSchedule(1.0)
        self._error: InputError | None = None
        self._counting: RankRounds | None = None
        self._has_begun = False

    def step_size(self, round_: int) -> float:
        """Return the learning rate of a round."""
        return self._schedule(round_)

    def start(self, rank: Rounds) -> None:
        """Compute the preconditioner and the learning rates."""
        began_s = time.perf_counter()
        layout, holders, problem = self._layout, self._holders, replace(rank.context).terms
        assert isinstance(problem, Problem)  # a copy, whose memory is freed again; custom objectives are refused before
        assert isinstance(rank, RankRounds)  # only gossip has a preconditioner
        start = np.zeros_like(rank.params) if self._has_begun else rank.params.copy()  # the same on all ranks
        computation = Computation(
            "preconditioner", lambda: self._unless_stopped(layout.preconditioning(problem, start))
        )
        stragglers = layout.stragglers.for_one_copy(float(layout.placement.replication.mean()))

        def compute(action: ComputePiece) -> None:
            gradient_s = stragglers.duration_s(self._session.rank, computation.n_sums)
            duration_s = gradient_s * computation.next_sum.work * holders.n_ranks / holders.n_pieces
            factor = stragglers.real_slowness(self._session.rank)
            self._driver.compute(action, lambda piece: computation.term(holders.shards[piece]), duration_s, factor)

        try:
            found = self._driver.run(computation, compute)
        except InputError as error:  # all ranks have the same one
            self._error = error
            rank.cancel(None)
        else:
            self._begin(rank, found)
        finally:
            self._driver.stop_answering()
        rank.set_up_s = time.perf_counter() - began_s
        self._all_have_result = self._driver.transport.barrier()
        self._counting = None if rank.set_up_bytes else rank
        self._count()

    def _unless_stopped[T](self, sums: Sums[T]) -> Sums[T | str]:
        """Return the result of some sums, or the reason of a request to stop."""
        answer, n_sums = None, 0
        while True:
            try:
                request = sums.send(answer)
            except StopIteration as end:
                return cast("T", end.value)
            if isinstance(request, Sum) and (n_sums := n_sums + 1) % SUMS_PER_LOOK == 0:
                own = None if self._requests is None else self._requests.pending(time.perf_counter())
                if (reason := (yield from agreed(own, is_own=True))) is not None:
                    return reason
            answer = yield request

    def _begin(self, rank: RankRounds, found: SetUp | str) -> None:
        if isinstance(found, str):
            rank.cancel(found)
            return
        self.method.matrix, self._schedule = found.matrix, found.schedule
        found.correct_gradients(rank.context)
        if not self._has_begun and not (rank.round and self.method.matrix.keeps_start):
            rank.restart()
        self._has_begun = True

    def state_dict(self) -> dict[str, Any]:
        """Return whether the parameters are those of rounds with this preconditioner."""
        return {"has_begun": self._has_begun}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        self._has_begun = state.get("has_begun", False)

    def _count(self) -> None:
        if self._counting is not None:
            self._counting.set_up_bytes = self._driver.rules.counts.bytes_sent

    def _answer(self) -> bool:
        """Answer late ranks; return whether there may still be one."""
        if self._all_have_result is not None:
            self._driver.transport.progress()
            self._count()
            if self._all_have_result():
                self._all_have_result = None
        return self._all_have_result is not None

    @override
    def progress(self, until: float) -> bool:
        return self._gossip.progress(min(until, time.perf_counter() + ANSWER_EVERY_S) if self._answer() else until)

    @override
    def take_in_all(self) -> None:
        self._answer()
        self._gossip.take_in_all()

    def close(self, round_: int, step: int, diverged: bool, members: Members) -> None:
        """Close both transports, when all ranks have the result. Collective.

        Raises
        ------
        InputError
            If the data have no preconditioner; on every rank.
        """
        assert isinstance(self._gossip, GossipTransport)  # only gossip has a preconditioner
        self._gossip.close(round_, step, diverged, members, lambda: not self._answer() or bool(members.missing.absent))
        self._driver.close()
        if self._error is not None:
            raise self._session.agreed(self._error)
