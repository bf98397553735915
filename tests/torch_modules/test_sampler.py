"""The samples of ranks with different speeds, without MPI."""

import itertools
import json
from pathlib import Path

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.errors import InputError  # noqa: E402
from goco_mpi.torch import Sampler  # noqa: E402
from goco_mpi.torch.sampler import notice_of_hosts  # noqa: E402


def draw(samplers: list[Sampler], speeds: list[int], batch: int, n_epochs: int) -> np.ndarray:
    """Train on all ranks: in each step some are ready. Return how often each sample was drawn."""
    n_seen = np.zeros(samplers[0]._size)
    iterators = [iter(one) for one in samplers]
    goal = samplers[0].seen.sum() + n_epochs * len(n_seen)
    step = 0
    while samplers[0].seen.sum() < goal:
        step += 1
        counts = np.zeros(len(samplers))
        for rank, speed in enumerate(speeds):
            if step % speed == 0:
                for _ in range(batch):
                    sample = next(iterators[rank], None)
                    if sample is None:  # the next epoch
                        iterators[rank] = iter(samplers[rank])
                        sample = next(iterators[rank])
                    n_seen[sample] += 1
                counts += samplers[rank].take_pending()
        for one in samplers:
            one.load_state_dict({"seen": one.seen + counts})
    return n_seen


def samplers_of(n_ranks: int, size: int = 800, replicas: int = 2) -> list[Sampler]:
    samplers = [Sampler(range(size), replicas, shards="in_order") for _ in range(n_ranks)]
    for rank, one in enumerate(samplers):
        one.attach(rank, n_ranks)
    return samplers


def test_a_slow_rank_does_not_leave_its_samples_out() -> None:
    samplers = samplers_of(4)
    n_seen = draw(samplers, [1, 1, 1, 10], 5, 20)
    shards = n_seen.reshape(4, -1).mean(axis=1)
    assert shards.min() > 0.95 * shards.max()
    assert n_seen.min() >= 5
    assert n_seen.mean() == pytest.approx(20, abs=1)


def test_an_epoch_is_not_empty_after_a_large_step() -> None:
    (sampler,) = samplers_of(1, size=10)
    n_drawn = []
    for _ in sampler.epochs(7):
        n_drawn.append(len(list(zip(sampler, range(25), strict=False))))
        sampler.seen += 25  # more than two epochs
    assert n_drawn == [10, 10, 10]


def test_checkpoint_of_another_program_can_be_continued() -> None:
    sampler = Sampler(range(10))
    sampler.load_state_dict({"seen": [30]})
    sampler.attach(1, 4)
    assert next(sampler.epochs(5)) == 3


@pytest.mark.parametrize("replicas", [1, 2, 3, 4])
def test_equally_fast_ranks_see_each_sample_once_in_an_epoch(replicas: int) -> None:
    samplers = samplers_of(4, 960, replicas)
    for _ in range(2):
        assert set(draw(samplers, [1] * 4, 5, 1)) == {1.0}


def test_an_epoch_with_a_slow_rank_misses_few_samples() -> None:
    n_seen = draw(samplers_of(8, size=8000), [1, 1, 1, 10, 1, 1, 1, 1], 5, 1)
    assert (n_seen == 0).sum() <= 2 * 8 * 5  # the samples of two steps


def test_a_checkpoint_within_an_epoch_continues_with_the_other_samples() -> None:
    (before,), (after,) = samplers_of(1, size=10), samplers_of(1, size=10)
    first = list(itertools.islice(before, 4))
    after.load_state_dict({"seen": before.take_pending()})
    assert sorted(first + list(itertools.islice(after, 6))) == list(range(10))


