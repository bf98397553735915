"""Loops with method="goco" on real ranks. The oracle is plain PyTorch, with one copy of the module per rank."""

import copy
import itertools
import math
import subprocess
import sys
import time
from types import SimpleNamespace

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.cli.main import main  # noqa: E402
from goco_mpi.core.schedule import from_links  # noqa: E402
from goco_mpi.errors import InputError  # noqa: E402
from goco_mpi.run.gossip import crossing_transport  # noqa: E402
from goco_mpi.torch import BestModel, DataParallel, Sampler, gossip_steps, own_data_pace  # noqa: E402
from goco_mpi.torch.rank_notes import RankNotes  # noqa: E402

SIZE = 240
FEATURES = torch.randn(SIZE, 6, generator=torch.Generator().manual_seed(0))
CLASSES = FEATURES[:, :3].argmax(dim=1)
DATASET = torch.utils.data.TensorDataset(FEATURES, CLASSES)


@pytest.fixture
def gossip(session):
    """Return a function that creates the loop's object, which is finished after the test."""
    created = []

    def create(*arguments, **options):
        created.append(DataParallel(*arguments, method="goco", comm=session.comm.plain, **options))
        return created[-1]

    yield create
    for parallel in created:
        parallel.finish()


def network():
    torch.manual_seed(0)
    return torch.nn.Sequential(torch.nn.Linear(6, 8), torch.nn.Tanh(), torch.nn.Linear(8, 3))


def flat(module):
    return torch.nn.utils.parameters_to_vector(module.parameters()).detach().clone()


def loss_of(module, rank, step):
    rows = torch.randperm(SIZE, generator=torch.Generator().manual_seed(100 * step + rank))[:8]
    return torch.nn.functional.cross_entropy(module(FEATURES[rows]), CLASSES[rows])


def await_file(path):
    while not path.exists():
        time.sleep(0.005)


def plain(module, optimizers, rank, step, scaler):
    loss_of(module, rank, step).backward()
    for optimizer in optimizers:
        optimizer.step()


def accumulated_and_clipped(module, optimizers, rank, step, scaler):
    for part in range(2):
        (loss_of(module, rank, 2 * step + part) / 2).backward()
    torch.nn.utils.clip_grad_norm_(module.parameters(), 0.1)
    optimizers[0].step()


def with_closure(module, optimizers, rank, step, scaler):
    optimizers[0].step(lambda: loss_of(module, rank, step).backward())


def scaled(module, optimizers, rank, step, scaler):
    scaler.scale(loss_of(module, rank, step)).backward()
    scaler.step(optimizers[0])
    scaler.update()


def thawed(module, optimizers, rank, step, scaler):
    module[0].requires_grad_(step >= 3)
    plain(module, optimizers, rank, step, scaler)


def compiled(module, optimizers, rank, step, scaler):
    plain(torch.compile(module, backend="aot_eager"), optimizers, rank, step, scaler)


def two_optimizers(module, optimizers, rank, step, scaler):
    plain(module, optimizers[::-1], rank, step, scaler)


STEPS = plain, accumulated_and_clipped, with_closure, scaled, thawed, compiled, two_optimizers


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.variants("all")
@pytest.mark.parametrize(("take_step", "graph"), [*((one, "all") for one in STEPS), (plain, "pairs"), (plain, "hosts")])
def test_each_rank_steps_and_then_averages_in_its_group(session, gossip, no_deadline, monkeypatch, take_step, graph):
    if graph == "hosts":  # whose messages have parts
        monkeypatch.setattr(crossing_transport, "MIN_PART_BYTES", 100)
        monkeypatch.setattr(
            "goco_mpi.run.gossip.program_rounds.CrossingTransport",
            lambda _, *others, **options: crossing_transport.CrossingTransport(range(3), *others, **options),
        )
    if has_pairs := graph == "pairs":
        links = [[(0, other, 0.5), (other, 0, 0.5)] for other in (1, 2)]
        monkeypatch.setattr(gossip_steps, "groups", lambda *_: from_links(3, links))

    def parts():
        module = network()
        layers = [module[0], module[2]] if take_step is two_optimizers else [module]
        optimizers = [torch.optim.SGD(one.parameters(), 0.3, momentum=0.9) for one in layers]
        return module, optimizers, torch.amp.GradScaler("cpu")

    copies, expected = [parts() for _ in range(3)], []
    for step in range(6):
        for rank, (module, optimizers, scaler) in enumerate(copies):
            take_step(module, optimizers, rank, step, scaler)
            module.zero_grad()
        group = [copies[rank][0] for rank in ([0, 1 + step % 2] if has_pairs else range(3))]
        with torch.no_grad():
            for tensors in zip(*(module.parameters() for module in group), strict=True):
                mean = torch.stack(tensors).mean(dim=0)
                for one in tensors:
                    one.copy_(mean)
        expected.append([flat(module) for module, *_ in copies])

    module, optimizers, scaler = parts()
    parallel = gossip(module, *optimizers, scaler)
    for step in range(6):
        take_step(module, optimizers, session.rank, step, scaler)
        module.zero_grad()
        torch.testing.assert_close(flat(module), expected[step][session.rank])
        assert parallel.step == step + 1
    session.barrier()
    parallel.finish()
    torch.testing.assert_close(flat(module), torch.stack(expected[-1]).mean(dim=0))
    momentum = optimizers[0].state[module[0].weight]["momentum_buffer"]
    assert len(set(session.comm.allgather((flat(module).numpy().tobytes(), momentum.numpy().tobytes())))) == 1


