"""Gossip on the simulated network, and its invariants. A vector names its sender and its round."""

import math
from collections import deque
from functools import partial

import numpy as np
from network import LONG_S, Network, Transport

from goco_mpi.core.exchange.channels import ReceiveChannel, SendChannel
from goco_mpi.core.exchange.failure_detector import FailureDetector
from goco_mpi.core.exchange.gossip_exchange import GossipExchange, GossipOptions, Neighbor
from goco_mpi.core.exchange.messages import HEADER_SIZE, N_TIMING_FIELDS, SenderStatus
from goco_mpi.core.exchange.wait_policy import message_deadline
from goco_mpi.core.gradient_work import GradientWork
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.methods import Method, State, WorkerContext
from goco_mpi.core.mixing import Mixing
from goco_mpi.core.rounds import RankRounds, Worker
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.deadline import Deadline
from goco_mpi.protocol.observer import Observer

BLOCK_S, N_BLOCKS = 0.05, 2
OWN_WEIGHT, LONG_PAUSE_S, MUTED_ROUNDS = 1 / 3, 2.5, 13
"""After a long pause a rank only listens, until its old parameters have a weight below 1e-6: that is 3**-13."""
MAX_AGE = 2
"""A rank counts for a neighbour that mixes a vector with a gradient, and of at most this age."""
LENGTH = 4
"""Of a vector: the sender, its round, the number of its vectors so far, and that of the failures that it knows."""


class Channels(Transport):
    """The transport of gossip; see `goco_mpi.run.gossip.gossip_transport`.

    A send to a suspect is synchronous. Others are complete at once, as MPI buffers short messages.
    """

    def __init__(self, network, neighbors):
        super().__init__(network)
        self._places = {rank: place for place, rank in enumerate(neighbors)}
        self._started, self._unmatched = deque(), [deque() for _ in neighbors]
        self.neighbors = [self._open(rank) for rank in neighbors]
        self.exchange = None

    def _open(self, rank):
        buffers = np.zeros((2, HEADER_SIZE + LENGTH))

        def send(message):
            self._started.append((rank, message.data))
            return message

        return Neighbor(rank, SendChannel(send), ReceiveChannel(buffers, buffers.__getitem__), FailureDetector())

    def describe(self, message):
        return f"{message[HEADER_SIZE:]} {SenderStatus.from_numbers(message[N_TIMING_FIELDS:HEADER_SIZE].tolist())}"

    def is_idle(self):
        return not self.exchange.unfinished_neighbors

    def transfer(self):
        failed, taken, parcels = self.look()
        if failed:
            self.exchange.ranks_failed(failed)
        for parcel in parcels:
            self._unmatched[self._places[parcel.sender]].append(parcel)
        for rank in taken:
            self._complete_send(rank)
        has_news = bool(failed or taken)
        for place, (neighbor, waiting) in enumerate(zip(self.neighbors, self._unmatched, strict=True)):
            if waiting and neighbor.receive.request is not None and not neighbor.postponed:
                neighbor.receive.request[:] = self.take(waiting.popleft())
                self.exchange.message_arrived(place)
                has_news = True
        while self._started:
            rank, data = self._started.popleft()
            is_synchronous = self.neighbors[self._places[rank]].detector.suspect
            yield from self.send(rank, data.copy(), data.nbytes, is_synchronous)
            if not is_synchronous:
                self._complete_send(rank)
                has_news = True
        return has_news

    def _complete_send(self, rank):
        if not self.neighbors[self._places[rank]].send.closed:
            self.exchange.message_sent(self._places[rank])


class NoWork(LocalObjective):
    n_params = n_shards = 1
    weights = np.ones(1)

    def gradient_blocks(self, params, out, shard=None):
        return iter([None] * N_BLOCKS)

    def loss(self, params):
        raise AssertionError("no observer asks for the loss")

    def reweighted(self, weights):
        raise AssertionError("the weights do not change")


