"""Exact sums and their agreements on the simulated network, and their invariants."""

import math
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from types import SimpleNamespace

import numpy as np
from network import FOR_EVER, LONG_S, Broadcast, Network, Schedule, Stop

from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import RunError
from goco_mpi.exact_sums.rules.agreement import LOST_QUORUM
from goco_mpi.exact_sums.rules.computations import Computations
from goco_mpi.exact_sums.rules.sum_messages import MAX_WHOLE_SIZE, Kind
from goco_mpi.exact_sums.rules.sum_rounds import SumRounds
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import Ending
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, Reached, Share, Sum, Team, agreed
from goco_mpi.pieces.terms import SparseTerm
from goco_mpi.protocol.actions import Call, ComputePiece
from goco_mpi.protocol.observer import Observer

PIECE_S, CALL_S, LATENCY_S = 1e-3, 2e-4, 2e-4
LOOK_S = 0.2
"""Time between two looks for messages of one of two ranks, which watch each other."""


def describe(message):
    return f"{Kind(message.kind).name} round {message.round} number {message.number} label {message.label}"


@dataclass(eq=False)
class Rank:
    """One rank: its rules, its results with their times, the pieces that it has computed, and its choices."""

    number: int
    rules: Computations
    transport: Broadcast
    results: list = field(default_factory=list)
    ended_s: list = field(default_factory=list)
    computed: list = field(default_factory=list)
    choices: dict = field(default_factory=dict)
    is_done: bool = False
    rounds: SumRounds | None = None