@pytest.mark.mpi(min_size=1)
def test_one_rank_trains_as_pytorch_does():
    from mpi4py import MPI

    ends = []
    for is_parallel in False, True:
        module = network()
        optimizer = torch.optim.AdamW(module.parameters(), 0.05, weight_decay=0.1)
        schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=20)
        parallel = DataParallel(module, optimizer, schedule, method="goco", comm=MPI.COMM_SELF) if is_parallel else None
        for step in range(20):
            accumulated_and_clipped(module, [optimizer], 0, step, None)
            optimizer.zero_grad()
            schedule.step()
        if parallel is not None:
            parallel.finish()
        ends.append(flat(module))
    assert torch.equal(*ends)


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("noise", [0.0, 100.0])
def test_adam_goes_as_far_as_with_the_mean_gradient(session, gossip, no_deadline, noise):
    """Adam's step is about lr g / sqrt(g^2 + variance), and the mean of N gradients has 1/N of the variance."""
    module = torch.nn.Linear(40_000, 1, bias=False)
    torch.nn.init.zeros_(module.weight)
    optimizer = torch.optim.AdamW(module.parameters(), 1.0, betas=(0.0, 0.99), weight_decay=0.0)
    parallel, generator = gossip(module, optimizer), torch.Generator().manual_seed(session.rank)
    for step in range(100):
        if step == 40:
            before = module.weight.mean().item()
        module(-1.0 - math.sqrt(noise) * torch.randn(40_000, generator=generator)).backward()
        optimizer.step()
        optimizer.zero_grad()
    assert (module.weight.mean().item() - before) / 60 == pytest.approx((1.0 + noise / session.size) ** -0.5, rel=0.1)
    assert optimizer.param_groups[0]["lr"] == 1.0
    session.barrier()
    parallel.finish()


@pytest.mark.mpi(min_size=3)
def test_the_gain_leaves_decoupled_weight_decay_as_it_is(session, gossip, no_deadline):
    module = torch.nn.ParameterList([torch.zeros(5000), torch.ones(1)])
    optimizer = torch.optim.AdamW(module.parameters(), 0.1, weight_decay=0.1)
    gossip(module, optimizer)
    for step in range(30):
        noise = torch.randn(5000, generator=torch.Generator().manual_seed(100 * step + session.rank))
        (module[0] @ noise + 0.0 * module[1]).backward()
        optimizer.step()
        optimizer.zero_grad()
    assert module[1].item() == pytest.approx(0.99**30, rel=1e-4)
    session.barrier()


