"""Ordinary loops give all ranks the same model, and a difference is repaired with a message."""

import copy
from collections import defaultdict

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

import seeded_loops  # noqa: E402

from goco_mpi.errors import InputError, RunError  # noqa: E402
from goco_mpi.mpi.membership import large_messages  # noqa: E402
from goco_mpi.torch import DataParallel, Sampler  # noqa: E402

pytestmark = pytest.mark.mpi(min_size=3)
on_time = pytest.mark.usefixtures("no_rank_is_late")


def linear(n_inputs=4):
    torch.manual_seed(0)
    model = torch.nn.Linear(n_inputs, 2).double()
    return model, torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)


def loss(model, rank):
    x = torch.randn(8, model.in_features, generator=torch.Generator().manual_seed(rank)).double()
    return (model(x) - x[:, :2].sin()).square().mean()


def step(model, optimizer, rank):
    optimizer.zero_grad()
    loss(model, rank).backward()
    optimizer.step()


def is_same(session, tensor):
    return all(torch.equal(tensor, other) for other in session.comm.allgather(tensor.detach()))


def printed(session, capsys):
    return session.comm.allreduce(capsys.readouterr().err)


@pytest.mark.parametrize("seed", range(8))
def test_combined_patterns_equal_one_process(session, seed, capsys):
    seeded_loops.check_against_one_process(seed, session.comm.plain)
    messages = printed(session, capsys)
    assert "differed" not in messages
    assert messages.count("wait for slow ranks") == ("plain" not in seeded_loops.patterns_of(seed))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8, 16))
def test_combined_patterns_end_equal_with_late_ranks(session, seed):
    seeded_loops.check_with_late_ranks(seed, session.comm.plain)


@on_time
@pytest.mark.parametrize("skipped", [2, 4])
def test_a_skipped_update_is_repaired_and_named(session, skipped, capsys):
    (model, optimizer), (twin, of_twin) = linear(), linear()
    parallel = DataParallel(model, optimizer, None, comm=session.comm.plain)
    for number in range(5):
        for one, its in (model, optimizer), (twin, of_twin):
            its.zero_grad()
            one(torch.ones(4).double()).sum().backward()
            if one is twin or (session.rank, number) != (0, skipped):
                its.step()
    parallel.finish()
    assert parallel.step == 5
    torch.testing.assert_close(model.weight, twin.weight)
    when = "before step 4" if skipped == 2 else "at the end"
    assert printed(session, capsys).count(f"weight and 3 more tensors of rank 0 differed {when}") == 1


@on_time
def test_finish_finds_one_other_entry_of_a_large_tensor(session, monkeypatch, capsys):
    monkeypatch.setattr(large_messages, "PART_BYTES", 50_000)  # as a tensor above 2 GiB
    model, optimizer = linear(10_000)
    before, parallel = model.weight.clone(), DataParallel(model, optimizer, comm=session.comm.plain)
    model.weight.data[1, 777] += 1e-15 * (session.rank == 1)
    parallel.finish()
    assert torch.equal(model.weight, before)
    assert "weight of rank 1 differed at the end" in printed(session, capsys)


def test_a_late_rank_receives_groups_and_unfrozen_layers(session, monkeypatch, capsys):
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 0.3)
    model, _ = linear()
    model.weight.requires_grad_(False)
    optimizer, average = torch.optim.Adam([model.bias]), torch.optim.swa_utils.AveragedModel(model)
    parallel, n_own, n_after = DataParallel(model, optimizer, average, comm=session.comm.plain), 0, 0
    while not parallel.finished and n_after < 4:
        if (session.rank, n_own) == (2, 1):
            session.comm.recv(source=0)
        if (session.rank, n_own) == (0, 6):
            session.comm.send(None, 2)
        if n_own == 3:  # rank 2 has the group by then
            optimizer.add_param_group({"params": model.weight.requires_grad_(True)})
        step(model, optimizer, session.rank)
        average.update_parameters(model)
        n_own, n_after = n_own + 1, n_own * (session.rank == 2)
    parallel.finish()
    assert len(optimizer.param_groups) == 2
    assert average.n_averaged == parallel.step >= 10
    assert is_same(session, model.weight)
    assert not torch.equal(model.weight, linear()[0].weight)


def test_lbfgs_with_a_line_search_equals_one_process(session):
    def train(model, ranks):
        optimizer = torch.optim.LBFGS(model.parameters(), max_iter=4, line_search_fn="strong_wolfe")
        parallel = DataParallel(model, optimizer, comm=session.comm.plain) if len(ranks) == 1 else None

        def closure():
            optimizer.zero_grad()
            (value := sum(loss(model, rank) for rank in ranks) / len(ranks)).backward()
            return value.detach()

        optimizer.step(closure)
        if parallel:
            parallel.finish()
        return model.weight

    torch.testing.assert_close(train(linear()[0], [session.rank]), train(linear()[0], range(session.size)))