class SumRun:
    """Ranks that do what `goco_mpi.exact_sums.driver.SumDriver` does. A subclass has their `program`.

    Messages only move while a rank computes if it has a ``thread``.
    """

    RETURN_STEPS = 3

    def __init__(self, schedule, holders, thread=True):
        self._first = defaultdict(dict)  # for each sum and piece: when it was first computed, and by which rank
        self.network, self.holders, self.thread, self.error = Network(schedule), holders, thread, None
        self.ranks = [self._rank(number) for number in range(schedule.n_ranks)]

    def _rank(self, number):
        rules = Computations(number, self.holders, self.network.clock, LATENCY_S)
        rank = Rank(number, rules, Broadcast(self.network, rules, describe, rules.looked))
        rank.transport.look_every_s = LOOK_S if self.holders.n_ranks == 2 else math.inf
        choose = rules.agreement.choose

        def noted(*arguments, **keywords):
            choice = rules.agreement.number
            if (chosen := (yield from choose(*arguments, **keywords))) is not None:
                rank.choices[choice] = chosen
            return chosen

        rules.agreement.choose = noted
        return rank

    @property
    def living(self):
        return [self.ranks[number] for number in self.network.living]

    def program(self, rank):
        raise NotImplementedError

    def piece_s(self, rank):
        return rank.transport.duration_s(PIECE_S)

    def run(self):
        try:
            self.network.run(map(self._until_left, self.ranks))
        except RunError as error:
            self.error = error
        return self

    def _until_left(self, rank):
        yield from self.program(rank)
        rank.is_done = True
        rank.rules.sums.left.add(rank.number)

    def compute(self, rank, computation, term=None):
        """Take a computation to its end, and note its outcome."""
        yield from self.drive(rank, rank.rules.run(computation), term or computation.term)
        self.note_result(rank, computation.outcome)

    def take_rounds(self, rank, computation, n_rounds, observers=(), term=None):
        """Go through the rounds of ``goco run``, and note their parameters."""
        holders, local = self.holders, SimpleNamespace(loss=None)
        shards, stragglers = tuple(holders.held(rank.number)), StragglerModel(Injection(), holders.n_ranks)
        context = WorkerContext(rank.number, holders.n_ranks, (), local, None, holders.n_pieces, shards=shards)
        rank.rounds = SumRounds(computation, rank.rules, stragglers, context, n_rounds, observers, self.network.clock)
        yield from self.drive(rank, rank.rounds.run(), term or computation.term, survives_loss=True)
        self.note_result(rank, rank.rounds.params.tolist())

    @property
    def newest(self):
        """The rounds whose parameters are the result of ``goco run``."""
        return max((rank.rounds for rank in self.living), key=lambda rounds: (rounds.merit(), rounds.round))

    def note_result(self, rank, result):
        rank.results.append(result)
        rank.ended_s.append(self.network.now)

    def drive(self, rank, actions, term, survives_loss=False):
        """Perform the actions of the rules, and return their result."""
        transport, sums = rank.transport, rank.rules.sums
        while True:
            try:
                action = next(actions)
            except StopIteration as end:
                yield from transport.progress()
                return end.value
            if isinstance(action, ComputePiece):
                yield from transport.progress()
                if action.is_needed:
                    seconds = self.network.work(rank.number, self.piece_s(rank))
                    yield from self._work(rank, seconds, partial(action.needs, action.piece))
                if action.is_needed or not self.thread:
                    action.value = term(action.piece)
                    rank.computed.append(action.piece)
                    self._first[sums.round].setdefault(action.piece, (self.network.now, rank.number))
            elif isinstance(action, Call):
                yield from transport.progress()
                seconds = self.network.work(rank.number, transport.duration_s(CALL_S), "call")
                yield from self._work(rank, seconds, lambda: True)
                action.function()
            else:
                yield from transport.progress(action.until)
            if sums.ended and not survives_loss and (lost := sums.lost()):
                raise RunError(f"All ranks that hold piece {lost[0]} have failed.")

    def _work(self, rank, seconds, is_needed):
        end_s = self.network.now + seconds
        if not self.thread:
            yield end_s
        while self.network.now < end_s and is_needed():
            if (yield from rank.transport.progress(end_s)):
                rank.rules.sums.pass_on()

    def check(self):
        """Check the invariants, and return this run."""
        with self.network.explained():
            choices = defaultdict(set)
            for rank in self.living:
                for number, value in rank.choices.items():
                    choices[number].add(self.identity(value))
            if str(self.error) != LOST_QUORUM:
                assert all(len(values) == 1 for values in choices.values()), f"the ranks have chosen {dict(choices)}"
                self.check_results()
            if self.error is None:
                self._check_progress()
                self._check_return()
            else:
                assert self._may_end(), f"the job has ended: {self.error}"
        return self

    def identity(self, choice):
        return repr(choice)

    def check_results(self):
        raise NotImplementedError

    def _check_return(self):
        """A rank counts in a sum if no standby holder has computed one of its pieces before it."""
        owners = [self.holders.holders(piece)[0] for piece in range(self.holders.n_pieces)]
        steps = [
            (max(first.values())[0], {owners[piece] for piece, (_, rank) in first.items() if rank != owners[piece]})
            for first in self._first.values()
        ]
        self.network.check_return(steps, self.RETURN_STEPS, repeats_steps=True)

    def _may_end(self):
        """Return whether the job may end with an error: data are lost, or most voters, or the link of two ranks."""
        schedule, failed = self.network.schedule, self.network.failed
        voting = set(self.holders.voters)
        is_cut = schedule.n_ranks == 2 and schedule.late_messages
        return bool(self.holders.lost(failed)) or 2 * len(failed & voting) > len(voting) or is_cut

    def _check_progress(self):
        """One frozen rank stops nobody."""
        if len(self.network.stopped) == 1 and self.holders.copies > 1 and not self.network.schedule.late_messages:
            ((stop, at_s),) = self.network.stopped
            waiting = [rank.number for rank in self.living if rank.ended_s[-1] >= at_s + LONG_S]
            assert set(waiting) <= {stop.rank}, f"ranks {waiting} wait for the frozen rank"