class Rank(Method, Observer):
    """A method that checks each vector that it mixes, and an observer that removes failed ranks and may stop."""

    def __init__(self, run, number):
        self.run, self.number, self.sent, self.mixed, self.ended_s = run, number, [], {}, math.inf
        n_ranks, clock = run.network.schedule.n_ranks, run.network.clock
        self.has_gradient, self.absent = [], []  # for each vector that it has sent, and each time that it has mixed
        self.neighbors = sorted({(number - 1) % n_ranks, (number + 1) % n_ranks} - {number})
        self.transport = Channels(run.network, self.neighbors)
        options = GossipOptions(
            message_deadline(math.inf if run.is_synchronous else None),
            stop_within=n_ranks // 2 if run.is_synchronous else None,
            restarts=run.restarts,
        )
        self.exchange = GossipExchange(number, self.transport.neighbors, LENGTH, options, clock)
        self.transport.exchange = self.exchange
        context = WorkerContext(number, n_ranks, tuple(self.neighbors), NoWork(), np.ones((n_ranks, 1), bool), 1)
        self.gradients = GradientWork(number, context.local, StragglerModel(Injection(), n_ranks), run.late_gradients)
        deadline = Deadline(math.inf if run.is_synchronous else None, 2.0)
        mixing = Mixing(np.full(len(self.neighbors), (1.0 - OWN_WEIGHT) / len(self.neighbors)), 20)
        worker = Worker(self, context, mixing, self.gradients, float, deadline)
        self.rounds = RankRounds(worker, State(np.zeros(1)), self.exchange, run.n_rounds, [self], clock)

    @property
    def computes(self):
        return self.ended_s == math.inf and self.rounds.stop_reason is None

    def start(self, *arguments):
        """Do nothing, as a method and as an observer."""

    def before_send(self, rank):
        self.exchange.newly_failed()

    def after_round(self, rank):
        if rank.round >= self.run.stops_run.get(self.number, math.inf):
            rank.stop("a request")

    def send(self, state, gradient, step_size, round_, out):
        assert not self.sent or round_ >= self.sent[-1][1], f"rank {self.number} goes back to round {round_}"
        out[:] = self.number, round_, len(self.sent), self.exchange.n_failed
        self.sent.append(out.tolist())
        self.has_gradient.append(gradient is not None)

    def receive(self, state, own, inbox, mixing, step_size):
        assert own.tolist() == self.sent[-1], "the own vector was overwritten"
        absent = {neighbor for neighbor in self.neighbors if self.run.ranks[neighbor].computes}
        self.absent.append((self.run.network.now, absent))
        for neighbor, received in zip(self.neighbors, inbox, strict=True):
            vector, age = received.value, received.age
            if vector is None:
                assert not self.run.is_synchronous or self.run.network.failed, "a synchronous rank misses a vector"
                continue
            _, round_, count, n_failed = vector.tolist()
            assert vector.tolist() == self.run.ranks[neighbor].sent[int(count)], "this vector was never sent"
            assert count >= self.mixed.get(neighbor, 0), "a vector is mixed after a newer one"
            assert age == own[1] - round_, "the age of a vector is wrong"
            assert age == 0 or not self.run.is_synchronous or self.run.network.failed, "it is of another round"
            assert n_failed == own[3] or not self.run.restarts, "a vector is from before a restart"
            self.mixed[neighbor] = count
            if age <= MAX_AGE and self.run.ranks[neighbor].has_gradient[int(count)]:
                absent.discard(neighbor)

    def program(self):
        transport, exchange, network = self.transport, self.exchange, self.run.network
        for action in self.rounds.run():
            if isinstance(action, Wait):
                yield from transport.progress(action.until)
                continue
            action.done = not self.gradients.compute_block()
            if not action.done:
                yield network.now + network.work(self.number, transport.duration_s(BLOCK_S))
                while (yield from transport.transfer()):
                    pass
                action.late = network.now >= action.until
        self.ended_s = network.now
        while exchange.must_flush:
            yield from transport.progress(math.inf)
        exchange.send_last(self.rounds.round, self.rounds.counts.rounds, False)


class GossipRun:
    """Rounds of gossip on a ring.

    Parameters
    ----------
    late_gradients : {'drop', 'reuse', 'wait'}
        With ``wait`` there are no deadlines, and all ranks stop in the same round.
    restarts : bool
        Whether ranks only mix vectors of those that know of as many failures.
    stops_run : dict of int to int
        The ranks that ask all to stop, with the round.
    """

    RETURN_STEPS = 3

    def __init__(self, schedule, n_rounds, late_gradients="drop", restarts=False, stops_run=None):
        self.network, self.n_rounds, self.late_gradients = Network(schedule), n_rounds, late_gradients
        self.is_synchronous, self.restarts, self.stops_run = late_gradients == "wait", restarts, stops_run or {}
        self.ranks, self.error = list(map(partial(Rank, self), range(schedule.n_ranks))), None
        self.n_steps = n_rounds

    def run(self):
        self.network.run([rank.program() for rank in self.ranks])
        return self

    def check(self):
        """Check the invariants that the ranks have not checked in their rounds, and return this run."""
        network, living = self.network, [self.ranks[number] for number in self.network.living]
        with network.explained():
            last_rounds = {rank.rounds.round for rank in living}
            if not (self.stops_run or (self.restarts and network.failed)):
                assert min(last_rounds) >= self.n_rounds, f"the ranks end in rounds {last_rounds}"
            elif not network.failed:
                assert len(last_rounds) == 1 or not self.is_synchronous, f"the ranks stop in rounds {last_rounds}"
            if len(network.stopped) == 1 and not self.is_synchronous:
                ((stop, at_s),) = network.stopped
                waiting = [rank.number for rank in living if rank.ended_s >= at_s + LONG_S]
                assert set(waiting) <= {stop.rank}, f"ranks {waiting} wait for the frozen rank"
            is_muted = any(LONG_PAUSE_S <= stop.seconds < math.inf for stop, _ in network.stopped)
            for rank in living:
                network.check_return(rank.absent, self.RETURN_STEPS + MUTED_ROUNDS * is_muted)
        return self
