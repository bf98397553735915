"""Ranks in simulated time, which are slow, freeze or fail as a schedule says.

The program of a rank is a generator that drives the real rules of a protocol, as its driver on MPI does. It moves
messages with a `Transport`, and yields whenever time passes. As on MPI:

- The messages from one rank to another arrive in order. A synchronous send is complete when the receiver has taken it.
- A rank only sends, receives and learns of failures while it looks for messages.
- Each rank learns of a failure at its own time. The last messages of a failed rank may be lost.
- An error on one rank ends the job.
"""

import contextlib
import heapq
import itertools
import math
import random
from bisect import bisect_left, bisect_right
from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import NamedTuple

from goco_mpi.protocol.array_messages import decode, encode, n_bytes

FOR_EVER = math.inf
LONG_S = 100.0
"""A freeze of this length outlasts all that the other ranks can do without the frozen one."""
SLOW = 1.15
"""Work is slow if it takes more than this factor of the shortest work of its kind."""
MAX_EVENTS_PER_RANK = 400_000
N_PRINTED = 300
"""Number of the last events that a failed check prints."""


class Stop(NamedTuple):
    """A rank does nothing for some seconds, after so many sends or else from a time on. ``FOR_EVER``: it fails."""

    rank: int
    seconds: float
    after_sends: int | None = None
    at_s: float | None = None


@dataclass(frozen=True)
class Schedule:
    """All that happens to the ranks of a run. Equal schedules give equal runs.

    Attributes
    ----------
    slowness : dict of int to float
        Factor of the time for which a rank computes.
    late_work : float
        Chance that one piece of work takes up to ten times as long.
    late_messages, late_s : float, tuple of float
        Chance that a message is late, and the times that it may then take.
    withheld : float
        Chance that a message on its way stays with a sender that stops, as a long one does on MPI.
    notice_s : tuple of float
        The times after which a rank may learn of a failure.
    latency_s, is_uneven : float, bool
        A message takes up to twice this time: at random, or else by its receiver.
    delay : callable (sender, receiver, message) -> seconds, optional
        Scripted further time of a message.
    """

    n_ranks: int
    stops: tuple[Stop, ...] = ()
    slowness: dict[int, float] = field(default_factory=dict)
    seed: int = 0
    late_work: float = 0.0
    late_messages: float = 0.0
    late_s: tuple[float, ...] = (0.05, 0.5)
    withheld: float = 0.0
    notice_s: tuple[float, ...] = (1e-3, 0.02, 0.2)
    latency_s: float = 1e-4
    is_uneven: bool = True
    bytes_per_s: float = math.inf
    delay: Callable | None = None


@dataclass(eq=False, slots=True)
class Parcel:
    """A message on its way."""

    sender: int
    receiver: int
    message: object
    is_synchronous: bool
    arrives_s: float