class Totals(SumRun):
    """Rounds of plain sums of random vectors. With ``sparse``, two of three pieces are given as indices and values."""

    def __init__(self, schedule, holders, n_rounds, piece_s=None, length=3, thread=False, sparse=False):
        super().__init__(schedule, holders, thread)
        self.values = np.random.default_rng(0).standard_normal((n_rounds, holders.n_pieces, length))
        self.sparse = sparse
        if sparse:
            self.values *= self.values > 0.8  # some of the zeros are negative
        if piece_s is not None:
            self.piece_s = lambda rank: piece_s(rank.number, len(rank.results), self.network.now)

    def program(self, rank):
        for pieces in self.values:
            total = yield from self.drive(rank, rank.rules.sums.total(), partial(self._term, rank, pieces))
            self.note_result(rank, total)

    def _term(self, rank, pieces, piece):
        value = pieces[piece]
        is_sparse = self.sparse and (rank.number + piece) % 3
        return SparseTerm(np.flatnonzero(value), value[value != 0.0], len(value)) if is_sparse else value

    def check_results(self):
        """All ranks have the same bits in every round, and these are the sums over all pieces."""
        first = np.array(max((rank.results for rank in self.ranks), key=len)).reshape(-1, self.values.shape[-1])
        values = self.values[: len(first)]
        exact = np.vectorize(math.fsum, [float], signature="(n)->()")(values.swapaxes(1, 2))
        rounding = 10.0 * np.finfo(float).eps * np.abs(values).sum(axis=1)  # it grows with the number of pieces
        assert (np.abs(first - exact) <= rounding).all()
        for total, pieces in zip(first, values, strict=True):
            assert total.tobytes() == self.holders.total(pieces.__getitem__).tobytes()
        for rank in self.ranks:
            assert np.array(rank.results).tobytes() == first[: len(rank.results)].tobytes()


class Choices(SumRun):
    """Computations whose iterations choose a point, and add up a term that shows each piece and its point.

    Parameters
    ----------
    ranks : {'equal', 'mixed', 'own'}
        All propose the same point; or other ones, as if by rounding; or other ones that need an agreement in any case.
    length : {'short', 'divided', 'sliced'}
        Of the terms.
    """

    N_ITERATIONS = 2

    def __init__(
        self, schedule, ranks, length, copies=2, n_computations=1, thread=True, n_groups=0, n_steps=None, hosts=()
    ):
        n_ranks, self.n_steps = schedule.n_ranks, n_steps or self.N_ITERATIONS
        super().__init__(schedule, PieceHolders(2 * n_ranks, n_ranks, copies, n_groups).on_hosts(hosts), thread)
        self.kind, self.length, self.n_computations = ranks, length, n_computations

    def program(self, rank):
        for _ in range(self.n_computations):
            yield from self.compute(rank, Computation("points", partial(self._algorithm, rank.number), ()))

    def _algorithm(self, number, found):
        is_sliced = self.length == "sliced" and (yield Team()).n_parts > 1
        n_pieces = self.holders.n_pieces
        length = n_pieces if self.length == "short" else MAX_WHOLE_SIZE + 1
        while len(found) < self.n_steps:
            point = 1.0 + len(found) + 10.0 * number * (self.kind != "equal")
            point = yield from agreed(point, is_own=self.kind == "own")
            total = yield Sum("point", partial(_unit, length, point), is_sliced=is_sliced)
            if is_sliced:
                total = np.concatenate((yield Share("parts", total)))
            assert total[:n_pieces].tolist() == [point] * n_pieces, f"rank {number} has {total[:n_pieces]} at {point}"
            found = (*found, point)
            yield Reached(self._state(found))
        return found

    def _state(self, found):
        return found

    def check_results(self):
        """Each piece has counted once, as the algorithm has checked. All ranks have the same results."""
        longest = max((rank.results for rank in self.living), key=len)
        assert all(rank.results == longest[: len(rank.results)] for rank in self.living), "the results differ"
        assert all(len(result) == self.n_steps for result in longest)
        assert self.error is not None or len(longest) == self.n_computations


