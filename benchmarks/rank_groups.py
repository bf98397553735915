"""Sums over many ranks, which add them up in groups: real ones on this machine, and 1,024 simulated ones."""

import os
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from benchmarks.freezing import Freeze
from benchmarks.measuring import Row, Setup, figure
from goco_mpi.config.reading import parse_config
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.simulate.simulated_seconds import simulate_in_time

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

MANY, N_ROUNDS = 64, 16
PIECES_PER_RANK = 15
SLOW, SLOWNESS, FROZEN, FROZEN_S = (5, 10), 10.0, 3, 3.0
"""They are in different groups, so that no piece is on two of these ranks."""
LENGTH = 500
GRADIENT_S = 0.01
FIRST_ROUNDS, ROUNDS = 2, 8
"""Simulated rounds: the first ones include the sum of a matrix, and are left out."""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield rows about real ranks, and then about simulated ones."""
    paces = replace(setup, n_ranks=MANY).call(paces_of, repeats=setup.repeats)
    yield figure(f"{MANY} ranks: pace with two slow ranks and one frozen for 3 s", paces, at_least=0.9)
    ratios = [setup.call(rounds_s, n_groups=4) / setup.call(rounds_s, n_groups=1) for _ in range(setup.repeats)]
    yield figure("8 ranks: time of a sum in 4 groups / in one", ratios, at_most=1.1)
    for name, slow, at_most in (("nobody", [], 0.3), ("1 % of them", list(range(50, 1024, 103)), 2.0)):
        later_ms, n_messages = simulated(1024, slow)
        yield figure(f"1,024 simulated ranks, slow: {name}: round beyond the gradient", later_ms, "ms", at_most)
        yield figure(f"1,024 simulated ranks, slow: {name}: messages of a rank in a round", [n_messages], at_most=70.0)
    case = "1,024 simulated ranks, gradients of 9.5 to 10.5 ms: round beyond the slowest gradient"
    yield figure(case, simulated_uneven(1024), "ms", 0.3)


def paces_of(session: Session, repeats: int) -> list[float]:
    """Return the pace of disturbed sums, relative to that of the sums before them, several times."""
    return [undisturbed / disturbed for undisturbed, disturbed in (disturb(session) for _ in range(repeats))]


def disturb(session: Session) -> tuple[float, float]:
    """Return the time of some sums on a fast rank before ranks are slow and frozen, and during that time."""
    from goco_mpi.exact_sums.driver import PieceSums

    slowness = 1.0

    def work(piece: int) -> np.ndarray:
        time.sleep(slowness / PIECES_PER_RANK)
        return np.full(LENGTH, float(piece))

    pids = session.comm.allgather(os.getpid())
    sums = PieceSums(session, work, range(PIECES_PER_RANK * session.size), 60.0)
    sums()
    times = []
    for is_disturbed in (False, True):
        session.barrier()
        if is_disturbed and session.rank in SLOW:
            slowness = SLOWNESS
        with Freeze(pids[FROZEN], 0.5, FROZEN_S) as freeze:
            if is_disturbed and session.rank == 0:
                freeze.start()
            begin = time.perf_counter()
            for _ in range(N_ROUNDS):
                sums()
            times.append(time.perf_counter() - begin)
            slowness = 1.0
    sums.end()
    return times[0], times[1]


def rounds_s(session: Session, n_groups: int) -> float:
    """Return the time of sums in a number of groups, after a check that all ranks have the same bits."""
    from goco_mpi.exact_sums.driver import PieceSums

    def work(piece: int) -> np.ndarray:
        time.sleep(0.05 / 7)
        return np.sqrt(np.arange(LENGTH) + piece)

    holders = PieceHolders(7 * session.size, session.size, n_groups=n_groups)
    sums = PieceSums(session, work, range(holders.n_pieces), 60.0, holders)
    sums()
    begin = time.perf_counter()
    total = [sums() for _ in range(40)][-1]
    seconds = time.perf_counter() - begin
    sums.end()
    assert total.tobytes() == holders.total(work).tobytes()
    return seconds


def simulated(n_ranks: int, slow: list[int]) -> tuple[list[float], float]:
    """Return the milliseconds of later rounds beyond a gradient, and the messages that a rank sends in each."""
    (_, before), (times_s, after) = (_simulate(n_ranks, slow, n_rounds) for n_rounds in (FIRST_ROUNDS, ROUNDS))
    rounds_s = np.diff(times_s)[FIRST_ROUNDS:]
    return [1e3 * (seconds - GRADIENT_S) for seconds in rounds_s.tolist()], (after - before) / len(rounds_s)


def simulated_uneven(n_ranks: int) -> list[float]:
    """Return the milliseconds of later rounds beyond the slowest gradient, if the ranks' speeds differ by 5 %."""
    gradients_s = GRADIENT_S * np.random.default_rng(0).uniform(0.95, 1.05, (1, n_ranks))
    with tempfile.NamedTemporaryFile(suffix=".txt") as trace:
        np.savetxt(trace.name, gradients_s)
        times_s, _ = _simulate(n_ranks, [], ROUNDS, trace=trace.name)
    return list(1e3 * (np.diff(times_s)[FIRST_ROUNDS:] - gradients_s.max()))


def _simulate(n_ranks: int, slow: list[int], n_rounds: int, **costs: str) -> tuple[list[float], float]:
    """Return the time at the end of each round, and the mean number of messages that a rank has sent in all."""
    experiment: dict[str, Any] = {
        "rounds": n_rounds,
        "data": {
            "source": "synthetic_classification",
            "partition": "in_order",
            "test_fraction": 0.0,
            "intercept": False,
            "synthetic": {"n_samples": 7 * n_ranks, "n_features": LENGTH, "condition_number": 1e4},
        },
        "model": {"kind": "logistic", "l2": 1e-7, "scaled_penalty": False},
        "method": {"kind": "lbfgs", "tolerance": 1e-14},
        "simulate": {"gradient_s": GRADIENT_S, "latency_s": 2e-5, "overhead_s": 3e-6, "bytes_per_s": 1.25e9, **costs},
        "record": {"every": 1},
    }
    if slow:
        experiment["inject"] = {"kind": "slow", "ranks": slow, "factor": SLOWNESS}
    outcome = simulate_in_time(parse_config(experiment), n_ranks).outcome
    return [row["wall_s"] for row in outcome.history], float(np.mean([rank["messages_sent"] for rank in outcome.ranks]))
