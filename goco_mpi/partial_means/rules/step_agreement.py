"""Agree with the other ranks on who takes part in the steps of a partial mean: the rules of one rank.

The members of a step are fixed by an *order*. If it no longer stands, every rank reports to the *coordinator*, which is
one of the ranks. It gives a new order as soon as all members are ready, or most ranks are and a deadline has passed.

An order needs a quorum (`goco_mpi.protocol.quorum`). A rank that finds the coordinator missing turns to the next one,
with a higher *term*, and messages of older terms have no effect. So two groups of ranks never both go on. A failed rank
stops counting as a voter when a later step has ended.

The last order starts no step that would show an out-of-date report. So it needs the report of every rank that it will
make no step without all others. A rank sends that as soon as it knows that one has finished.

References
----------
Ongaro & Ousterhout, "In search of an understandable consensus algorithm", USENIX ATC 2014, for terms and majorities.
"""

import math
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from statistics import median
from typing import Any

from msgspec.structs import replace
from numpy.typing import NDArray

from goco_mpi.partial_means.rules.step_orders import STEPS, Kind, Order, Report, Waiting
from goco_mpi.partial_means.rules.step_times import StepTimes
from goco_mpi.protocol.actions import Wait
from goco_mpi.protocol.array_messages import Message
from goco_mpi.protocol.quorum import Quorum

Vector = NDArray[Any]

NOTICE_S = 0.25
"""Time in which MPI usually reports a failure to a rank that looks for messages."""