class ChoicesInRounds(Choices, Observer):
    """The same iterations as the rounds of ``goco run``. ``stops_run`` has the round in which a rank stops it."""

    N_ITERATIONS = 3

    def __init__(self, schedule, ranks, length, n_rounds=100, stops_run=None, **options):
        super().__init__(schedule, ranks, length, **options)
        self.n_rounds, self.stops_run, self.seen = n_rounds, stops_run or {}, defaultdict(list)

    def program(self, rank):
        run = SolverRun(lambda state, _: self._algorithm(rank.number, tuple(state.params().tolist())), self._state(()))
        yield from self.take_rounds(rank, run, self.n_rounds, [self])

    def _state(self, found):
        ending = Ending(converged=True) if len(found) == self.n_steps else None
        return Start(np.array(found), value=-float(len(found)), ending=ending)

    def poll(self, rank):
        if rank.round >= self.stops_run.get(rank.context.worker, math.inf):
            rank.stop("signal")

    def after_round(self, rank):
        assert rank.exchange.total_loss() == -len(rank.params)
        assert rank.round >= len(rank.params), "a rank has taken over a state without its round"
        self.seen[rank.context.worker].append(rank.round)

    def _check_progress(self):
        """The end of a run waits for all ranks, so the others may wait for one that freezes while it stops the run."""
        if not any(stop.rank in self.stops_run for stop, _ in self.network.stopped):
            super()._check_progress()

    def check_results(self):
        """Rounds rise, all ranks are on the way to one result, and only a request or lost data end the run early."""
        assert all(rounds == sorted(set(rounds)) for rounds in self.seen.values())
        if self.error is not None:
            return
        newest = self.newest
        if self.kind != "mixed":  # such a rank may end with its own points, before it has taken over another state
            assert all(rank.results[0] == newest.params[: len(rank.results[0])].tolist() for rank in self.living)
        has_stopped = any(rank.rounds.stop_reason for rank in self.ranks if rank.rounds)
        is_complete = any(rank.rounds.round >= self.n_rounds for rank in self.ranks if rank.rounds)
        assert has_stopped or is_complete or self._may_end()
        if not (self.stops_run or self.network.failed or is_complete):
            assert (newest.stop_reason, len(newest.params)) == ("tolerance", self.n_steps)
            if len(self.network.stopped) == 1 and self.holders.copies > 1:
                others = [rank.rounds for rank in self.ranks if rank.number != self.network.stopped[0][0].rank]
                assert any(rounds.stop_reason == "tolerance" for rounds in others), "only a frozen rank has the result"


def _unit(length, point, piece):
    term = np.zeros(length)
    term[piece] = point
    return term


def totals(
    n_pieces, n_ranks, n_rounds, piece_s, stops=(), bytes_per_s=math.inf, latency_s=1e-4, is_uneven=False, **options
):
    """Return a checked run of `Totals`, in which a piece takes ``piece_s(rank, round, time)``."""
    schedule = Schedule(n_ranks, tuple(stops), bytes_per_s=bytes_per_s, latency_s=latency_s, is_uneven=is_uneven)
    return Totals(schedule, PieceHolders(n_pieces, n_ranks), n_rounds, piece_s, **options).run().check()


def random_totals(seed, n_ranks, n_rounds, n_groups=0):
    """Return checked rounds in which some ranks are slow, fail, or are frozen for a while or until the others end."""
    rng = np.random.default_rng(seed)
    slowness = np.where(rng.random(n_ranks) < 0.03, 10.0, rng.uniform(1.0, 1.1, n_ranks))
    n_own, stops = int(rng.integers(1, 8)), []
    for rank in rng.permutation(n_ranks)[: rng.integers(4)].tolist():
        seconds = FOR_EVER if rng.random() < 0.3 else float(rng.choice([0.02, 0.2, LONG_S]))
        # Half of them stop when only some of the others have their sum.
        moment = {"after_sends": int(rng.integers(1, 6))} if rng.random() < 0.5 else {"at_s": rng.uniform(0.0, 0.05)}
        stops.append(Stop(rank, seconds, **moment))
    schedule = Schedule(n_ranks, tuple(stops), dict(enumerate(slowness.tolist())), seed, withheld=0.5)
    holders = PieceHolders(n_own * n_ranks, n_ranks, int(rng.integers(2, 4)), n_groups)
    options = {"length": int(rng.choice([3, 60])), "thread": bool(rng.integers(2)), "sparse": bool(rng.integers(2))}
    return Totals(schedule, holders, n_rounds, **options).run().check()
