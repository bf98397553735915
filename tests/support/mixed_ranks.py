"""Ranks that run computations in simulated time, each with rounding errors of its own, and late or frozen at random.

``make soak SOAK=schedules`` judges many seeded schedules.
"""

import contextlib
import pickle
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from unittest import mock

import numpy as np
from network import Schedule, Stop
from small_problems import PROBLEMS
from sum_runs import SumRun

from goco_mpi.compute import fused
from goco_mpi.core.exact_solver import Lbfgs
from goco_mpi.exact_sums.rules import sum_messages
from goco_mpi.linear.solvers import checks, line_search, preconditioner, step_history
from goco_mpi.pieces.column_terms import ColumnTerm
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.terms import dense


def rounded(values, processor):
    """Return numbers with the rounding errors of a kind of processor. Those of kind 0 and whole numbers have none."""
    values = np.array(values, np.float64)
    if not processor:
        return values
    ulps = (np.atleast_1d(values).view(np.uint64) * np.uint64(0x9E3779B97F4A7C15 * processor % 2**64 | 1)) >> 62
    return np.where(values == np.round(values), values, values * (1.0 + (ulps.reshape(values.shape) - 1.0) * 2.0**-52))


class Solving(SumRun):
    """Ranks that solve one problem after the other. ``processors`` has the kind of each rank's rounding."""

    def __init__(self, schedule, holders, problems, processors):
        super().__init__(schedule, holders)
        self.problems, self.processors = problems, processors

    def run(self):
        limits = {name: value for problem in self.problems for name, value in problem.limits.items()}
        with contextlib.ExitStack() as stack:
            for name, value in limits.items():
                stack.enter_context(mock.patch(name, value))
            stack.enter_context(self._own_arithmetic())
            return super().run()

    def program(self, rank):
        for problem in self.problems:
            computation = problem.computation(self.holders.n_pieces)
            yield from self.compute(rank, computation, partial(_term, computation, self.processors[rank.number]))

    @contextlib.contextmanager
    def _own_arithmetic(self):
        """Give the vectors, factors and eigenvectors of a solver the rounding errors of the rank that is running."""

        def own(values):
            return rounded(values, self.processors[self.network.running])

        def combine(*assignments, **options):
            found = fused.combine(*assignments, **options)
            for out, products in assignments:
                if any(abs(product[0]) != 1.0 or len(product) > 2 for product in products):  # plain sums are exact
                    out[...] = own(out)
            return own(found)

        def eigh(matrix, eigh=np.linalg.eigh):
            values, vectors = eigh(own(matrix))
            return values, vectors * (-1.0) ** (np.arange(len(values)) * self.processors[self.network.running])

        with contextlib.ExitStack() as stack:
            for module in (checks, line_search, preconditioner, step_history):
                stack.enter_context(mock.patch.object(module, "combine", combine))
            cholesky = np.linalg.cholesky
            stack.enter_context(mock.patch.object(np.linalg, "cholesky", lambda matrix: own(cholesky(matrix))))
            stack.enter_context(mock.patch.object(np.linalg, "eigh", eigh))
            yield

    def identity(self, choice):
        return choice[:2]

    def check_results(self):
        """Check that all ranks have ended with the same bits, and that these are the optimum."""
        assert self.error is None, self.error
        for number, problem in enumerate(self.problems):
            found = [problem.numbers(rank.results[number]) for rank in self.living]
            assert len({pickle.dumps([np.asarray(part).tobytes() for part in one]) for one in found}) == 1
            problem.check(self.living[0].results[number])


class SolvingInRounds(Solving):
    """Ranks that fit one linear model in the rounds of ``goco run``."""

    n_rounds = 1000

    def observers(self, rank):
        return ()

    def program(self, rank):
        (linear,) = self.problems
        problem = linear.problem(self.holders.n_pieces)
        run = Lbfgs(linear.tolerance).start(np.zeros(problem.objective.n_params), SimpleNamespace(terms=problem))
        term = partial(_term, run, self.processors[rank.number])
        yield from self.take_rounds(rank, run, self.n_rounds, self.observers(rank), term)

    def check_results(self):
        """Check that the result is the optimum."""
        assert self.error is None, self.error
        self.problems[0].check(replace(self.newest.computation.result(), params=self.newest.params))


def _term(computation, processor, piece):
    term = computation.term(piece)
    if isinstance(term, ColumnTerm):
        tables = tuple((columns, rounded(values, processor)) for columns, values in term.tables)
        return replace(term, tables=tables, rest=rounded(term.rest, processor))
    return rounded(dense(term), processor)


def solve(problems, n_ranks, mixed=False, stops=(), n_groups=0, kind=Solving, **options):
    """Return the living ranks of a checked run, in which all ranks round differently or none."""
    holders, processors = PieceHolders(2 * n_ranks, n_ranks, n_groups=n_groups), (1 + np.arange(n_ranks)) * mixed
    return kind(Schedule(n_ranks, tuple(stops), **options), holders, problems, processors.tolist()).run().check().living


def judge(seed, names, max_ranks=40):
    """Run a random schedule, and return whether its ranks have found that they are mixed.

    They solve the first of the named problems, and then those that have the same limits.
    """
    rng = np.random.default_rng(seed)
    n_ranks = int(rng.integers(*[(2, 4), (4, 9), (9, 20), (20, 41)][rng.choice(4, p=[0.5, 0.35, 0.1, 0.05])]))
    n_ranks = min(n_ranks, max_ranks)
    n_own = int(rng.integers(1, 4 if n_ranks < 9 else 2))
    holders = PieceHolders(n_own * n_ranks, n_ranks, copies=int(rng.choice([2, 2, 3])))
    processors = [
        1 + np.arange(n_ranks),  # all differ
        1 + np.arange(n_ranks),
        rng.permutation(n_ranks) % 2,  # two generations
        np.arange(n_ranks) == rng.integers(n_ranks),  # one old node
        np.zeros(n_ranks),
    ][rng.integers(5)]
    slowness, stops = dict(enumerate(rng.uniform(1.0, 1.2, n_ranks).tolist())), []
    for rank in rng.choice(n_ranks, rng.integers(3)).tolist():
        slowness[rank] = float(rng.choice([1.0, 3.0, 10.0]))
        stops.append(Stop(rank, float(rng.choice([0.0, 0.01, 0.1, 5.0])), at_s=0.0))
    for rank in rng.choice(n_ranks, rng.integers(5)).tolist():
        begin_s = float(rng.choice([0.02, 0.3, 2.0]) * rng.random())
        stops.append(Stop(rank, float(rng.choice([0.003, 0.05, 0.4, 1.1, 30.0])), at_s=begin_s))
    problems = [PROBLEMS[name](seed + bool(place)) for place, name in enumerate(names)]
    problems = [problem for problem in problems if problem.limits == problems[0].limits]
    with mock.patch.object(sum_messages, "MAX_WHOLE_SIZE", int(rng.choice([8, 2000]))):
        schedule = Schedule(n_ranks, tuple(stops), slowness, seed, late_work=float(rng.choice([0.0, 0.0, 0.1])))
        run = Solving(schedule, holders, problems, list(map(int, processors))).run()
    return run.check().ranks[0].rules.is_mixed
