"""Computations on ranks that round differently, in simulated time."""

import zlib

import numpy as np
import pytest
from mixed_ranks import judge, solve
from network import FOR_EVER, LONG_S, Schedule, Stop
from small_problems import PROBLEMS
from sum_runs import SumRun

from goco_mpi.errors import RunError
from goco_mpi.linear.solvers.line_search import LineSearch
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.sums import Computation, Sum, agreed, checksum


@pytest.mark.medium
@pytest.mark.parametrize(
    ("name", "draw"),
    [
        pytest.param(name, draw, marks=[pytest.mark.medium] * name.endswith("in slices"))
        for name in PROBLEMS
        for draw in range(1 if name.endswith("in slices") else 2)
    ],
)
def test_random_schedules_end_at_the_optimum_with_equal_bits(name, draw):
    judge(zlib.crc32(name.encode()) + draw, [name, "lasso", "wide", "in slices"], max_ranks=9)


@pytest.mark.medium
def test_mixed_ranks_reach_the_tolerance_after_a_stall_in_slices(monkeypatch):
    """The members of a team drift apart, so that one loss can be too low. All later steps are then rejected."""
    try_step, lowered = LineSearch.try_step, []

    def with_low_loss(search, gradient_at, l2, noise, quadratic, slices):
        is_accepted = yield from try_step(search, gradient_at, l2, noise, quadratic, slices)
        if is_accepted and not slices.are_whole and (yield from agreed(abs(search.slope) < 2e-9)):
            search.value -= 1e-7
            lowered.append(search.value)
        return is_accepted

    monkeypatch.setattr(LineSearch, "try_step", with_low_loss)
    solve([PROBLEMS["few rows in slices"](40)], 4, mixed=True)
    assert lowered


@pytest.mark.medium
@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize(("n_ranks", "frozen"), [(2, 0), (2, 1), (3, 0), (8, 0), (8, 5)])
def test_the_others_end_while_a_rank_is_frozen(n_ranks, frozen, mixed):
    problems = [PROBLEMS["logistic"](0), PROBLEMS["lasso"](1)]
    ranks = solve(problems, n_ranks, mixed, [Stop(frozen, LONG_S, at_s=0.02)])
    assert [rank.number for rank in ranks if rank.ended_s[-1] >= LONG_S] == [frozen]
    assert {rank.rules.is_mixed for rank in ranks} == {mixed}


@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize(("n_ranks", "failed"), [(2, 0), (3, 0), (6, 3)])
def test_the_others_end_without_a_failed_rank(n_ranks, failed, mixed):
    problems = [PROBLEMS["softmax"](0), PROBLEMS["pca"](1)]
    ranks = solve(problems, n_ranks, mixed, [Stop(failed, FOR_EVER, at_s=0.02)])
    assert [len(rank.results) for rank in ranks] == [2] * (n_ranks - 1)


def test_equal_ranks_agree_only_on_each_result():
    problems = [PROBLEMS["poisson"](0), PROBLEMS["wide"](1)]
    ranks = solve(problems, 4)
    assert [rank.rules.agreement.number for rank in ranks] == [2] * 4


def run_each(algorithm, n_ranks, name=lambda rank: "test"):
    run = SumRun(Schedule(n_ranks), PieceHolders(n_ranks, n_ranks))
    run.program = lambda rank: run.compute(rank, Computation(name(rank.number), lambda: algorithm(rank.number)))
    if run.run().error is not None:
        raise run.error
    return [rank.results for rank in run.ranks]


@pytest.mark.parametrize("n_ranks", [2, 3, 7])
def test_ranks_that_propose_other_lengths_use_one(n_ranks):
    def algorithm(rank):
        length = yield from agreed(rank + 1)
        return (yield Sum("ones", lambda piece: np.ones(length))).tolist()

    (first,), *others = run_each(algorithm, n_ranks)
    assert set(first) == {n_ranks}
    assert others == [[first]] * (n_ranks - 1)


def test_ranks_in_different_computations_raise_an_error():
    def algorithm(rank):
        return (yield Sum("ones", lambda piece: np.ones(1)))

    with pytest.raises(RunError, match="same calls"):
        run_each(algorithm, 3, name=lambda rank: "PCA" if rank else "fit")


def test_ranks_in_different_stages_raise_an_error():
    def algorithm(rank):
        return (yield Sum("Hessian" if rank else "gradient", lambda piece: np.ones(1)))

    with pytest.raises(RunError, match="takes another sum"):
        run_each(algorithm, 3)


@pytest.mark.parametrize("shape", [(3, 4), (100, 120)])
@pytest.mark.parametrize("dtype", [np.float64, np.float32, np.int64, bool])
def test_a_checksum_ignores_how_equal_arrays_are_stored(shape, dtype):
    values = np.random.default_rng(0).integers(0, 2, shape).astype(dtype)
    received = np.frombuffer(values.tobytes(), dtype).reshape(shape)
    equal = [values, received, np.asfortranarray(values), np.repeat(values, 2, axis=1)[:, ::2]]
    assert len({checksum({"point": (one, 1.5)}) for one in equal}) == 1
    changed = values.copy()
    changed[-1, -1] = not changed[-1, -1]
    others = [values, changed, values.reshape(shape[::-1]), values.view(np.uint8)]
    assert len(set(map(checksum, others))) == len(others)