@pytest.mark.parametrize("n_ranks", [2, 4, 5])
def test_any_number_of_ranks_continues_from_a_checkpoint(n_ranks: int, tmp_path: Path) -> None:
    before = samplers_of(4)
    draw(before, [1, 1, 1, 10], 5, 2)
    torch.save(before[0].state_dict(), tmp_path / "checkpoint.pt")
    after = [Sampler(range(800)) for _ in range(n_ranks)]
    for rank, one in enumerate(after):
        one.load_state_dict(torch.load(tmp_path / "checkpoint.pt"))
        one.attach(rank, n_ranks)
        assert one.seen.sum() == pytest.approx(before[0].seen.sum())
        assert next(one.epochs(3)) == 2
        assert list(one.epochs(2)) == []
    drawn = len(list(zip(after[0], range(10_000), strict=False)))
    assert drawn == len(after[0])  # a pass in which nothing counts
    draw(after, [1] * n_ranks, 5, 1)


@pytest.mark.parametrize("n_ranks", [6, 7])
@pytest.mark.parametrize("n_finished", [1, 3])
def test_other_numbers_of_ranks_do_not_repeat_an_epoch(n_ranks: int, n_finished: int) -> None:
    sampler = Sampler(range(2000))
    sampler.load_state_dict({"seen": [n_finished * 2000]})
    sampler.attach(0, n_ranks)
    assert next(sampler.epochs(5)) == n_finished


def train(state, size, speeds, batch, n_steps=None, n_epochs=1, hosts="", **options):
    """Continue on as many ranks as there are speeds; return the batches in their order, and a state through JSON."""
    samplers, batches, step = [Sampler(range(size), **options) for _ in speeds], [], 0
    for rank, one in enumerate(samplers):
        one.load_state_dict(state or {"seen": [0]})
        one.attach(rank, len(speeds), hosts)

    def batches_of(sampler):
        for _ in sampler.epochs(n_epochs):
            yield from torch.utils.data.BatchSampler(sampler, batch, drop_last=False)

    loaders = list(map(batches_of, samplers))
    while step != n_steps:
        drawn = {rank: next(loaders[rank], []) for rank, speed in enumerate(speeds) if step % speed == 0}
        if not any(drawn.values()):
            break
        batches, step = batches + list(drawn.values()), step + 1
        for rank, report in [(rank, samplers[rank].take_report()) for rank in drawn]:
            for one in samplers:
                one.count(rank, report)
    return batches, json.loads(json.dumps(samplers[0].state_dict()))


@pytest.mark.parametrize("replicas", [1, 2])
def test_an_epoch_resumed_many_times_has_all_samples(replicas):
    for seed in range(10):
        rng, state, used = np.random.default_rng(seed), None, []
        size, batch = int(rng.integers(900, 1100)), int(rng.integers(1, 8))
        for _ in range(5):
            speeds = [1, *rng.choice([1, 1, 5], rng.integers(5))]
            batches, state = train(state, size, speeds, batch, 2, replicas=replicas, seed=int(rng.integers(2)))
            used += itertools.chain(*batches)
        assert len(set(used)) == len(used)
        used += itertools.chain(*train(state, size, [1] * 6, batch, replicas=replicas)[0])
        assert set(used) == set(range(size))
        assert len(used) < 1.15 * size


@pytest.mark.parametrize("n_steps", [1, 9, 10, 11, 17])
@pytest.mark.parametrize("replicas", [2, 3])
def test_the_same_ranks_continue_with_the_same_batches(n_steps, replicas):
    options = {"n_epochs": 3, "replicas": replicas}
    first, state = train(None, 200, [1] * 3, 7, n_steps, **options)
    assert first + train(state, 200, [1] * 3, 7, **options)[0] == train(None, 200, [1] * 3, 7, **options)[0]


def test_stored_states_with_a_division_still_continue():
    """The file has a state after 5 steps on three ranks and 3 on two, and that of a new sampler of these tensors."""
    stored = json.loads((Path(__file__).with_name("released") / "sampler-division.json").read_text())
    rest = list(itertools.chain(*train(stored["state"], 120, [1] * 2, 1)[0]))
    assert set(rest) | set(stored["used"]) == set(range(120))
    assert len(set(rest) & set(stored["used"])) < 12
    features, labels = torch.arange(40.0).reshape(10, 4).sqrt(), torch.arange(10) % 3
    Sampler(torch.utils.data.TensorDataset(features, labels)).load_state_dict(stored["state of tensors"])
    with pytest.raises(InputError):
        Sampler(torch.utils.data.TensorDataset(features, labels.flip(0) + 1)).load_state_dict(
            stored["state of tensors"]
        )


