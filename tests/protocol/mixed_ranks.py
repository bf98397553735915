"""Ranks that run computations in simulated time, each with rounding errors of its own, and late or frozen at random.

``python tests/protocol/mixed_ranks.py 0 5000`` judges that many seeded schedules.
"""

import contextlib
import heapq
import itertools
import math
import pickle
import sys
from collections import Counter
from dataclasses import dataclass, field, replace
from functools import partial
from unittest import mock

import numpy as np
from small_problems import PROBLEMS

from goco_mpi.core.objectives import fused
from goco_mpi.core.solvers import checks, line_search, preconditioner, step_history
from goco_mpi.core.standby.column_terms import ColumnTerm
from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.core.standby.terms import dense
from goco_mpi.protocol.actions import Call, ComputePiece
from goco_mpi.protocol.array_messages import decode, encode
from goco_mpi.protocol.standby import sum_messages
from goco_mpi.protocol.standby.computations import Computations

LATENCY_S, PIECE_S, CALL_S, LOOK_S = 1e-4, 1e-3, 2e-4, 0.1
MAX_EVENTS_PER_RANK = 400_000


def rounded(values, processor):
    """Return numbers with the rounding errors of a kind of processor. Those of kind 0 and whole numbers have none."""
    values = np.array(values, np.float64)
    if not processor:
        return values
    ulps = (np.atleast_1d(values).view(np.uint64) * np.uint64(0x9E3779B97F4A7C15 * processor % 2**64 | 1)) >> 62
    return np.where(values == np.round(values), values, values * (1.0 + (ulps.reshape(values.shape) - 1.0) * 2.0**-52))


@dataclass(eq=False)
class Rank:
    """As on MPI, one message is on its way to each receiver, and a thread answers while the rank computes."""

    number: int
    processor: int
    slowness: float = 1.0
    late_s: float = 0.0
    frozen: list = field(default_factory=list)
    results: list = field(default_factory=list)
    ended_s: list = field(default_factory=list)
    sending: set = field(default_factory=set)
    action: object = None
    turn: int = 0
    looked_s: float = 0.0

    def awake_s(self, time_s):
        for begin_s, end_s in self.frozen:
            time_s = end_s if begin_s <= time_s < end_s else time_s
        return time_s


class Schedule:
    """Runs ``program(rank, rules)``, a generator of actions, on all ranks.

    ``delays`` is the chance that a piece takes ten times as long, and ``failed`` has the time at which a rank fails.
    """

    def __init__(self, holders, ranks, program, seed=0, delays=0.0, failed=None):
        self.holders, self.ranks, self.now = holders, ranks, 0.0
        self._rng, self._delays, self._events, self._order = np.random.default_rng(seed), delays, [], itertools.count()
        for rank in ranks:
            rank.rules = Computations(rank.number, holders, lambda: self.now, 2 * LATENCY_S)
            rank.actions = program(rank, rank.rules)
            self._at(rank, rank.late_s, partial(self._continue, rank, 0))
        for number, time_s in (failed or {}).items():
            ranks[number].frozen.append((time_s, math.inf))
            for other in ranks:
                self._at(other, time_s + 0.02, partial(self._notice_failure, other, number))
        with self._own_arithmetic():
            for n_events in itertools.count():
                if not self._events:
                    break
                self.now, _, self._running, event = heapq.heappop(self._events)
                event()
                assert n_events < MAX_EVENTS_PER_RANK * len(ranks), "the ranks never end"

    @contextlib.contextmanager
    def _own_arithmetic(self):
        """Give the vectors, factors and eigenvectors of a solver the rounding errors of the rank that is running."""

        def own(values):
            return rounded(values, self._running.processor)

        def combine(*assignments, **options):
            found = fused.combine(*assignments, **options)
            for out, products in assignments:
                if any(abs(product[0]) != 1.0 or len(product) > 2 for product in products):  # plain sums are exact
                    out[...] = own(out)
            return own(found)

        def eigh(matrix, eigh=np.linalg.eigh):
            values, vectors = eigh(own(matrix))
            return values, vectors * (-1.0) ** (np.arange(len(values)) * self._running.processor)

        with contextlib.ExitStack() as stack:
            for module in (checks, line_search, preconditioner, step_history):
                stack.enter_context(mock.patch.object(module, "combine", combine))
            cholesky = np.linalg.cholesky
            stack.enter_context(mock.patch.object(np.linalg, "cholesky", lambda matrix: own(cholesky(matrix))))
            stack.enter_context(mock.patch.object(np.linalg, "eigh", eigh))
            yield

    def _at(self, rank, time_s, event):
        if (time_s := rank.awake_s(max(time_s, self.now))) < math.inf:
            heapq.heappush(self._events, (time_s, next(self._order), rank, event))

    def _continue(self, rank, turn, then=None):
        """End a rank's action unless it has ended before, and begin the next one."""
        if turn != rank.turn:
            return
        self._look(rank, found=False)
        if then is not None:
            then()
        rank.turn, rank.action = turn + 1, next(rank.actions, None)
        action, following = rank.action, partial(self._continue, rank, turn + 1)
        if isinstance(action, ComputePiece):
            seconds = rank.slowness * PIECE_S * (10.0 if self._rng.random() < self._delays else 1.0)
            self._at(rank, self.now + seconds * action.is_needed, partial(following, partial(self._compute, rank)))
        elif isinstance(action, Call):
            self._at(rank, self.now + rank.slowness * CALL_S, partial(following, action.function))
        elif action is not None:
            self._at(rank, max(action.until, self.now + 1e-9), following)
        self._send(rank)

    def _compute(self, rank):
        if rank.action.is_needed:
            term = rank.computation.term(rank.action.piece)
            if isinstance(term, ColumnTerm):
                tables = tuple((columns, rounded(values, rank.processor)) for columns, values in term.tables)
                rank.action.value = replace(term, tables=tables, rest=rounded(term.rest, rank.processor))
            else:
                rank.action.value = rounded(dense(term), rank.processor)

    def _look(self, rank, found):
        """Look for messages now, and at all times since the last look at which the rank was running."""
        now = self.now
        while len(self.ranks) == 2 and (time_s := rank.awake_s(rank.looked_s + LOOK_S)) < now:
            self.now = rank.looked_s = time_s
            if not any(0.0 <= time_s - end_s < LATENCY_S for _, end_s in rank.frozen):
                rank.rules.looked(False)
        self.now = rank.looked_s = now
        rank.rules.looked(found)

    def _send(self, rank):
        for receiver, outbox in rank.rules.outboxes.items():
            if outbox and receiver not in rank.sending:
                rank.sending.add(receiver)
                # A rank that freezes now has sent its message to some of the others only.
                leaves_s = rank.awake_s(self.now + LATENCY_S * self._rng.random())
                arrive = partial(self._arrive, rank, self.ranks[receiver], decode(encode(outbox.popleft())))
                self._at(self.ranks[receiver], leaves_s + LATENCY_S, arrive)

    def _arrive(self, sender, rank, message):
        rank.rules.receive(sender.number, message)
        self._look(rank, found=True)
        self._at(sender, self.now, partial(self._sent, sender, rank.number))
        self._wake(rank)

    def _sent(self, rank, receiver):
        rank.sending.discard(receiver)
        self._look(rank, found=False)
        self._send(rank)

    def _notice_failure(self, rank, failed):
        rank.rules.ranks_failed([failed])
        self._wake(rank)

    def _wake(self, rank):
        action = rank.action
        if action is None or isinstance(action, Call) or (isinstance(action, ComputePiece) and action.is_needed):
            rank.rules.sums.pass_on()
            self._send(rank)
        else:
            self._continue(rank, rank.turn)


