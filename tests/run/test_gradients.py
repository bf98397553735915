"""The gradients of one rank, with each policy for late ones."""

from collections.abc import Iterator
from unittest import mock

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from goco_mpi.core.gradient_work import FinishedGradient
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.run.gossip import driver
from goco_mpi.run.gossip.driver import TimedGradientWork

POLICIES = ("drop", "partial", "reuse", "wait")
N_PARAMS = 6


class Clock:
    """A clock that only advances in sleep."""

    now = 0.0

    def perf_counter(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        assert 0.0 < seconds <= driver.SLEEP_S
        self.now += seconds


class ScriptedObjective(LocalObjective):
    """The gradient of shard k is (k + 1) x + 10^k e_k, computed in blocks. Its elements are integers with exact sums.

    Until the last block is computed ``out`` has numbers that would change any result.
    """

    def __init__(self, n_shards: int, n_blocks: int = 1) -> None:
        self.n_params = N_PARAMS
        self.n_shards = n_shards
        self.n_blocks = n_blocks
        self.n_computed = 0

    def term(self, params: np.ndarray, shard: int) -> np.ndarray:
        term = (shard + 1.0) * params
        term[shard % N_PARAMS] += 10.0**shard
        return term

    def gradient_blocks(self, params: np.ndarray, out: np.ndarray, shard: int | None = None) -> Iterator[None]:
        shards = range(self.n_shards) if shard is None else (shard,)
        for k in shards:
            for block in range(self.n_blocks):
                out[:] = -1e9 - k - block
                self.n_computed += 1
                yield
        out[:] = sum((self.term(params, k) for k in shards), start=np.zeros(N_PARAMS))

    def loss(self, params: np.ndarray) -> float:
        raise AssertionError("a gradient needs no loss")

    def reweighted(self, weights: np.ndarray) -> ScriptedObjective:
        raise AssertionError("the weights do not change")


NO_STRAGGLERS = StragglerModel(Injection(), 1)
EVERY_THIRD = StragglerModel(Injection(kind="persistent", ranks=(0,), factor=3.0), 1)
"""Gradients are only finished in the rounds 2, 5, 8, ..."""


def work_on(local: LocalObjective, late: str, stragglers: StragglerModel = NO_STRAGGLERS) -> TimedGradientWork:
    return TimedGradientWork(0, local, stragglers, late)


def point(step: int) -> np.ndarray:
    return np.arange(N_PARAMS) + 100.0 * step


def compute(work: TimedGradientWork, n_blocks: int = 10**9) -> int:
    """Compute up to ``n_blocks`` blocks; return their number."""
    for n_done in range(n_blocks):
        if not work.compute_block():
            return n_done
    return n_blocks


def whole(work: TimedGradientWork, round_: int, step: int) -> FinishedGradient | None:
    """Compute the whole gradient of a round."""
    work.start(point(step), round_, step)
    compute(work)
    return work.finish()


def counts(work: TimedGradientWork) -> tuple[int, int, int]:
    """Return the numbers of complete, partial and late gradients."""
    return work.counts.gradients, work.counts.partial_gradients, work.counts.late_gradients


@pytest.mark.parametrize("late", POLICIES)
@pytest.mark.parametrize("n_blocks", [1, 3])
def test_a_gradient_in_time_is_whole_with_every_policy(late: str, n_blocks: int) -> None:
    local = ScriptedObjective(4, n_blocks)
    work = work_on(local, late)
    for step in range(5):
        gradient = whole(work, round_=2 * step, step=step)
        assert gradient is not None
        np.testing.assert_array_equal(gradient.gradient.vector, local.gradient(point(step)))
        np.testing.assert_array_equal(gradient.gradient.params, point(step))
        assert (gradient.step, gradient.uses) == (step, 0)
        assert sorted(gradient.shards) == ([0, 1, 2, 3] if late == "partial" else [])
    assert counts(work) == (5, 0, 0)


@pytest.mark.parametrize("late", ["drop", "reuse", "wait"])
def test_whole_gradients_take_one_pass_over_all_shards(late: str) -> None:
    work = work_on(ScriptedObjective(4, n_blocks=3), late)
    work.start(point(0), 0, 0)
    assert compute(work) == 12


@pytest.mark.parametrize("late", POLICIES)
def test_parameters_that_change_meanwhile_do_not_change_the_gradient(late: str) -> None:
    # In the middle of its gradient the rank mixes, which changes the parameters in place.
    local = ScriptedObjective(3, n_blocks=2)
    work = work_on(local, late)
    params = point(1)
    work.start(params, 0, 0)
    while work.compute_block():
        params += 7.0
    gradient = work.finish()
    assert gradient is not None
    np.testing.assert_array_equal(gradient.gradient.params, point(1))
    np.testing.assert_array_equal(gradient.gradient.vector, local.gradient(point(1)))


def test_drop_ignores_a_late_gradient() -> None:
    local = ScriptedObjective(4)
    work = work_on(local, "drop")
    work.start(point(0), 0, 0)
    compute(work, 3)
    assert work.cut() is None
    assert work.last is None
    assert counts(work) == (0, 0, 1)
    # The next gradient does not include any of it.
    gradient = whole(work, 1, 1)
    assert gradient is not None
    np.testing.assert_array_equal(gradient.gradient.vector, local.gradient(point(1)))
    assert work.last is None
    assert counts(work) == (1, 0, 1)


@pytest.mark.parametrize("late", ["drop", "partial"])
def test_a_script_makes_gradients_late(late: str) -> None:
    work = work_on(ScriptedObjective(4), late, EVERY_THIRD)
    finished = [whole(work, round_, round_) is not None for round_ in range(9)]
    assert finished == [False, False, True] * 3
    assert counts(work) == (3, 0, 6)


@pytest.mark.parametrize("late", POLICIES)
def test_a_rank_without_shards_is_never_late(late: str) -> None:
    work = work_on(ScriptedObjective(0), late, EVERY_THIRD)
    for round_ in range(9):
        whole(work, round_, round_)
    work.start(point(9), 9, 9)
    work.cut()
    assert counts(work)[1:] == (0, 0)


def test_with_wait_no_scripted_gradient_is_late() -> None:
    work = work_on(ScriptedObjective(4), "wait", EVERY_THIRD)
    assert all(whole(work, round_, round_) is not None for round_ in range(9))
    assert counts(work) == (9, 0, 0)


@given(
    n_shards=st.integers(1, 6),
    n_blocks=st.integers(1, 3),
    round_=st.integers(0, 10_000),
    work_s=st.sampled_from([0.0, 2e-3]),
    data=st.data(),
)
def test_a_partial_gradient_is_the_sum_of_the_finished_shards(
    n_shards: int, n_blocks: int, round_: int, work_s: float, data: st.DataObject
) -> None:
    local = ScriptedObjective(n_shards, n_blocks)
    lasting = StragglerModel(Injection(work_s=work_s), 1)
    with mock.patch.object(driver, "time", Clock()):
        work = work_on(local, "partial", lasting)
        work.start(point(2), round_, 2)  # leaves numbers in the buffers
        n_all = compute(work)
        n_before_cut = data.draw(st.integers(0, n_all), label="blocks before the gradient is cut")
        local.n_computed = 0
        work.start(point(3), round_, 3)
        assert compute(work, n_before_cut) == n_before_cut
        gradient = work.cut()
    n_whole = local.n_computed // n_blocks
    if gradient is None:
        assert n_whole <= 1  # no shard was added yet
        assert counts(work) == (0, 0, 1)
        return
    # A shard counts when it is added to the sum, at the latest with the first block of the next shard.
    assert n_whole - 1 <= len(gradient.shards) <= n_whole
    assert gradient.shards == lasting.shard_order(0, round_, n_shards)[: len(gradient.shards)]
    expected = sum((local.term(point(3), k) for k in gradient.shards), start=np.zeros(N_PARAMS))
    np.testing.assert_array_equal(gradient.gradient.vector, expected)
    np.testing.assert_array_equal(gradient.gradient.params, point(3))
    assert gradient.step == 3
    assert counts(work) == ((1, 0, 0) if len(gradient.shards) == n_shards else (0, 1, 0))


def test_partial_gradients_take_the_shards_in_random_order() -> None:
    work = work_on(ScriptedObjective(5), "partial")
    firsts = []
    for round_ in range(60):
        work.start(point(0), round_, round_)
        compute(work, 2)
        gradient = work.cut()
        assert gradient is not None
        firsts += gradient.shards
    # 60 draws out of 5 miss one of them with a probability below 5 * 0.8^60 < 1e-5.
    assert len(firsts) == 60
    assert set(firsts) == set(range(5))


def test_a_scripted_partial_gradient_computes_only_the_scripted_shards() -> None:
    stragglers = StragglerModel(Injection(kind="bernoulli", probability=0.7), 1, seed=4)
    local = ScriptedObjective(5)
    work = work_on(local, "partial", stragglers)
    expected = [stragglers.shards_finished(0, round_, 5) for round_ in range(50)]
    for round_, n_finished in enumerate(expected):
        before = local.n_computed
        gradient = whole(work, round_, round_)
        assert local.n_computed - before == n_finished
        assert (gradient is None) == (n_finished == 0)
        if gradient is not None:
            assert gradient.shards == stragglers.shard_order(0, round_, 5)[:n_finished]
    n_whole, n_late = expected.count(5), expected.count(0)
    assert counts(work) == (n_whole, 50 - n_whole - n_late, n_late)
    assert min(counts(work)) > 0  # the script has all kinds of rounds


def test_reuse_has_no_gradient_before_the_first() -> None:
    work = work_on(ScriptedObjective(3), "reuse", EVERY_THIRD)
    assert work.last is None
    assert [whole(work, round_, round_) for round_ in (0, 1)] == [None, None]
    assert counts(work) == (0, 0, 2)


def test_reuse_keeps_the_last_gradient_while_computing_the_next() -> None:
    local = ScriptedObjective(3, n_blocks=2)
    work = work_on(local, "reuse")
    last = None
    for step in range(6):
        kept = None if last is None else last.gradient.vector.copy()
        work.start(point(step), step, step)
        while work.compute_block():
            assert work.last is last
            if last is not None:
                np.testing.assert_array_equal(last.gradient.vector, kept)
                np.testing.assert_array_equal(last.gradient.params, point(step - 1))
        gradient = work.finish()
        assert gradient is not None
        assert gradient is not last
        assert work.last is gradient
        np.testing.assert_array_equal(gradient.gradient.vector, local.gradient(point(step)))
        assert gradient.step == step
        last = gradient


def test_reuse_replaces_a_cut_gradient_by_the_last_one() -> None:
    local = ScriptedObjective(3)
    work = work_on(local, "reuse")
    first = whole(work, 0, 0)
    work.start(point(1), 1, 1)
    compute(work, 2)
    assert work.cut() is first is not None
    np.testing.assert_array_equal(first.gradient.vector, local.gradient(point(0)))
    assert counts(work) == (1, 0, 1)


def test_reuse_replaces_a_scripted_late_gradient_by_the_last_one() -> None:
    local = ScriptedObjective(3)
    work = work_on(local, "reuse", EVERY_THIRD)
    found = [whole(work, round_, round_) for round_ in range(9)]
    assert found[2] is found[3] is found[4]
    assert found[5] is found[6] is found[7]
    for gradient, step in ((found[4], 2), (found[7], 5), (found[8], 8)):
        assert gradient is not None
        assert gradient.step == step
    assert counts(work) == (3, 0, 6)
    # The last gradient is unchanged. It may use the buffers of older ones.
    assert found[8] is not None
    np.testing.assert_array_equal(found[8].gradient.vector, local.gradient(point(8)))
    np.testing.assert_array_equal(found[8].gradient.params, point(8))


def test_a_late_gradient_does_not_change_the_stored_one() -> None:
    local = ScriptedObjective(3)
    work = work_on(local, "reuse", EVERY_THIRD)
    for round_ in range(5):
        gradient = whole(work, round_, round_)
        if round_ >= 2:
            assert gradient is not None
            np.testing.assert_array_equal(gradient.gradient.vector, local.gradient(point(2)))
            np.testing.assert_array_equal(gradient.gradient.params, point(2))


@pytest.mark.parametrize("late", POLICIES)
def test_artificial_work_sleeps_in_short_blocks(late: str, monkeypatch: pytest.MonkeyPatch) -> None:
    clock = Clock()
    monkeypatch.setattr(driver, "time", clock)
    local = ScriptedObjective(4)
    stragglers = StragglerModel(Injection(kind="slow", ranks=(0,), factor=10.0, work_s=2e-3), 1)
    work = work_on(local, late, stragglers)
    work.start(point(0), 0, 0)
    n_blocks = compute(work)
    assert clock.now == pytest.approx(20e-3)
    assert n_blocks >= 20e-3 / driver.SLEEP_S
    assert work.finish() is not None
    # The sleep is spread over the shards, so that half of them take half of the time.
    start = clock.now
    work.start(point(1), 1, 1)
    while clock.now < start + 10.5e-3:
        assert work.compute_block()
    gradient = work.cut()
    if late == "partial":
        assert gradient is not None
        assert len(gradient.shards) == 2
