"""The sum of the gradients of one step, with messages that a test delivers."""

from collections import deque

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.partial_means.rules import step_sum
from goco_mpi.partial_means.rules.step_orders import Kind
from goco_mpi.partial_means.rules.step_sum import MeanRoom, StepSum
from goco_mpi.protocol.array_messages import Message, decode, encode


def members(n_ranks: int, n_numbers: int, dtype: str, halves: bool = False) -> list[StepSum]:
    """Return the sum of each rank."""
    ranks = range(n_ranks)
    boxes: list[dict[int, deque[Message]]] = [{other: deque() for other in ranks if other != one} for one in ranks]
    means = np.empty((n_ranks, n_numbers), dtype)
    return [StepSum(1, tuple(ranks), rank, means[rank], boxes[rank], lambda: False, halves) for rank in ranks]


def deliver(sums: list[StepSum]) -> int:
    """Deliver all messages, as MPI would; return how many."""
    n_messages = 0
    while pending := [
        (rank, other, box.popleft()) for rank, one in enumerate(sums) for other, box in one._outboxes.items() if box
    ]:
        for _, other, message in pending:
            arrived = decode(encode(message))
            if (room := sums[other].room_for(arrived)) is not None:
                room[:] = arrived.value
                arrived = arrived._replace(value=room)
            sums[other].receive(arrived)
        n_messages += len(pending)
    return n_messages


@settings(max_examples=60, deadline=None)
@given(
    st.integers(1, 5),
    st.integers(0, 40),
    st.sampled_from(["float32", "float64"]),
    st.booleans(),
    st.integers(0, 2**31),
    st.sampled_from([16, 100, 2**22]),
    st.sampled_from([0, 7, 2**14]),
)
def test_all_members_get_the_mean_of_the_gradients_that_count(
    n_ranks: int, n_numbers: int, dtype: str, halves: bool, seed: int, bucket_bytes: int, n_exact: int
) -> None:
    rng = np.random.default_rng(seed)
    gradients = rng.standard_normal((n_ranks, n_numbers)).astype(dtype)
    counts = rng.random(n_ranks) < 0.7
    gradients[~counts] = np.nan
    expected = gradients[counts].mean(axis=0, dtype=np.float64) if counts.any() else np.zeros(n_numbers)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(step_sum, "BUCKET_BYTES", bucket_bytes)
        patch.setattr(step_sum, "N_EXACT", n_exact)
        sums = members(n_ranks, n_numbers, dtype, halves)
        for rank in rng.permutation(n_ranks):
            if counts[rank]:
                sums[rank].begin(gradients[rank], int(rng.integers(0, n_numbers + 1)))
            sums[rank].finish(gradients[rank], 0.5, bool(counts[rank]), b"")
            deliver(sums)
    means = np.array([one_mean(one, gradients[0].copy()) for one in sums])
    assert all(one.counted == np.flatnonzero(counts).tolist() for one in sums)
    assert len({mean.tobytes() for mean in means}) == 1
    np.testing.assert_allclose(means[0], expected, rtol=0.02 if halves else 1e-5, atol=0.05 if halves else 1e-6)


def one_mean(one: StepSum, out: np.ndarray) -> np.ndarray:
    assert not one.without_part
    assert not one.without_sum
    one.write_mean(out)
    return out


def test_bfloat16_halves_the_messages_and_keeps_the_last_numbers() -> None:
    n_bytes = []
    gradient = np.full(200_000, np.float32(1.0 + 2.0**-20))
    for halves in (False, True):
        sums = members(2, len(gradient), "float32", halves)
        for one in sums:
            one.finish(gradient, 0.5, counts=True, note=b"")
        n_bytes.append(sum(message.value.nbytes for message in sums[0]._outboxes[1]))
        deliver(sums)
        mean = one_mean(sums[0], gradient.copy())
    assert n_bytes[1] < 0.55 * n_bytes[0]
    assert mean[0] == 1.0
    assert mean[-1] == gradient[-1]


def test_the_first_bucket_is_added_up_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(step_sum, "BUCKET_BYTES", 80)
    sums = members(3, 30, "float64")
    for one in sums:
        one.begin(np.ones(30), 9)
    assert deliver(sums) == 0
    for one in sums:
        one.begin(np.ones(30), 15)
    assert deliver(sums) == 3 * 2 * 2  # each rank sends a part, and a sum, to two others
    assert all(one.without_sum for one in sums)


class Scattered:
    """A gradient whose tensors lie apart."""

    def __init__(self, numbers, cuts):
        self.numbers, self.cuts, self.mean = numbers, cuts, None

    def __len__(self):
        return len(self.numbers)

    def __getitem__(self, part):
        return np.split(self.numbers[part], [cut - part.start for cut in self.cuts if part.start < cut < part.stop])

    def __setitem__(self, part, values):
        self.mean = values


@pytest.mark.parametrize("halves", [False, True])
def test_tensors_leave_without_a_copy_and_may_arrive_in_any_order(halves, monkeypatch):
    for name, value in (("BUCKET_BYTES", 120), ("MIN_PIECE_BYTES", 1), ("N_EXACT", 30)):
        monkeypatch.setattr(step_sum, name, value)
    numbers = 3 * np.random.default_rng(0).integers(20, size=(3, 90)).astype(np.float32)
    sums, gradients = (
        members(3, 90, "float32", halves),
        list(map(Scattered, numbers, ([4, 13, 15, 44], [14], []), strict=False)),
    )
    for one, gradient in zip(sums, gradients, strict=True):
        one.finish(gradient, 0.5, True, b"")
    shared = [len(sent.value) for sent in sums[0]._outboxes[1] if np.shares_memory(sent.value, numbers)]
    assert shared == ([] if halves else [3, 2, 5, 4, 6])
    sums[0]._outboxes[1].reverse()
    deliver(sums)
    for one in sums:
        np.testing.assert_allclose(one_mean(one, np.empty(90)), numbers.mean(axis=0), rtol=1e-6)


def test_a_sum_arrives_in_its_place_which_a_gradient_may_keep_when_all_have_the_mean(monkeypatch):
    monkeypatch.setattr(step_sum, "BUCKET_BYTES", 120)
    sums, gradient = members(3, 30, "float64"), Scattered(np.arange(30.0), [])
    room = sums[0].room_for(Message(Kind.SUM, 1, 4, np.empty(5)))
    for one in sums:
        one.finish(gradient, 0.5, True, b"")
    may_keep = []
    for one in sums:
        one.confirm()
        deliver(sums)
        sums[0].write_mean(gradient)
        may_keep.append(gradient.mean.flags.writeable)
    assert may_keep == [False, False, True]
    np.testing.assert_allclose(room, [5, 6, 7, 8, 9])


def test_the_memory_of_a_mean_is_used_again_only_without_a_view_of_it():
    room, dtype = MeanRoom(), np.dtype(np.float32)
    view = room.for_step(100, dtype)[10:][:5].view(np.uint8)
    second = room.for_step(100, dtype)
    assert not np.shares_memory(view, second)
    assert second.ctypes.data % 64 == 0
    memory = np.asarray(second.base)
    del second
    assert np.shares_memory(memory, room.for_step(100, dtype))