class Network:
    """Runs one program on each rank.

    Attributes
    ----------
    now : float
    transports : list of Transport
        One for each rank; each adds itself.
    stopped : list of (Stop, float)
        The stops that have happened, with their times.
    failed : set of int
    """

    def __init__(self, schedule):
        self.schedule, self.now, self.random = schedule, 0.0, random.Random(schedule.seed)
        self.transports, self.stopped, self.failed = [], [], set()
        self.running = None
        self._events, self._order, self._log = [], itertools.count(), deque(maxlen=N_PRINTED)
        self._last_parcel, self._work, self._disturbances = {}, defaultdict(list), []

    def clock(self):
        return self.now

    @property
    def living(self):
        return [rank for rank in range(self.schedule.n_ranks) if rank not in self.failed]

    def run(self, programs, limit_s=100 * LONG_S):
        """Run until the programs of all living ranks have ended, and their messages have been taken."""
        programs = [one.until_closed(program) for one, program in zip(self.transports, programs, strict=True)]
        for transport in self.transports:
            self.wake(transport, 0.0)
        for stop in self.schedule.stops:
            if stop.at_s is not None:
                heapq.heappush(self._events, (stop.at_s, -next(self._order), None, stop))
        self.open = set(range(len(programs)))
        with self.explained():
            for _ in range(MAX_EVENTS_PER_RANK * len(programs)):
                if not (self._events and self.open) or self.now > limit_s:
                    break
                time_s, turn, transport, stop = heapq.heappop(self._events)
                if stop is not None:
                    self.now = time_s
                    self.stop(stop)
                elif turn == transport.turn and transport.frozen_until_s > time_s:
                    self.wake(transport, transport.frozen_until_s)
                elif turn == transport.turn:
                    self.now, self.running = time_s, transport.rank
                    self.wake(transport, next(programs[transport.rank]))
            assert not self.open, f"ranks {sorted(self.open)} never end"

    def wake(self, transport, time_s):
        """Continue the program of a rank at a time, in place of the time so far."""
        transport.turn, transport.wakes_s = next(self._order), time_s
        if time_s < math.inf:
            heapq.heappush(self._events, (max(time_s, self.now), transport.turn, transport, None))

    def post(self, rank, time_s, news):
        """Let a rank find something when it looks at this time or later: a `Parcel`, or a rank that has failed."""
        transport = self.transports[rank]
        heapq.heappush(transport.news, (time_s, next(self._order), news))
        if transport.listens and time_s < transport.wakes_s:
            self.wake(transport, time_s)

    def carry(self, sender, receiver, message, leaves_s, is_synchronous):
        """Take a message from one rank to another."""
        schedule, chance = self.schedule, self.random.random
        seconds = schedule.latency_s * (1.0 + (chance() if schedule.is_uneven else receiver / schedule.n_ranks))
        if schedule.late_messages and chance() < schedule.late_messages:
            seconds = self.random.choice(schedule.late_s)
        if schedule.delay is not None:
            seconds += schedule.delay(sender, receiver, message)
        before = self._last_parcel.get((sender, receiver))
        arrives_s = max(leaves_s + seconds, before.arrives_s if before else 0.0)
        parcel = self._last_parcel[sender, receiver] = Parcel(sender, receiver, message, is_synchronous, arrives_s)
        self._log.append((self.now, sender, parcel))
        if arrives_s > self.now + 2.0 * schedule.latency_s:
            self._disturbances.append((self.now, arrives_s))
        self.post(receiver, arrives_s, parcel)

    def stop(self, stop):
        """Freeze a rank, or let it fail."""
        if stop.rank in self.failed:
            return
        transport, end_s = self.transports[stop.rank], self.now + stop.seconds
        transport.frozen_until_s = max(transport.frozen_until_s, end_s)
        self.stopped.append((stop, self.now))
        self._disturbances += [(self.now, self.now), (end_s, end_s)]
        self.note(stop.rank, "fails" if end_s == math.inf else f"freezes for {stop.seconds:g} s")
        for (sender, _), parcel in self._last_parcel.items() if self.schedule.withheld else ():
            if sender == stop.rank and parcel.arrives_s > self.now and self.random.random() < self.schedule.withheld:
                parcel.arrives_s = max(parcel.arrives_s, end_s)
        if end_s == math.inf:
            self.failed.add(stop.rank)
            self.open.discard(stop.rank)
            for rank in self.living:
                seconds = self.random.choice(self.schedule.notice_s) * self.random.uniform(1.0, 2.0)
                self.post(rank, self.now + seconds, stop.rank)
                self._disturbances.append((self.now, self.now + seconds))

    def work(self, rank, seconds, kind="gradient"):
        """Note that a rank begins a piece of work, and return its seconds."""
        self._work[kind].append((rank, self.now, seconds))
        return seconds

    def check_return(self, steps, n_steps, repeats_steps=False):
        """Check that a rank which runs again misses at most ``n_steps`` more steps, and then counts in every step.

        ``steps`` has the end of each step, and the ranks that have not counted in it. A rank runs unless it is stopped
        or its work is slow. The count begins again when a message is late, or another rank stops or wakes up.
        While another rank does not run, it may miss further steps, but never more than ``n_steps`` in a row.
        A rank that ``repeats_steps`` may miss one more for each step that has ended during a pause.
        """
        pauses = [(stop.rank, at_s, stop.seconds) for stop, at_s in self.stopped]
        for work in self._work.values():
            usual_s = min(seconds for *_, seconds in work)
            pauses += [(rank, at_s, seconds) for rank, at_s, seconds in work if seconds > SLOW * usual_s]
        if repeats_steps:
            finite = [(at_s, at_s + seconds) for _, at_s, seconds in pauses if seconds < FOR_EVER] + self._disturbances
            begins_s, ends_s = sorted(at_s for at_s, _ in finite), sorted(end_s for _, end_s in finite)
            n_steps += sum(bisect_right(begins_s, time_s) > bisect_left(ends_s, time_s) for time_s, _ in steps)
        for first, (ended_s, absent) in enumerate(steps[n_steps:]):
            since_s = steps[first][0]
            if not absent or any(at_s <= ended_s and since_s <= end_s for at_s, end_s in self._disturbances):
                continue
            paused = {rank for rank, at_s, seconds in pauses if at_s <= ended_s and since_s <= at_s + seconds}
            out = absent - paused
            if paused - self.failed:
                out.intersection_update(*(earlier for _, earlier in steps[first : first + n_steps]))
            assert not out, f"ranks {sorted(out)} have run for {n_steps} steps, and do not count at {ended_s:.4f}"

    def note(self, rank, text):
        """Add a line to the events that a failed check prints."""
        self._log.append((self.now, rank, text))

    @contextlib.contextmanager
    def explained(self):
        """Add the schedule and the last events to any error."""
        try:
            yield
        except Exception as error:
            if not getattr(error, "__notes__", None):
                error.add_note("\n".join([str(self.schedule), *itertools.starmap(self._line, self._log)]))
            raise

    def _line(self, time_s, rank, event):
        if isinstance(event, Parcel):
            event = f"-> {event.receiver} at {event.arrives_s:.4f}: {self.transports[rank].describe(event.message)}"
        return f"{time_s:10.4f} rank {rank} {event}"