def test_counts_of_earlier_releases_continue_on_other_ranks():
    first, state = train(None, 1200, [1] * 3, 10, 20, shards="in_order")
    rest, _ = train({"seen": state["seen"]}, 1200, [1] * 2, 10)
    assert set(itertools.chain(*first, *rest)) == set(range(1200))


def test_looking_at_a_batch_does_not_skip_an_epoch() -> None:
    sampler, epochs = Sampler(range(10)), []
    next(iter(sampler))
    for epoch in sampler.epochs(3):
        epochs.append(epoch)
        for _ in sampler:
            sampler.seen += sampler.take_pending()
    assert epochs == [0, 1, 2]


def test_the_length_is_right_before_data_parallel_exists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PMI_SIZE", "4")
    sampler = Sampler(range(100))
    assert len(sampler) == 25
    sampler.attach(0, 2)  # a communicator with some of the ranks
    assert len(sampler) == 50


def test_looking_at_a_batch_does_not_lengthen_an_epoch() -> None:
    sampler = Sampler(range(10))
    next(iter(sampler))
    for epoch in range(3):
        for _ in sampler:
            sampler.seen += sampler.take_pending()
        assert (sampler.epoch, sampler.seen.sum()) == (epoch, 10 * (epoch + 1))


def test_a_late_rank_knows_which_epoch_it_has_ended() -> None:
    sampler, ended = Sampler(range(10)), []
    for _ in sampler.epochs(4):
        for _ in sampler:
            if sampler.seen.sum() == 10:
                sampler.load_state_dict({"seen": [25]})  # the state of the other ranks
            sampler.seen += sampler.take_pending()
        ended.append(sampler.epoch)
    assert ended == [0, 2, 3]


def test_samples_of_unequal_shards_are_seen_equally_often() -> None:
    n_seen = draw(samplers_of(4, size=202), [1] * 4, 1, 200)
    shards = [part.mean() for part in np.split(n_seen, [50, 101, 151])]
    assert max(shards) - min(shards) < 1


@pytest.mark.parametrize("inside", [False, True])
def test_passes_without_steps_do_not_change_the_training(inside):
    def train(evaluates):
        (sampler,), drawn = samplers_of(1, size=10), []
        for epoch in range(3):
            for sample in sampler:
                assert not (evaluates and inside) or len(list(sampler)) == 10
                sampler.seen += sampler.take_pending()
                drawn.append((sampler.epoch, sample))
            assert not evaluates or sorted(sampler) == list(range(10))
            assert sampler.epoch == epoch
        return drawn

    assert train(True) == train(False)


def test_without_data_parallel_the_ranks_divide_each_epoch(monkeypatch):
    monkeypatch.setenv("PMI_SIZE", "3")
    epochs = [[], []]
    for rank in range(3):
        monkeypatch.setenv("PMI_RANK", str(rank))
        sampler = Sampler(range(30))
        for epoch in sampler.epochs(2):
            epochs[epoch] += sampler
    assert sorted(epochs[0]) == sorted(epochs[1]) == list(range(30))
    assert epochs[0] != epochs[1]


def test_a_prefetched_epoch_ends_without_the_slow_rank():
    sampler, epochs = samplers_of(3, size=30)[0], []
    for epoch in sampler.epochs(4):
        epochs.append((epoch, len(list(sampler))))
        sampler.seen += 2 * sampler.take_pending()
    assert epochs == [(epoch, 10) for epoch in range(4)]
    resumed = Sampler(range(30))
    resumed.load_state_dict(sampler.state_dict())
    assert next(resumed.epochs(9)) == 4


def test_a_host_with_all_replicas_of_a_shard_is_named() -> None:
    def notice(hosts: str, replicas: int) -> str:
        sampler = Sampler(range(60), replicas, shards="in_order")
        sampler.attach(0, len(hosts), hosts)
        return notice_of_hosts([sampler], hosts) or ""

    assert "the host a or b. All replicas" in notice("abbca", 2)
    assert "the host a or b. Even with replicas" in notice("ab", 2)
    assert notice("abcabc", 2) == notice("aabbcc", 3) == notice("aabbcc", 1) == ""