@pytest.mark.mpi(min_size=3)
def test_bfloat16_halves_the_bytes_and_loses_no_small_step(session, gossip, no_deadline):
    module = torch.nn.ParameterList([torch.ones(100_000)])
    optimizer = torch.optim.SGD(module.parameters(), 1e-4)
    parallel = gossip(module, optimizer, bfloat16=True)
    for _ in range(50):
        (session.rank * module[0].sum()).backward()
        optimizer.step()
        optimizer.zero_grad()
    assert parallel.bytes_sent < 50 * (session.size - 1) * 220_000
    session.barrier()
    parallel.finish()
    assert 1.0 - module[0].mean().item() == pytest.approx(50e-4 * (session.size - 1) / 2, rel=1e-2)


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("comes_back", [False, True])
def test_the_others_go_on_without_rank_0(session, gossip, tmp_path, capsys, comes_back):
    """Each step adds 1 to the weight, and rank 0 stands still after its first one."""
    folder, module = session.comm.bcast(tmp_path), torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(module.weight)
    optimizer = torch.optim.SGD(module.parameters(), 1.0)
    parallel = gossip(module, optimizer, out=folder / "loop")

    def take_step():
        (-module.weight.sum()).backward()
        optimizer.step()
        optimizer.zero_grad()

    take_step()
    session.barrier()
    for _ in range(99 if session.rank else 0):
        take_step()
    if session.rank:
        assert module.weight.item() > 50
        assert session.rank > 1 or parallel.is_leader
    session.barrier()
    if comes_back and session.rank == 0:
        for _ in range(20):
            take_step()
        assert module.weight.item() > 30
        assert not parallel.is_leader
    session.barrier()
    parallel.finish()
    assert module.weight.item() > 80
    assert parallel.step == 100
    if session.root:
        assert main(["report", str(folder / "loop")]) == 0
        assert "Slow: rank 0" in capsys.readouterr().out


@pytest.mark.mpi(min_size=3)
def test_the_step_of_a_late_rank_reaches_the_others(session, gossip):
    """Only the last rank has a gradient. It takes one step for ten of the others."""
    module = torch.nn.Linear(1, 1, bias=False)
    torch.nn.init.zeros_(module.weight)
    optimizer, is_late = torch.optim.SGD(module.parameters(), 1.0), session.rank == session.size - 1
    rounds, reached = gossip(module, optimizer)._steps._rounds, [0.0]
    for _ in range(5):
        for is_turn, n_steps in (not is_late, 10), (is_late, 1):
            for _ in range(n_steps * is_turn):
                (-float(is_late) * module.weight.sum()).backward()
                optimizer.step()
                optimizer.zero_grad()
            newest = max(session.comm.allgather(rounds.step)) - 1
            while is_late and not is_turn and rounds._exchange.newest_round < newest:  # its gradient takes so long
                time.sleep(0.005)
        reached.append(max(session.comm.allgather(module.weight.item())[:-1]))
    assert (np.diff(reached)[1:] > 0.01).all()


def train(session, gossip, n_epochs, saved=None, pause=lambda parallel: None):
    """Return the parts of the manual's loop after it, and the samples that this rank has drawn."""
    module, drawn = network(), []
    optimizer, best = torch.optim.AdamW(module.parameters(), 0.05), BestModel(module)
    sampler = Sampler(DATASET, comm=session.comm.plain)
    loader = torch.utils.data.DataLoader(range(SIZE), 4, sampler=sampler)
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=6 * len(loader))
    parts = {"module": module, "optimizer": optimizer, "schedule": schedule, "best": best, "sampler": sampler}
    for name, state in (saved or {}).items():
        parts[name].load_state_dict(state)
    parallel = gossip(module, optimizer, schedule, best, sampler)
    for epoch in sampler.epochs(6):
        if epoch >= n_epochs:
            break
        for rows in loader:
            pause(parallel)
            drawn += rows.tolist()
            torch.nn.functional.cross_entropy(module(FEATURES[rows]), CLASSES[rows]).backward()
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()
        best.update(torch.nn.functional.cross_entropy(module(FEATURES), CLASSES).item(), sampler.epoch)
    parallel.finish()
    return parts, drawn