class Transport:
    """The link of one rank to the network. Its generators yield the time at which the rank continues.

    A subclass has the `transfer` of a transport on MPI.
    """

    look_every_s = math.inf

    def __init__(self, network):
        self.network, self.rank = network, len(network.transports)
        network.transports.append(self)
        self.news, self.listens, self.turn, self.wakes_s, self.frozen_until_s = [], False, 0, 0.0, 0.0
        self.n_sent = 0
        self._stops = {stop.after_sends: stop for stop in network.schedule.stops if stop.rank == self.rank}
        self._link_free_s = 0.0

    def transfer(self):
        """Start and complete transfers; return whether a message has arrived or a rank has failed."""
        raise NotImplementedError

    def is_idle(self):
        """Return whether this rank has nothing more to send, and expects no answer."""
        raise NotImplementedError

    def describe(self, message):
        raise NotImplementedError

    def duration_s(self, seconds):
        """Return how long this rank takes for work that usually takes so many seconds."""
        schedule, random = self.network.schedule, self.network.random
        if schedule.late_work and random.random() < schedule.late_work:
            seconds *= random.uniform(1.0, 10.0)
        return seconds * schedule.slowness.get(self.rank, 1.0)

    def progress(self, until=0.0):
        """Transfer messages; wait until one arrives or a time. Return whether one has arrived."""
        while not (arrived := (yield from self.transfer())) and self.network.now < until:
            yield from self.listen(until)
        return arrived

    def listen(self, until):
        """Sleep until there is news, or a time."""
        self.listens = True
        yield min(until, self.news[0][0] if self.news else math.inf, self.network.now + self.look_every_s)
        self.listens = False

    def until_closed(self, program):
        """Run a program, and then answer the other ranks until all have ended."""
        yield from program
        self.network.note(self.rank, "ends")
        while True:
            while (yield from self.transfer()):
                pass
            if self.is_idle():
                self.network.open.discard(self.rank)
            yield from self.listen(math.inf)

    def look(self):
        """Return the ranks that have failed, those that have taken a synchronous send, and the parcels that wait."""
        failed, taken, parcels, network = [], [], [], self.network
        while self.news and self.news[0][0] <= network.now:
            news = heapq.heappop(self.news)[2]
            if isinstance(news, int):
                failed.append(news)
                network.note(self.rank, f"learns that rank {news} has failed")
            elif news.sender == self.rank:
                taken.append(news.receiver)
            elif news.arrives_s <= network.now:
                parcels.append(news)
            elif news.arrives_s < math.inf:  # it was withheld
                network.post(self.rank, news.arrives_s, news)
        return failed, taken, parcels

    def take(self, parcel):
        """Return the message of a parcel, and complete its send."""
        if parcel.is_synchronous:
            self.network.post(parcel.sender, self.network.now + 0.1 * self.network.schedule.latency_s, parcel)
        return parcel.message

    def send(self, receiver, message, n_bytes, is_synchronous=True):
        """Start a send. The schedule may stop the rank right after it."""
        network = self.network
        self._link_free_s = max(self._link_free_s, network.now) + n_bytes / network.schedule.bytes_per_s
        network.carry(self.rank, receiver, message, self._link_free_s, is_synchronous)
        self.n_sent += 1
        if self.n_sent in self._stops:
            network.stop(self._stops[self.n_sent])
            yield network.now


class Broadcast(Transport):
    """The transport of exact sums and partial means; see `goco_mpi.mpi.broadcast_transport`."""

    def __init__(self, network, rules, describe, looked=lambda found: None):
        super().__init__(network)
        self.rules, self.describe, self._looked = rules, describe, looked
        self._sends, self._failed = set(), set()

    def receivers(self):
        """Return the ranks that have not taken all messages yet."""
        return self._sends | {rank for rank, outbox in self.rules.outboxes.items() if outbox}

    def is_idle(self):
        return not (self.receivers() or self.rules.n_unanswered)

    def transfer(self):
        failed, taken, parcels = self.look()
        if failed:
            self.rules.ranks_failed(failed)
            self._failed.update(failed)
        self._sends.difference_update(taken, failed)
        yield from self._send()
        parcels = [parcel for parcel in parcels if parcel.sender not in self._failed]
        for parcel in parcels:
            self.rules.receive(parcel.sender, self.take(parcel))
        self._looked(bool(parcels))
        if parcels:
            yield from self._send()
        return bool(parcels or failed)

    def _send(self):
        for receiver, outbox in self.rules.outboxes.items():
            if outbox and receiver not in self._sends:
                self._sends.add(receiver)
                message = decode(encode(outbox.popleft()))
                self.rules.counts.messages_sent += 1
                self.rules.counts.bytes_sent += (length := n_bytes(message))
                yield from self.send(receiver, message, length)
