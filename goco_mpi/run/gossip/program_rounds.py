"""Go through the rounds of GOCO beside a program that computes each gradient, and takes each step, itself.

The rounds are those of `goco_mpi.core.rounds`. When they ask for a gradient, the program goes on. A thread moves the
messages meanwhile. The program reports back before and after its step.
"""

import contextlib
import math
import sys
import time
from collections.abc import Iterator
from functools import partial
from typing import Self, override

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions
from goco_mpi.core.exchange.wait_policy import message_deadline
from goco_mpi.core.gradient_work import GradientWork
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods import Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.core.schedule import Schedule
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.core.timetable import Timetable
from goco_mpi.mpi.membership.presence import attend
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.actions import Action, Compute, Wait
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.run.gossip.crossing_transport import CrossingTransport
from goco_mpi.run.gossip.driver import progress_thread
from goco_mpi.run.gossip.gossip_connection import graph_communicator
from goco_mpi.run.gossip.gossip_transport import FaultTolerantTransport, GossipTransport

MAX_AGE = 2
"""Rounds after which a message no longer counts. Older parameters would hold a network back."""


class ProgramRounds(Observer):
    """One rank's rounds and their transport. Collective.

    Parameters
    ----------
    session : Session
    method : Method
        It writes the program's parameters into a message, and mixes others into them.
    schedule : Schedule
    notes : LatestValues
        A table that every message carries. Use it only between `pause` and `after_step`.

    Attributes
    ----------
    n_catch_ups : int
        Times that this rank was behind its neighbours, and has skipped to their round.
    n_late, waited_s : list
        For each rank, how often this one has waited for its message in vain, and for how long.
    """

    def __init__(self, session: Session, method: Method[State], schedule: Schedule, notes: LatestValues) -> None:
        self._session, self._method, self._schedule, self._notes = session, method, schedule, notes
        self._peers = sorted({j for links in schedule.rounds for i, j in links if i == session.rank})
        self._distant = [peer for peer in self._peers if session.hosts[peer] != session.host]
        self._stack = contextlib.ExitStack()
        self._graph = self._stack.enter_context(graph_communicator(session, self._peers))
        self.n_catch_ups, self.n_late, self.waited_s = 0, [0] * session.size, [0.0] * session.size
        self._trusted: list[int] = []
        self._first_round = self._bytes_before = 0
        self._begin()

    def _begin(self) -> None:
        session, method, n_values = self._session, self._method, self._notes.entries.size
        rank, size = session.rank, method.message_size(0)
        peers = [peer for peer in self._peers if peer not in session.members.missing.ranks]
        connect = FaultTolerantTransport if session.fault_tolerant else partial(CrossingTransport, self._distant)
        self._transport: GossipTransport = connect(
            self._graph, peers, n_values + size, n_values, session.poll_s, acknowledged=True
        )
        self._timetable = timetable = Timetable(self._schedule, rank, peers, MAX_AGE)
        options = GossipOptions(message_deadline(None), self._notes, timetable=timetable)
        self._exchange = GossipExchange(rank, self._transport.neighbors, size, options, time.perf_counter)
        self._transport.attach(self._exchange)

        local = _ProgramGradients()
        context = WorkerContext(rank, session.size, tuple(peers), local, np.empty((session.size, 0), bool), 0)
        worker = Worker(
            method=method,
            context=context,
            mixing=Mixing(timetable.weights.mean(axis=0), MAX_AGE, timetable),
            gradients=GradientWork(rank, local, StragglerModel(Injection(), session.size), "drop"),
            step_size=float,
            deadline=Deadline(math.inf, 1.0),
        )
        state = method.start(np.empty(0), context)
        self._rounds = _ListeningRounds(worker, state, self._exchange, sys.maxsize, [self], time.perf_counter)
        self._actions = self._rounds.run()
        self._gradient = self._until_gradient()
        self._thread = progress_thread(self._transport, size).__enter__()
        self._thread.resume()

    @property
    def step(self) -> int:
        """The round of the next step."""
        return self._first_round + self._rounds.round

    @property
    def is_over(self) -> bool:
        """Whether some rank has ended the rounds."""
        return self._gradient is None

    @property
    def is_coming_back(self) -> bool:
        """Whether this rank has skipped so much of the run that its parameters must not count in a result yet."""
        return self._rounds.attendance.is_behind(self._rounds.round)

    @property
    def members(self) -> list[int]:
        """All ranks but the neighbours that this one does not wait for."""
        return sorted(set(range(self._session.size)).difference(self._exchange.suspects()))

    @property
    def bytes_sent(self) -> int:
        """Number of bytes that this rank has sent."""
        return self._bytes_before + self._exchange.counts().bytes_sent

    def before_step(self) -> None:
        """Report a finished gradient. A rank that is behind first mixes the newest parameters of its neighbours."""
        self.pause()
        self._go_on(is_done=False)
        self._thread.resume()

    def pause(self) -> None:
        """Keep the thread away from the messages and the notes."""
        self._thread.pause()
        self._transport.take_in_all()

    def after_step(self) -> Array:
        """Send the parameters, wait up to the deadline, and mix; return a copy of the notes. Call `pause` before."""
        self._go_on(is_done=True)
        entries = self._notes.entries.copy()
        self._thread.resume()
        return entries

    def _go_on(self, is_done: bool) -> None:
        if self._gradient is not None:
            self._gradient.done = is_done
            self._gradient = self._until_gradient()

    def _until_gradient(self) -> Compute | None:
        for action in self._actions:
            attend()
            if isinstance(action, Compute):
                return action
            if isinstance(action, Wait):
                self._transport.progress(action.until)
        return None

    @override
    def before_send(self, rank: Rounds) -> None:
        neighbors = self._exchange.neighbors
        self._trusted = [one for one in self._timetable.sources(rank.round) if not neighbors[one].detector.suspect]

    @override
    def after_round(self, rank: Rounds) -> None:
        last, neighbors = rank.last, self._exchange.neighbors
        self.n_catch_ups += last.only_listened
        for neighbor in () if last.only_listened else map(neighbors.__getitem__, self._trusted):
            if neighbor.receive.delivered_round < last.round:
                self.n_late[neighbor.rank] += 1
                self.waited_s[neighbor.rank] += last.waited_s - last.sent_s

    def end(self) -> None:
        """End the rounds of all ranks, and wait for them. Collective. `begin_again` or `close` must follow."""
        self.pause()  # a send that has completed leaves its buffer to the last message
        self._thread.__exit__(None, None, None)
        self._rounds.stop("finished")
        self._go_on(is_done=False)
        self._transport.close(self._rounds.round, self._rounds.counts.rounds, False, self._session.members)

    def agree_on_round(self, round_: int) -> None:
        """Take the last round of all ranks as this rank's, after `end`."""
        self._first_round = round_ - self._rounds.round

    def begin_again(self) -> None:
        """Begin further rounds, without the ranks that are missing. It waits for no rank."""
        self._first_round, self._bytes_before = self.step, self.bytes_sent
        self._transport.release()
        self._begin()

    def close(self) -> None:
        """Give up the communicator."""
        self._stack.close()


class _ListeningRounds(RankRounds):
    """A late rank only listens when it catches up, as its gradient is finished and its step follows at once."""

    @override
    def _catch_up(self) -> Iterator[Action]:
        self._jump_to_newest_round()
        yield from self._step_and_mix(None, wait=False, sends=False)


class _ProgramGradients(LocalObjective):
    """The rounds see no numbers of the gradient, and no shards: the program has both."""

    n_params = n_shards = 0
    weights = np.empty(0)

    @override
    def reweighted(self, weights: Array) -> Self:
        return self

    @override
    def gradient_blocks(self, params: Array, out: Array, shard: int | None = None) -> Iterator[None]:
        return iter(())

    @override
    def loss(self, params: Array) -> float:
        return math.nan