def solve(problems, holders, ranks, **options):
    """Return the schedule in which the ranks solve one problem after the other."""

    def program(rank, rules):
        for problem in problems:
            rank.computation = problem.computation(holders.n_pieces)
            yield from rules.run(rank.computation)
            rank.results.append(rank.computation.outcome)
            rank.ended_s.append(rules.sums._clock())

    with contextlib.ExitStack() as stack:
        for name, value in {name: value for problem in problems for name, value in problem.limits.items()}.items():
            stack.enter_context(mock.patch(name, value))
        return Schedule(holders, ranks, program, **options)


def check(problems, ranks):
    """Check that all ranks have ended with the same bits, and that these are the optimum."""
    for number, problem in enumerate(problems):
        assert all(len(rank.results) > number for rank in ranks), "a rank waits for ever"
        found = [problem.numbers(rank.results[number]) for rank in ranks]
        assert len({pickle.dumps([np.asarray(part).tobytes() for part in one]) for one in found}) == 1
        problem.check(ranks[0].results[number])


def judge(seed):
    """Run a random schedule of two problems, and return whether its ranks have found that they are mixed."""
    rng = np.random.default_rng(seed)
    n_ranks = int(rng.integers(*[(2, 4), (4, 9), (9, 20), (20, 41)][rng.choice(4, p=[0.5, 0.35, 0.1, 0.05])]))
    n_own = int(rng.integers(1, 4 if n_ranks < 9 else 2))
    holders = PieceHolders(n_own * n_ranks, n_ranks, copies=int(rng.choice([2, 2, 3])))
    processors = [
        1 + np.arange(n_ranks),  # all differ
        1 + np.arange(n_ranks),
        rng.permutation(n_ranks) % 2,  # two generations
        np.arange(n_ranks) == rng.integers(n_ranks),  # one old node
        np.zeros(n_ranks),
    ][rng.integers(5)]
    ranks = [Rank(number, int(kind), rng.uniform(1.0, 1.2)) for number, kind in enumerate(processors)]
    for rank in rng.choice(ranks, rng.integers(3)):
        rank.slowness, rank.late_s = rng.choice([1.0, 3.0, 10.0]), rng.choice([0.0, 0.01, 0.1, 5.0])
    for rank in rng.choice(ranks, rng.integers(5)):
        begin_s = rng.choice([0.02, 0.3, 2.0]) * rng.random()
        rank.frozen = sorted([*rank.frozen, (begin_s, begin_s + rng.choice([0.003, 0.05, 0.4, 1.1, 30.0]))])
    kinds = list(PROBLEMS.values())
    problems = [kinds[seed % len(kinds)](seed), kinds[rng.integers(len(kinds))](seed + 1)]
    problems = [problem for problem in problems if problem.limits == problems[0].limits]
    with mock.patch.object(sum_messages, "MAX_WHOLE_SIZE", int(rng.choice([8, 2000]))):
        solve(problems, holders, ranks, seed=seed, delays=rng.choice([0.0, 0.0, 0.1]))
    check(problems, ranks)
    return ranks[0].rules.is_mixed


if __name__ == "__main__":
    counts = Counter()
    for seed in range(int(sys.argv[1]), int(sys.argv[2])):
        try:
            counts["right, as mixed ranks" if judge(seed) else "right, as equal ranks"] += 1
        except Exception as error:
            counts["wrong"] += 1
            print(seed, list(PROBLEMS)[seed % len(PROBLEMS)], repr(error)[:300], flush=True)
    print(dict(counts))
    sys.exit(counts["wrong"] > 0)