@on_time
def test_steps_after_an_early_stop_end_and_change_nothing(session, capsys):
    model, optimizer = linear()
    parallel, weights = DataParallel(model, optimizer, wait=True, comm=session.comm.plain), []
    while parallel.step < (3 if session.rank == 1 else 9):
        step(model, optimizer, session.rank)
        weights.append(model.weight.clone())
    parallel.finish()
    assert parallel.step == 3
    assert all(torch.equal(weight, model.weight) for weight in weights[2:])
    assert printed(session, capsys).count("parallel.join()") == session.size - 1


@on_time
def test_buffers_of_the_leader_travel_with_each_step(session):
    model, optimizer = linear()
    model.register_buffer("codes", torch.zeros(3))
    model.register_buffer("later", None)
    model.register_buffer("empty", torch.zeros(0))
    model.register_buffer("graph", torch.eye(3).to_sparse())
    model.register_buffer("cache", torch.zeros(1 + session.rank), persistent=False)
    parallel = DataParallel(model, optimizer, comm=session.comm.plain)
    for number in range(2):
        model.codes.data += 1 + session.rank
        model.later = torch.ones(number + session.rank + 1)
        step(model, optimizer, session.rank)
        assert (model.codes.tolist(), len(model.later)) == ([number + 1] * 3, number + 1)
    parallel.finish()
    assert len(copy.deepcopy(model).cache) == 1 + session.rank


@on_time
def test_a_prefetching_loader_has_each_epoch_once(session):
    (model, optimizer), sampler, epochs = linear(), Sampler(range(8 * session.size)), []
    loader = torch.utils.data.DataLoader(range(99), 2, sampler=sampler, num_workers=1, prefetch_factor=16)
    parallel = DataParallel(model, optimizer, sampler, comm=session.comm.plain)
    for _ in sampler.epochs(2):
        epochs.append([])
        for rows in loader:
            epochs[-1] += rows.tolist()
            step(model, optimizer, session.rank)
    parallel.finish()
    epochs.append(list(sampler))
    assert [sorted(session.comm.allreduce(rows)) for rows in epochs] == [list(range(8 * session.size))] * 3


@on_time
@pytest.mark.parametrize("n_workers", [0, 1])
def test_an_epoch_resumed_on_other_ranks_has_all_samples(session, n_workers):
    saved, used = None, []
    for n_ranks, n_steps in [(3, 1), (3, 4), (2, 5), (3, 99)]:
        comm = session.comm.plain.Split(session.rank < n_ranks)
        if session.rank < n_ranks:
            (model, optimizer), sampler = linear(), Sampler(range(200), comm=comm)
            if saved:
                sampler.load_state_dict(saved)
            parallel = DataParallel(model, optimizer, sampler, comm=comm)
            assert next(sampler.epochs(1)) == 0
            for rows in torch.utils.data.DataLoader(range(200), 4, sampler=sampler, num_workers=n_workers):
                step(model, optimizer, session.rank)
                used += rows.tolist()
                saved = sampler.state_dict()
                if parallel.step == n_steps:
                    assert len(set(comm.allreduce(used))) == comm.allreduce(len(used))
                    break
            parallel.finish()
        saved = session.comm.bcast(saved)
        comm.Free()
    assert set(session.comm.allreduce(used)) == set(range(200))