@pytest.mark.mpi(min_size=3)
def test_replicas_draw_the_samples_of_a_frozen_rank(session, gossip, tmp_path):
    ended = session.comm.bcast(tmp_path) / "ended"

    def finishing(*arguments):
        parallel = gossip(*arguments)
        finish, parallel.finish = parallel.finish, lambda: (ended.touch(), finish())
        return parallel

    def pause(parallel):
        await_file(ended) if session.rank == 1 else time.sleep(0.003)

    parts, drawn = train(session, finishing, 6, pause=pause)
    of_ranks = session.comm.allgather(drawn)
    assert len(of_ranks[1]) <= 8
    assert len(set(drawn)) <= 2 * math.ceil(SIZE / session.size)  # it reads only its two shards
    assert np.bincount(np.concatenate(of_ranks).astype(int), minlength=SIZE).min() >= 1
    assert 6 * SIZE <= parts["sampler"].seen.sum() <= sum(map(len, of_ranks))
    assert parts["optimizer"].param_groups[0]["lr"] < 1e-4
    parts["best"].restore()
    assert (parts["module"](FEATURES).argmax(dim=1) == CLASSES).float().mean() > 0.9
    assert len(set(session.comm.allgather((parts["best"].loss, flat(parts["module"]).numpy().tobytes())))) == 1


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
def test_a_rank_that_skips_epochs_catches_up_with_the_loop(session, gossip):
    """Rank 2 stands still in its first batch until the others have completed eight epochs, and thawed a layer."""
    module, sampler = network(), Sampler(DATASET, comm=session.comm.plain)
    optimizer = torch.optim.AdamW(module.parameters(), 0.05)
    schedule, epochs = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, 30), []
    parallel = gossip(module, optimizer, schedule, sampler)
    module[0].requires_grad_(False)
    for epoch in sampler.epochs(30):
        if epoch == 3:
            module[0].requires_grad_(True)
        if session.rank < 2 and epoch >= 8:
            session.comm.allgather(parallel._steps._rounds.step)
            break
        for features, classes in torch.utils.data.DataLoader(DATASET, 8, sampler=sampler):
            if session.rank == 2 and parallel.step == 0:
                newest = max(session.comm.allgather(0)) - 1
                while parallel._steps._rounds._exchange.newest_round < newest:
                    time.sleep(0.005)
            torch.nn.functional.cross_entropy(module(features), classes).backward()
            optimizer.step()
            optimizer.zero_grad()
        schedule.step()
        epochs.append(sampler.epoch)
        if session.rank == 2:
            break
    assert epochs[-1] >= 7
    assert schedule.last_epoch >= 8
    assert module[0].weight.requires_grad
    session.barrier()


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("n_batches", [1, 2, 3])
def test_short_epochs_end_their_schedule_and_skip_no_number(session, gossip, monkeypatch, n_batches):
    monkeypatch.setattr(gossip_steps, "MIN_GAP", 1000)  # no stall of this machine is long
    module, sampler = network(), Sampler(DATASET, comm=session.comm.plain)
    loader = torch.utils.data.DataLoader(DATASET, math.ceil(SIZE / session.size / n_batches), sampler=sampler)
    optimizer, epochs = torch.optim.AdamW(module.parameters(), 0.05), []
    schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.05, total_steps=12 * len(loader))
    parallel = gossip(module, optimizer, schedule, sampler)
    for epoch in sampler.epochs(12):
        for features, classes in loader:
            torch.nn.functional.cross_entropy(module(features), classes).backward()
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()
        epochs.append(epoch)
    parallel.finish()
    assert epochs == list(range(len(epochs)))
    assert max(session.comm.allgather(len(epochs))) == 12
    assert schedule.last_epoch == 12 * n_batches


@pytest.mark.mpi(min_size=3)
def test_a_loop_resumes_on_another_number_of_ranks(session, gossip):
    from mpi4py import MPI

    from goco_mpi.mpi.session import Session

    parts, before = train(session, gossip, 3)
    saved = copy.deepcopy({name: part.state_dict() for name, part in parts.items()})
    alone = Session(MPI.COMM_SELF)
    parts, after = train(alone, lambda *parts: DataParallel(*parts, method="goco", comm=MPI.COMM_SELF), 6, saved)
    alone.close()
    assert 6 * SIZE <= session.comm.allreduce(len(before)) + len(after) < 6.5 * SIZE
    assert parts["optimizer"].param_groups[0]["lr"] < 1e-4


@pytest.mark.mpi(min_size=3)
def test_ranks_step_at_the_usual_learning_rate(session, gossip, no_deadline):
    module = torch.nn.Linear(1, 1, bias=False)
    optimizer = torch.optim.SGD(module.parameters(), 1.0)
    parallel, weights = gossip(module, optimizer), []
    optimizer.param_groups[0]["lr"] = 1.0 if session.rank == 0 else 0.1  # as after a plateau that rank 0 has missed
    for _ in range(4):
        mean = parallel.mean(float(session.rank))
        (-module.weight.sum()).backward()
        optimizer.step()
        optimizer.zero_grad()
        weights.append(module.weight.item())
    assert np.diff(weights) == pytest.approx([0.1] * 3, rel=1e-4)
    assert mean.item() == pytest.approx((session.size - 1) / 2)
    session.barrier()