def test_random_shards_mix_sorted_and_periodic_samples():
    batches, _ = train(None, 1600, [1] * 8, 100)
    assert sorted(itertools.chain(*batches)) == list(range(1600))
    for batch in map(np.array, batches):
        assert set(batch // 200) == set(batch % 8) == set(range(8))


def test_an_epoch_continues_with_other_shards_seeds_and_ranks():
    state, used = None, []
    kinds = "in_order", "random", "random", "random", "in_order"
    for shards, seed, n_ranks in zip(kinds, [0, 0, 1, 1, 1], [3, 3, 3, 4, 4], strict=True):
        batches, state = train(state, 900, [1] * n_ranks, 7, 3, shards=shards, seed=seed)
        used += itertools.chain(*batches)
    assert len(set(used)) == len(used)
    used += itertools.chain(*train(state, 900, [1] * 3, 7, shards="random")[0])
    assert set(used) == set(range(900))


def test_random_shards_continue_with_the_same_batches():
    options = {"n_epochs": 2, "shards": "random"}
    first, state = train(None, 200, [1] * 3, 7, 4, **options)
    assert first + train(state, 200, [1] * 3, 7, **options)[0] == train(None, 200, [1] * 3, 7, **options)[0]


@pytest.mark.parametrize("hosts", ["aabbcc", "abbca", "aaabbc", "aabb", "abcabc", "aaabbbc"])
def test_replicas_are_on_other_hosts(hosts):
    readers = [set() for _ in range(20 * len(hosts))]
    for rank, host in enumerate(hosts):
        sampler = Sampler(readers)
        sampler.attach(rank, len(hosts), hosts)
        for sample in itertools.islice(sampler, 40):  # as if all other ranks were away
            readers[sample].add(host)
            sampler.seen += sampler.take_pending()
    assert all(len(one) == 2 for one in readers)


def test_an_epoch_continues_on_other_hosts():
    state, used = None, []
    for hosts in "aabb", "abab", "abba", "aaaa":
        batches, state = train(state, 900, [1] * 4, 7, 3, hosts=hosts)
        used += itertools.chain(*batches)
    assert len(set(used)) == len(used)
    assert set(used) | set(itertools.chain(*train(state, 900, [1] * 4, 7, hosts="aabb")[0])) == set(range(900))


def test_a_state_keeps_its_shards_unless_others_are_named():
    _, state = train(None, 200, [1] * 4, 10, shards="in_order")
    for saved in state, {"seen": state["seen"]}:
        assert max(train(saved, 200, [1] * 4, 10, 1, n_epochs=2)[0][0]) < 100
        assert max(train(saved, 200, [1] * 4, 10, 1, n_epochs=2, shards="random")[0][0]) >= 100
    assert max(train({"seen": [200]}, 200, [1] * 4, 10, 1, n_epochs=2)[0][0]) >= 100


def test_with_delayed_counts_each_epoch_gets_a_batch():
    sampler, passes = Sampler(range(40)), {}
    sampler.attach(0, 4)
    sampler.has_delayed_counts = True
    for epoch in sampler.epochs(6):
        for batch in torch.utils.data.BatchSampler(sampler, 2, drop_last=False):
            passes.setdefault(epoch, []).append(len(batch))
            sampler.backward_begins()
            sampler.count(0, sampler.take_report())
            sampler.seen[1:] = sampler.seen[1:].clip(55)  # the others have completed four epochs
    assert list(passes) == list(range(6))
    assert [passes[epoch] for epoch in range(4)] == [[2]] * 4


@pytest.mark.parametrize("shards", ["random", "in_order"])
def test_indices_have_both_copies_of_each_sample(shards):
    samplers = [Sampler(range(41), shards=shards) for _ in range(4)]
    for rank, one in enumerate(samplers):
        one.attach(rank, 4, "aabb")
    assert np.bincount(np.concatenate([one.indices for one in samplers])).tolist() == [2] * 41
    assert all(set(one) < set(one.indices) for one in samplers)  # it draws from the rest if their owner is slow