def test_the_length_follows_the_communicator_or_gets_a_notice(session, capsys):
    comm = session.comm.plain.Split(session.rank)
    for sampler, length in (Sampler(range(60), comm=comm), 60), (Sampler(range(60)), -(-60 // session.size)):
        assert len(sampler) == length
        DataParallel(*linear(), sampler, comm=comm).finish()
        assert ("Pass the same comm= to the Sampler" in capsys.readouterr().err) == (length != 60)
    comm.Free()


def test_ranks_with_rows_of_their_own_can_resume(session):
    rows = torch.randn(50, 4, generator=torch.Generator().manual_seed(session.rank))
    sampler = Sampler(rows, shards="in_order")
    DataParallel(*linear(), sampler, comm=session.comm.plain).finish()
    saved = session.comm.bcast(sampler.state_dict())
    Sampler(rows).load_state_dict(saved)
    with pytest.raises(InputError, match="had 50 samples, and now has 49"):
        Sampler(rows[1:]).load_state_dict(saved)


@on_time
@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize("form", ["compiled", "compiled closure", "own gradients"])
def test_other_forms_of_a_step_equal_one_process(session, form):
    (model, optimizer), (twin, of_twin) = linear(), linear()
    parallel, x = DataParallel(model, optimizer, comm=session.comm.plain), torch.arange(4.0).double()

    def backward():
        optimizer.zero_grad()
        value = model(x + session.rank).tanh().sum()
        mean = parallel.mean(value)
        if form == "own gradients":
            parameters = list(model.parameters())
            torch.autograd.backward(parameters, torch.autograd.grad(value, parameters))
        else:
            value.backward()
        return mean

    def whole_step():
        if form == "compiled closure":
            return optimizer.step(backward)
        mean = backward()
        optimizer.step()
        return mean

    run = torch.compile(whole_step, backend="eager") if "compiled" in form else whole_step
    for _ in range(3):
        of_twin.zero_grad()
        (expected := sum(twin(x + rank).tanh().sum() for rank in range(session.size)) / session.size).backward()
        of_twin.step()
        torch.testing.assert_close(run(), expected)
    parallel.finish()
    assert parallel.step == 3
    torch.testing.assert_close(model.weight, twin.weight)


@on_time
@pytest.mark.parametrize(("n_usual", "wait"), [(0, False), (2, False), (2, True)])
def test_assigned_gradients_are_refused_in_their_first_step(session, n_usual, wait):
    model, optimizer = linear()
    parallel = DataParallel(model, optimizer, wait=wait, comm=session.comm.plain)
    for _ in range(n_usual):
        step(model, optimizer, session.rank)
    optimizer.step()  # without gradients, or with the same ones again
    if wait:
        model.bias.grad = session.comm.allreduce(torch.ones_like(model.bias))
        optimizer.step()
    before = model.weight.clone()
    (model.weight.grad,) = torch.autograd.grad(loss(model, session.rank), model.weight)
    with pytest.raises(InputError, match=r"call torch.autograd.backward\(parameters, gradients\)"):
        optimizer.step()
    parallel.finish()
    assert torch.equal(model.weight, before)


def test_ranks_that_update_after_different_batches_get_an_error(session):
    model, optimizer = linear()
    parallel = DataParallel(model, optimizer, wait=True, comm=session.comm.plain)
    with pytest.raises(RunError, match="different places of the loop"):
        for number in range(40):
            loss(model, session.rank).backward()
            if (number + (session.rank == 1)) % 2:
                optimizer.step()
    parallel.finish()


def test_wrong_arguments_are_refused_on_all_ranks(session):
    with pytest.raises(InputError, match=r"weight is \(2, 4\) .* on rank 0, and \(2, 5\) .* on rank 2"):
        DataParallel(*linear(4 + (session.rank == 2)), comm=session.comm.plain)
    with pytest.raises(InputError, match="Got range: leave it out"):
        DataParallel(*linear(), range(3), comm=session.comm.plain)
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.SyncBatchNorm(2))
    with pytest.raises(InputError, match=r"no SyncBatchNorm.* in '1'"):
        DataParallel(model, torch.optim.SGD(model.parameters(), 0.1), comm=session.comm.plain)


def test_synchronized_batch_norm_is_allowed_while_frozen(session):
    model = torch.nn.Sequential(torch.nn.Linear(2, 2), torch.nn.SyncBatchNorm(2).eval())
    parallel = DataParallel(model, torch.optim.SGD(model.parameters(), 0.1), comm=session.comm.plain)
    assert model(torch.ones(3, 2)).shape == (3, 2)
    with pytest.raises(InputError, match="no SyncBatchNorm"):
        model.train()(torch.ones(3, 2))
    parallel.finish()


def test_ranks_with_different_datasets_are_refused(session):
    rows = torch.randn(60, 4, generator=torch.Generator().manual_seed(int(session.rank == 2)))  # as without a seed
    for dataset, found in (rows, "other values"), (range(60 + (session.rank == 2)), "61 samples, and rank 0 has 60"):
        with pytest.raises(InputError, match=f"Rank 2 has {found}.* with a fixed seed.* of its own.* wait=True"):
            DataParallel(*linear(), Sampler(dataset), comm=session.comm.plain)


def test_shards_in_order_need_the_same_length_on_all_ranks(session):
    sampler = Sampler(range(60 + 9 * (session.rank == 2)), shards="in_order")
    with pytest.raises(InputError, match=r"Rank 2 has 69 samples, and rank 0 has 60.*parallel.join"):
        DataParallel(*linear(), sampler, comm=session.comm.plain).finish()


def test_random_shards_of_other_seeds_are_refused(session):
    with pytest.raises(InputError, match="the same seed"):
        DataParallel(*linear(), Sampler(range(60), seed=session.rank), comm=session.comm.plain)


def test_a_late_rank_receives_what_an_optimizer_keeps_by_name(session, monkeypatch, capsys):
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 1.0)
    model, optimizer = linear()
    optimizer.state.update(k=torch.zeros(1), nested={"n": 0}, rule=defaultdict(lambda: session.rank))
    parallel, n_own, n_led = DataParallel(model, optimizer, comm=session.comm.plain), 0, 0
    while not parallel.finished and (session.rank, n_own) != (0, 4):
        if (session.rank, n_own) == (0, 1):
            session.comm.recv(source=1)
        if (session.rank, n_own) == (1, 6):
            session.comm.send(None, 0)
        step(model, optimizer, session.rank)
        optimizer.state["k"] += 1
        optimizer.state["nested"]["n"] += 1
        n_own, n_led = n_own + 1, n_led + parallel.is_leader
    parallel.finish()
    assert printed(session, capsys).count("is now the leader") == 1
    assert optimizer.state["k"] == optimizer.state["nested"]["n"] == parallel.step > 6
    assert optimizer.state["rule"][0] == session.rank