class StepAgreement:
    """The readiness of the other ranks and the last order, as one rank knows them. Only this class changes them.

    Parameters
    ----------
    rank, n_ranks : int
    clock : callable () -> float
        Time in seconds; never decreases.
    times : StepTimes
    outboxes : mapping of int to deque of Message
        Messages to each of the other ranks.

    Attributes
    ----------
    quorum : Quorum
        All ranks vote.
    failed : set of int
    regulars : tuple of int
        The members of the next steps if the last order stands.
    waiting : Waiting
        That of the last order.
    newest_order, newest_base : int
        Number of the newest order that it knows of, and the version from which that order continues.
    finishers : set of int
        Ranks that are known to have no more gradients.
    n_orders : int
        Number of orders that it took.
    has_gone_on_alone : bool
        Whether this rank has given an order although the quorum was lost.
    has_own_data : bool
        Whether this rank knows of a slow one with data of its own. Reports and orders pass that on.
    """

    def __init__(
        self,
        rank: int,
        n_ranks: int,
        clock: Callable[[], float],
        times: StepTimes,
        outboxes: Mapping[int, deque[Message]],
    ) -> None:
        self._rank, self._n_ranks, self._clock, self._times = rank, n_ranks, clock, times
        self._outboxes = outboxes
        self._term = 0
        self._order_term, self._is_given_up = 0, True  # of the last order that this rank has taken
        self._seen = 0  # the newest version of the state that this rank knows of
        self._reports: dict[int, Report] = {}
        self._quorum_s: float | None = None
        self._report: Report | None = None  # while this rank waits for an order
        self._n_reports = 0
        self._order: Order | None = None
        self._answered = [(0, 0)] * n_ranks  # number and term of the reports that the last order has answered
        self._latest: dict[int, tuple[int, int, int]] = {}  # number, term and version of each rank's last report
        self._unusual: set[int] = set()  # ranks whose last report asks to wait or to finish
        self._missing: set[int] = set()  # ranks that were late in the steps since the last order
        self._left_s, self._failure_s = clock(), -math.inf  # the end of the last step, and the news of the last failure
        self._let_finish: Callable[[int, int], None] | None = None
        self._wait = Wait()
        self.quorum, self.failed = Quorum(range(n_ranks)), set[int]()
        self.regulars = tuple(range(n_ranks))
        self.has_gone_on_alone = self.has_own_data = False
        self.waiting = Waiting.USUAL
        self.finishers: set[int] = set()
        self.newest_order = self.newest_base = self.n_orders = 0

    @property
    def stands(self) -> bool:
        """Whether the next step needs no new order, as far as this rank knows. An order stands only in its term."""
        is_current = self._order_term == self._term and not self._is_given_up
        return is_current and self._rank in self.regulars and self.quorum.is_met_by(self.regulars)

    @property
    def is_asked(self) -> bool:
        """Whether a rank waits for an order: it has reported to this one, or has begun a new term."""
        return bool(self._reports) or self._order_term != self._term

    @property
    def left_s(self) -> float:
        """The time at which this rank has ended its last step."""
        return self._left_s

    def has_left(self, rank: int, version: float = math.inf, is_lacking: bool = False) -> bool:
        """Return whether a rank has asked for another order than the last one, without having made a version's step.

        A rank with the state of a newer order has skipped that step if its message of the step ``is_lacking``.
        """
        number, term, reached = self._latest.get(rank, (0, 0, 0))
        has_skipped = is_lacking and reached // STEPS > version // STEPS
        return (number, term) > self._answered[rank] and (reached < version or has_skipped)

    def is_deserted(self, members: Iterable[int], lacking: Collection[int], version: int) -> bool:
        """Return whether a member has left a step without its message, or not because of a usual deadline."""
        watched = (rank for rank in members if rank in lacking or self.waiting or rank in self._unusual)
        return any(self.has_left(rank, version, rank in lacking) for rank in watched)

    # --- what happens to this rank ---

    def continue_order(self, version: int, step: int, counted: tuple[int, ...]) -> Order:
        """Return the order of the step after this state, if the last one stands."""
        self._seen, members = max(self._seen, version + 1), self.regulars
        return Order(
            version=version + 1,
            base=version,
            step=step,
            members=members,
            behind=(),
            regulars=members,
            seconds=self._times.gradient_s,
            finishing=False,
            counted=counted,
        )

    def give_up_order(self) -> None:
        """Note that the next step needs a new order."""
        self._is_given_up = True

    def ranks_missed(self, ranks: Iterable[int]) -> None:
        """Note that members have missed the deadline of a step. This rank may be one of them."""
        self._missing.update(ranks)

    def found_own_data(self) -> None:
        """Note that this rank has data of its own."""
        self.has_own_data = True

    def end_step(self, n_remaining: int, is_asked: bool) -> None:
        """Note that a step has ended, at whose beginning so many ranks remained. A rank may have asked for an order."""
        self._left_s = self._clock()
        self.quorum.shrink(n_remaining)
        if is_asked:
            self.give_up_order()

    def finish(self, let_finish: Callable[[int, int], None]) -> None:
        """Answer all further reports with ``let_finish(rank, number of the report)``."""
        self._let_finish = let_finish

    def rank_failed(self, rank: int) -> None:
        """Forget the report of a rank that has failed."""
        self._reports.pop(rank, None)
        self._failure_s = self._clock()
        self.failed.add(rank)
        self.quorum.ranks_failed([rank])

    def ask(
        self,
        version: int,
        step: int,
        counted: tuple[int, ...],
        seconds: float,
        finishing: bool,
        waiting: Waiting,
        n_numbers: int,
        held: int,
        lacks_mean: bool,
    ) -> Generator[Wait, None, Order]:
        """Report to the coordinator, and wait for an order.

        The arguments are those of a `Report`, and whether others may have ended a step whose mean this rank lacks.
        """
        is_new_term = self._order_term != self._term  # other members may not know that yet
        self.give_up_order()
        self._n_reports += 1
        needs_all = finishing or waiting == Waiting.ALWAYS or bool(self.finishers - self.failed)
        self._report = Report(
            number=self._n_reports,
            seen=self._seen,
            version=version,
            step=step,
            seconds=seconds,
            finishing=finishing,
            counted=counted,
            waiting=waiting,
            n_numbers=n_numbers,
            held=held,
            n_voters=self.quorum.n_voters,
            needs_all=needs_all,
            has_own_data=self.has_own_data,
        )
        if self._coordinator in self._missing | self.failed:
            self._turn_to_next()
        else:
            self._report_to(self._coordinator)
        if finishing or waiting or self.waiting or is_new_term:  # the others must not wait for this rank's gradient
            self._report_to(*self._outboxes.keys() - {self._coordinator})
        patience_s = give_up_s = others_s = math.inf
        n_failed, known_order = len(self.failed), self.newest_order
        while True:
            if math.isinf(patience_s) and math.isfinite(self._times.gradient_s):  # only an order tells the first time
                patience_s = 2.0 * self._times.patience * self._times.slack_s()
                if waiting == Waiting.LONG:
                    patience_s += self._times.grace_s(waiting)
                give_up_s = max(self._clock(), self._left_s + self._times.gradient_s) + patience_s
                others_s = 3.0 * self._times.gradient_s  # if this rank is left out, the others first end their steps
            if self._report is not None and not needs_all and self.finishers - self.failed:
                needs_all = True
                self._renew_report()
                self._report_to(self._coordinator)
            due_s = self._decide(lacks_mean) if self._coordinator == self._rank else math.inf
            if self._order is not None:
                order, self._order, self._missing = self._order, None, set()
                self.n_orders += 1
                return order
            now = self._clock()
            if self._rank in self._missing or self._rank not in self.regulars:
                give_up_s, others_s = give_up_s + others_s, 0.0
            if needs_all and len(self.failed) > n_failed:  # the failed rank may have given the last order to only some
                n_failed, give_up_s = len(self.failed), now
            if self._coordinator in self.failed or now >= give_up_s:
                if needs_all and self.newest_order > known_order:  # that order may have replaced the answer
                    known_order = self.newest_order
                    self._renew_report()
                if self._coordinator != self._rank and (not needs_all or self._coordinator in self.failed):
                    self._turn_to_next()
                if self._coordinator == self._rank or needs_all:
                    self._report_to(*self._outboxes)  # the others may have turned to another coordinator, or finished
                patience_s *= 2.0
                give_up_s = now + patience_s
                continue
            self._wait.until = min(due_s, give_up_s)
            yield self._wait

    # --- messages ---

    def take_in(self, sender: int, kind: Kind, term: int, value: Vector | None) -> None:
        """Take in a message."""
        order = Order.decode(value) if kind == Kind.ORDER and value is not None else None
        report = Report.decode(value) if kind == Kind.READY and value is not None else None
        if report is not None:
            self._latest[sender] = max(self._latest.get(sender, (0, 0, 0)), (report.number, term, report.version))
            (self._unusual.add if report.finishing or report.waiting else self._unusual.discard)(sender)
            if report.finishing:
                self.finishers.add(sender)
        if term < self._term:
            if kind != Kind.ORDER:
                self.send(sender, Kind.TERM)
            return
        term_before = self._term
        if term > self._term:
            self._change_term(term)
        if order is not None:
            self._take_in_order(order)
        if self._term > term_before and self._report is not None:
            self._report_to(self._coordinator)
        if report is not None:
            self._seen = max(self._seen, report.seen)
            if self._let_finish is not None:
                self._let_finish(sender, report.number)
            elif self._coordinator == self._rank and (report.number, term) > self._answered[sender]:
                self._reports[sender] = report

    def _take_in_order(self, order: Order) -> None:
        """Take an order that answers this rank's last report. A slow coordinator ends its term with its order."""
        self._seen = max(self._seen, order.version)
        self.has_own_data |= order.has_own_data
        if order.version // STEPS > self.newest_order:
            self.newest_order, self.newest_base = order.version // STEPS, order.base
        term = self._term if self._coordinator in order.regulars or order.finishing else self._next_term(order.regulars)
        if self._rank not in order.members:
            self.regulars, self._missing = order.regulars, set()
            if math.isinf(self._times.gradient_s):  # this order has replaced the first, so the rank must report again
                self._times.gradient_s = order.seconds
        elif self._report is not None and order.answers[self._rank] == self._report.number:
            self._order, self._report, self._times.gradient_s = order, None, order.seconds
            self.regulars, self.waiting = order.regulars, order.waiting
            self._order_term, self._is_given_up = term, order.finishing
            self.quorum.shrink(order.n_voters or self._n_ranks)
            for rank in order.members:
                self._answered[rank] = order.answers[rank], self._term
        if term > self._term:
            self._change_term(term)

    def send(self, rank: int, kind: Kind, value: Vector | None = None) -> None:
        """Send a message with the present term. It replaces older ones, which would delay a rank that wakes up."""
        if rank == self._rank:
            self.take_in(rank, kind, self._term, value)
        elif rank in self._outboxes:
            outbox = self._outboxes[rank]
            kept = [old for old in outbox if old.kind not in (kind, Kind.TERM)]
            outbox.clear()
            outbox.extend([*kept, Message(kind, 0, self._term, value)])

    # --- the coordinator ---

    @property
    def _coordinator(self) -> int:
        return self._term % self._n_ranks

    def _decide(self, lacks_mean: bool) -> float:
        """As the coordinator, give an order if it is time; return when it will be if no more ranks report.

        Raises
        ------
        RunError
            If the quorum is lost, and the failed ranks may have made steps without this one.
        """
        reports = self._reports
        if self._report is None:
            return math.inf
        self.quorum.shrink(min((report.n_voters for report in reports.values()), default=self._n_ranks))
        if self._rank not in reports or not self.quorum.is_met_by(reports):
            self._quorum_s = None
            return math.inf
        now = self._clock()
        self._quorum_s = now if self._quorum_s is None else self._quorum_s
        finishing = bool(self.finishers - self.failed)
        has_all = self.quorum.remaining <= reports.keys()
        waiting = max(report.waiting for report in reports.values())
        need_all = [report.needs_all for report in reports.values()]
        if not has_all and (any(need_all) or math.isinf(self._times.gradient_s)):
            return math.inf  # the first step and the end need all ranks
        if finishing and not all(need_all):
            return math.inf
        seconds = median(report.seconds for report in reports.values())
        due_s = self._quorum_s + self._times.slack_s() + self._times.grace_s(waiting)
        expected = set(range(self._n_ranks) if waiting > self.waiting else self.regulars) - self._missing
        if any(report.version > self._report.version for report in reports.values()):
            expected = self.quorum.remaining  # this rank has missed steps, and does not know which ranks are on time
        if expected - self.failed - reports.keys() and now < due_s:
            return due_s
        if self.quorum.is_lost and not finishing:
            if lacks_mean or not self._was_in_time(self._report.seconds):
                raise self.quorum.loss(f"their steps after step {max(report.step for report in reports.values())}")
            self.has_gone_on_alone = True
        seen = max(self._seen, *(report.seen for report in reports.values()))
        limit_s = seconds + self._times.slack_s(seconds)
        order = Order.answering(
            reports, self._rank, self._n_ranks, seen=seen, seconds=seconds, limit_s=limit_s, finishing=finishing
        )
        self._reports, self._quorum_s = {}, None
        # Any rank may still wait in an earlier step. This rank is last, as the order may end its term.
        for rank in (*self._outboxes, self._rank):
            self.send(rank, Kind.ORDER, order.encoded())
        return math.inf

    def _was_in_time(self, seconds: float) -> bool:
        """Return whether the failed ranks had no reason to leave out this one, whose gradient took ``seconds``."""
        usual_s = self._times.gradient_s if math.isfinite(self._times.gradient_s) else seconds
        limit_s = usual_s + self._times.least_slack_s(usual_s)
        is_recent = self._failure_s <= self._left_s + limit_s + NOTICE_S
        return self._rank in self.regulars and seconds <= limit_s and is_recent

    def _renew_report(self) -> None:
        """Give the report a number that no order has answered. It needs all ranks."""
        assert self._report is not None
        self._n_reports += 1
        self._report = replace(self._report, number=self._n_reports, needs_all=True)

    def _report_to(self, *ranks: int) -> None:
        assert self._report is not None
        for rank in dict.fromkeys(ranks):
            self.send(rank, Kind.READY, self._report.encoded())

    def _turn_to_next(self) -> None:
        """Turn to the next rank that is likely to answer, and report to the old one, too, for when it continues."""
        old = self._coordinator
        likely = set(self.regulars) - self._missing if self._rank in self.regulars else set()
        self._change_term(self._next_term(likely))
        self._report_to(self._coordinator, *({old} - self.failed))

    def _next_term(self, likely: Iterable[int]) -> int:
        terms = range(self._term + 1, self._term + self._n_ranks + 1)
        alive = [term for term in terms if term % self._n_ranks not in self.failed]
        return next((term for term in alive if term % self._n_ranks in set(likely)), alive[0])

    def _change_term(self, term: int) -> None:
        waiting, self._reports, self._quorum_s = self._reports, {}, None
        self._term = term
        for rank in waiting.keys() - {self._rank}:
            self.send(rank, Kind.TERM)
