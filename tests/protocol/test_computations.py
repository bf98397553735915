"""Computations on ranks that round differently, in simulated time."""

import numpy as np
import pytest
from mixed_ranks import Rank, Schedule, check, judge, solve
from small_problems import PROBLEMS

from goco_mpi.core.standby.piece_holders import PieceHolders
from goco_mpi.core.sums import Computation, Sum, agreed, checksum
from goco_mpi.errors import RunError

LONG_S = 100.0


def ranks_of(n_ranks, mixed):
    return [Rank(number, (number + 1) * mixed) for number in range(n_ranks)]


@pytest.mark.parametrize("seed", range(3 * len(PROBLEMS)))
def test_random_schedules_end_at_the_optimum_with_equal_bits(seed):
    judge(seed)


@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize(("n_ranks", "frozen"), [(2, 0), (2, 1), (3, 0), (8, 0), (8, 5)])
def test_the_others_end_while_a_rank_is_frozen(n_ranks, frozen, mixed):
    problems, ranks = [PROBLEMS["logistic"](0), PROBLEMS["lasso"](1)], ranks_of(n_ranks, mixed)
    ranks[frozen].frozen = [(0.02, LONG_S)]
    solve(problems, PieceHolders(2 * n_ranks, n_ranks), ranks)
    check(problems, ranks)
    assert [rank.number for rank in ranks if rank.ended_s[-1] >= LONG_S] == [frozen]
    assert {rank.rules.is_mixed for rank in ranks} == {mixed}


@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize(("n_ranks", "failed"), [(2, 0), (3, 0), (6, 3)])
def test_the_others_end_without_a_failed_rank(n_ranks, failed, mixed):
    problems, ranks = [PROBLEMS["softmax"](0), PROBLEMS["pca"](1)], ranks_of(n_ranks, mixed)
    solve(problems, PieceHolders(2 * n_ranks, n_ranks), ranks, failed={failed: 0.02})
    assert not ranks.pop(failed).results
    check(problems, ranks)


def test_equal_ranks_agree_only_on_each_result():
    problems, ranks = [PROBLEMS["poisson"](0), PROBLEMS["wide"](1)], ranks_of(4, mixed=False)
    solve(problems, PieceHolders(8, 4), ranks)
    assert [rank.rules.agreement.number for rank in ranks] == [2] * 4


def run_each(algorithm, n_ranks, name=lambda rank: "test"):
    def program(rank, rules):
        rank.computation = Computation(name(rank.number), lambda: algorithm(rank.number))
        yield from rules.run(rank.computation)
        rank.results.append(rank.computation.outcome)

    return [rank.results for rank in Schedule(PieceHolders(n_ranks, n_ranks), ranks_of(n_ranks, False), program).ranks]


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