@pytest.mark.mpi(min_size=3)
def test_loops_that_gossip_cannot_train_are_refused(session, gossip):
    module = network()
    optimizer = torch.optim.SGD(module.parameters(), 0.1)
    with pytest.raises(InputError, match="method must be"):
        DataParallel(module, optimizer, method="gossip", comm=session.comm.plain)
    with pytest.raises(InputError, match="wait=True does not go with"):
        gossip(module, optimizer, wait=True)
    with pytest.raises(InputError, match="cannot use LBFGS"):
        gossip(module, torch.optim.LBFGS(module.parameters()))
    with pytest.raises(InputError, match="cannot use Rprop"):
        gossip(module, optimizer, torch.optim.Rprop(module.parameters()))
    module[0].requires_grad_(False)
    parallel = gossip(module, optimizer)
    with pytest.raises(InputError, match="needs a single DataParallel"):
        gossip(module, optimizer)
    with pytest.raises(InputError, match=r"has no join\(\)"):
        parallel.join()
    module[0].requires_grad_(True)
    with pytest.raises(InputError, match=r"Got a gradient for 0\..*freeze those that thaw later only after it"):
        loss_of(module, 0, 0).backward()


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("n_steps", [3, 30])
def test_a_loop_without_the_step_of_an_optimizer_is_refused(gossip, n_steps):
    module = network()
    parallel, n_made = gossip(module, torch.optim.SGD(module.parameters(), 0.1)), 0
    with pytest.raises(InputError, match="changes them without that call"):
        for step in range(n_steps):
            loss_of(module, 0, step).backward()
            for parameter in module.parameters():
                parameter.data -= 0.1 * parameter.grad
            n_made += 1
        parallel.finish()
    assert n_made == min(n_steps, 20)
    if n_steps > 20:
        with pytest.raises(InputError):
            parallel.finish()


@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("shards", ["in_order", "random"])
def test_second_moments_are_averaged_if_the_shards_are_in_order(session, gossip, no_deadline, shards):
    module = torch.nn.Linear(13, 3, bias=False)
    optimizer = torch.optim.Adam(module.parameters(), betas=(0.9, 0.75))
    gossip(module, optimizer, Sampler(DATASET, comm=session.comm.plain, shards=shards))
    expected = np.zeros((3, 39))
    for step in range(18):
        (module.weight.sum() * (session.rank + 1)).backward()
        optimizer.step()
        optimizer.zero_grad()
        expected = 0.75 * expected + 0.25 * np.array([[1.0], [4.0], [9.0]])
        if shards == "in_order":
            eighth = expected[:, 5 * (step // 2 % 8) :][:, :5]  # three ranks have a period of two rounds
            eighth[:] = eighth.mean(axis=0)
    found = optimizer.state[module.weight]["exp_avg_sq"].flatten()
    session.barrier()
    np.testing.assert_allclose(found, expected[session.rank], rtol=0.02)


def test_a_rank_keeps_the_pace_of_another_until_that_one_has_stopped():
    options = {"n_rates": 0, "parameters": [torch.ones(1)], "samplers": [], "best": [], "max_delay": 5}
    slow, own = RankNotes(0, 2, **options), RankNotes(1, 2, **options)
    slow.post(10, [], [], is_timely=True, follows_samples=False, pace_s=0.5)
    own.read(slow.table.entries)
    for round_, expected_s in (30, 0.5), (60, 0.0):
        own.post(round_, [], [], is_timely=True, follows_samples=False, pace_s=0.7)
        own.read(own.table.entries)
        assert own.pace_s == expected_s


def test_a_rank_that_differs_from_one_neighbour_asks_for_its_mean_pace(monkeypatch):
    """Each fourth gradient takes 16 s, and the others 1 s."""
    ticks = itertools.accumulate(itertools.cycle([0, 1, 0, 1, 0, 1, 0, 16]))
    monkeypatch.setattr(own_data_pace, "time", SimpleNamespace(perf_counter=ticks.__next__))
    pace, own = own_data_pace.OwnDataPace(0), torch.ones(3)
    for _ in range(16):
        pace.end_gradient(0.0)
        pace.compare(own, {0: own, 1: -own, 2: own, 3: own})
        pace.begin_gradient()
    assert pace.seconds == (12 * 1 + 3 * 16) / 15


def test_the_rounds_of_a_loop_import_no_reader_of_experiments():
    program = "import sys, goco_mpi.run.gossip.program_rounds; print('goco_mpi.config' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=120)
    assert done.stdout == "False\n", done.stderr
