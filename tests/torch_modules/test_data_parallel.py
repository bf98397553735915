"""A training loop of one's own on real ranks, some of which are slow."""

import time
from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.errors import InputError  # noqa: E402
from goco_mpi.mpi.session import Session  # noqa: E402
from goco_mpi.partial_means.rules import step_times  # noqa: E402
from goco_mpi.partial_means.rules.step_orders import Kind  # noqa: E402
from goco_mpi.torch import DataParallel, Sampler  # noqa: E402

SIZE = 240


def samples() -> torch.utils.data.TensorDataset:
    rng = np.random.default_rng(0)
    images = torch.tensor(rng.standard_normal((SIZE, 6)), dtype=torch.float32)
    return torch.utils.data.TensorDataset(images, images[:, :3].argmax(dim=1))


def train(session: Session, slow: int | None, n_epochs: int = 3) -> tuple[torch.nn.Module, Any, Sampler, int]:
    """Train on all ranks; return the number of batches of this rank, too."""
    torch.manual_seed(session.rank)  # other first parameters on each rank
    module = torch.nn.Sequential(torch.nn.Linear(6, 8), torch.nn.BatchNorm1d(8), torch.nn.ReLU(), torch.nn.Linear(8, 3))
    optimizer = torch.optim.AdamW(module.parameters(), 0.05)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 10, 0.9)
    dataset = samples()
    sampler = Sampler(dataset, replicas=2)
    loader = torch.utils.data.DataLoader(dataset, 8, sampler=sampler)
    parallel = DataParallel(module, optimizer, scheduler, sampler, comm=session.comm.plain)
    n_batches = 0
    for _ in sampler.epochs(n_epochs):
        for images, labels in loader:
            time.sleep(0.1 if session.rank == slow else 0.01)
            torch.nn.functional.cross_entropy(module(images), labels).backward()
            optimizer.step()
            scheduler.step()
            optimizer.zero_grad()
            n_batches += 1
    parallel.finish()
    return module, optimizer, sampler, n_batches


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("is_slow", [False, True])
def test_all_ranks_end_with_the_same_good_module(session: Session, is_slow: bool) -> None:
    slow = session.size - 1 if is_slow and session.size > 2 else None
    module, optimizer, sampler, n_batches = train(session, slow)
    values = torch.cat([tensor.detach().reshape(-1).double() for tensor in module.state_dict().values()][:-1]).numpy()
    kept = [optimizer.state[parameter][name] for parameter in module.parameters() for name in ("exp_avg", "exp_avg_sq")]
    moments = torch.cat([tensor.reshape(-1) for tensor in kept]).numpy()
    assert len(set(session.comm.allgather(moments.tobytes()))) == 1
    assert len(set(session.comm.allgather(sampler.seen.tobytes()))) == 1
    trained = torch.cat([parameter.detach().reshape(-1) for parameter in module.parameters()]).numpy()
    assert len(set(session.comm.allgather(trained.tobytes()))) == 1
    assert np.isfinite(values).all()
    images, labels = samples().tensors
    with torch.no_grad():
        accuracy = (module.eval()(images).argmax(dim=1) == labels).float().mean()
    assert accuracy > 0.85
    assert sampler.seen.sum() >= 3 * SIZE
    assert sampler.seen.min() > 0.7 * sampler.seen.max()
    batches = session.comm.allgather(n_batches)
    if slow is not None:
        assert batches[slow] < 0.5 * batches[0]


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize(("replicas", "advice"), [(0, "Any data"), (1, "Raise replicas"), (8, "lacks no data")])
def test_the_warning_says_whether_samples_were_left_out(session, tmp_path, capsys, replicas, advice):
    module, ended = torch.nn.Linear(6, 1), session.comm.bcast(tmp_path) / "ended"
    samplers = [Sampler(range(100 * SIZE), replicas, comm=session.comm.plain)] if replicas else []
    optimizer = torch.optim.SGD(module.parameters(), 0.1)
    parallel = DataParallel(module, optimizer, *samplers, comm=session.comm.plain)
    for _ in samplers[0] if samplers else range(SIZE):
        module(torch.ones(6)).backward()
        optimizer.step()
        optimizer.zero_grad()
        while session.rank == 1 and parallel.step >= 5 and not ended.exists():
            time.sleep(0.01)
        if parallel.step >= 60 or ended.exists():
            break
    ended.touch()
    parallel.finish()
    printed = session.comm.bcast(capsys.readouterr().err, root=1)
    assert (printed.count("rank 1 was late, and counted in only"), advice in printed) == (1, True)


def network(seed: int, n_hidden: int = 8) -> torch.nn.Module:
    torch.manual_seed(seed)
    return torch.nn.Sequential(torch.nn.Linear(6, n_hidden), torch.nn.Tanh(), torch.nn.Linear(n_hidden, 3))


def parameters(module: torch.nn.Module) -> np.ndarray:
    return torch.cat([one.detach().double().reshape(-1) for one in module.parameters()]).numpy()


LOOPS = {
    "plain": {},
    "accumulated": {"accumulated": True},
    "clipped": {"clip": 0.1},
    "compiled": {"compiled": True},
    "bfloat16 messages": {"tolerance": 3e-2, "options": {"bfloat16": True}},
    "bfloat16": {"tolerance": 1e-1, "dtype": torch.bfloat16},
    "float64": {"tolerance": 1e-12, "dtype": torch.float64},
}


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("case", LOOPS)
def test_ranks_do_what_one_process_does_with_all_batches(session: Session, case: str) -> None:
    settings: dict[str, Any] = LOOPS[case]
    dtype, n_steps = settings.get("dtype", torch.float32), 5
    images, labels = samples().tensors
    images = images.to(dtype)

    def train(module: torch.nn.Module, ranks: range, parallel: DataParallel | None) -> np.ndarray:
        """Take steps with the rows of some ranks."""
        optimizer = optimizers[module]
        forward = torch.compile(module, backend="aot_eager") if settings.get("compiled") else module
        for step in range(n_steps):
            halves = [slice(0, 5), slice(5, 10)] if settings.get("accumulated") else [slice(0, 10)]
            for half in halves:
                rows = torch.cat([torch.arange(240)[(10 * (step + 7 * rank)) % 240 :][half] for rank in ranks])
                loss = torch.nn.functional.cross_entropy(forward(images[rows]), labels[rows]) / len(halves)
                if parallel is not None and half.start + half.stop < 10:
                    with parallel.no_sync():
                        loss.backward()
                else:
                    loss.backward()
            if "clip" in settings:
                torch.nn.utils.clip_grad_norm_(module.parameters(), settings["clip"])
            optimizer.step()
            optimizer.zero_grad()
        return parameters(module)

    module, twin = network(session.rank).to(dtype), network(0).to(dtype)
    optimizers = {one: torch.optim.SGD(one.parameters(), 0.5, momentum=0.9) for one in (module, twin)}
    parallel = DataParallel(module, optimizers[module], comm=session.comm.plain, **settings.get("options", {}))
    found = train(module, range(session.rank, session.rank + 1), parallel)
    parallel.finish()
    expected = train(twin, range(session.size), None)
    np.testing.assert_allclose(found, expected, atol=settings.get("tolerance", 1e-5))
    assert len(set(session.comm.allgather(found.tobytes()))) == 1


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=2)
def test_all_ranks_skip_a_step_with_an_infinite_gradient(session: Session) -> None:
    module = network(0)
    optimizer = torch.optim.SGD(module.parameters(), 0.5)
    scaler = torch.amp.GradScaler("cpu", init_scale=4.0)
    parallel = DataParallel(module, optimizer, scaler, comm=session.comm.plain)
    before = parameters(module)
    for step in range(2):
        loss = module(torch.ones(1, 6)).sum() * (np.inf if step == 0 and session.rank == 1 else 1.0)
        scaler.scale(loss).backward()
        scaler.step(optimizer)
        scaler.update()
        optimizer.zero_grad()
        assert (parameters(module) == before).all() == (step == 0)
    parallel.finish()
    assert scaler.get_scale() == 2.0
    assert len(set(session.comm.allgather(parameters(module).tobytes()))) == 1


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=2)
def test_the_first_gradients_leave_before_the_last_ones_are_computed(session: Session, monkeypatch) -> None:
    monkeypatch.setattr("goco_mpi.partial_means.driver.TRANSFER_PERIOD_S", 3600.0)  # the weights follow a bias at once
    monkeypatch.setattr("goco_mpi.partial_means.driver.SEND_LIMIT_S", 30.0)  # no message of the last step is left
    sent = []

    class Watched(torch.autograd.Function):
        """Does nothing, and notes how much was sent when the backward pass arrives here."""

        @staticmethod
        def forward(context: Any, inputs: Any) -> Any:
            return inputs.clone()

        @staticmethod
        def backward(context: Any, gradient: Any) -> Any:
            sent.append(parallel.bytes_sent)
            return gradient

    first, last = torch.nn.Linear(6, 1000), torch.nn.Linear(1000, 2000)  # 8 MB in the last layer, which is ready first
    module = torch.nn.Sequential(first, last)
    parallel = DataParallel(module, torch.optim.SGD(module.parameters(), 0.01), comm=session.comm.plain)
    totals = []
    for _ in range(4):
        last(Watched.apply(first(torch.ones(1, 6)))).sum().backward()
        totals.append(parallel.bytes_sent)
    parallel.finish()
    assert any(during > before for during, before in zip(sent[1:], totals[:-1], strict=True))


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=1)
def test_steps_go_on_after_an_error_in_a_backward_pass(session: Session) -> None:
    """As after a lack of memory, which the loop may catch. A schedule may also be created after `DataParallel`."""

    class Failing(torch.autograd.Function):
        """Does nothing, except that its first backward pass ends with an error."""

        fails = True

        @staticmethod
        def forward(context: Any, inputs: Any) -> Any:
            return inputs.clone()

        @staticmethod
        def backward(context: Any, gradient: Any) -> Any:
            if Failing.fails:
                raise RuntimeError("out of memory")
            return gradient

    first, last = torch.nn.Linear(6, 3), torch.nn.Linear(3, 1)  # the gradient of the last one is finished before
    module = torch.nn.Sequential(first, last)
    optimizer = torch.optim.SGD(module.parameters(), 0.01)
    parallel = DataParallel(module, optimizer, comm=session.comm.plain)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    with pytest.raises(RuntimeError, match="out of memory"):
        last(Failing.apply(first(torch.ones(1, 6)))).sum().backward()
    Failing.fails = False
    for _ in range(3):
        optimizer.zero_grad()
        last(Failing.apply(first(torch.ones(1, 6)))).sum().backward()
        optimizer.step()
        scheduler.step()
    assert parallel.step == 3
    parallel.finish()


class Endless(torch.utils.data.IterableDataset):
    def __iter__(self) -> Iterator[Any]:
        while True:
            yield torch.ones(6)


@pytest.mark.mpi(min_size=1)
def test_a_loop_without_a_sampler_ends_on_all_ranks(session: Session) -> None:
    """With data that have no length, and workers that load them."""
    module = network(0)
    parallel = DataParallel(module, optimizer := torch.optim.AdamW(module.parameters()), comm=session.comm.plain)
    for inputs in torch.utils.data.DataLoader(Endless(), 4, num_workers=1):
        module(inputs).sum().backward()
        optimizer.step()
        optimizer.zero_grad()
        if parallel.finished or parallel.step >= (10 if session.rank == 0 else 1000):
            break
    parallel.finish()
    assert parallel.step >= 10
    assert len(set(session.comm.allgather(parameters(module).tobytes()))) == 1


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.gpu
@pytest.mark.mpi(min_size=1)
def test_a_gpu_ends_in_the_same_parameters(session: Session) -> None:
    if not torch.cuda.is_available():
        pytest.skip("PyTorch finds no GPU")
    found = []
    for device in ("cpu", "cuda"):
        module = network(0, 2000).to(device)
        optimizer = torch.optim.AdamW(module.parameters(), 1e-3)
        parallel = DataParallel(module, optimizer, comm=session.comm.plain)
        for step in range(5):
            images, labels = (part[10 * (step + session.rank) :][:10].to(device) for part in samples().tensors)
            torch.nn.functional.cross_entropy(module(images), labels).backward()
            optimizer.step()
            optimizer.zero_grad()
        parallel.finish()
        found.append(parameters(module.cpu()))
    np.testing.assert_allclose(found[1], found[0], atol=1e-3)
    assert len(set(session.comm.allgather(found[1].tobytes()))) == 1


@pytest.mark.mpi(min_size=3)
def test_schedules_by_epoch_keep_all_ranks_equal(session: Session) -> None:
    """A late rank goes over the end of an epoch; and ranks with workers end their epochs in different steps."""
    dataset, module = samples(), network(0)
    optimizer = torch.optim.SGD(module.parameters(), 0.5, momentum=0.9)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    sampler = Sampler(dataset)
    # A worker that is not forked imports PyTorch first, and its rank would miss all steps.
    workers = {"num_workers": 1, "multiprocessing_context": "fork"} if session.rank % 2 else {}
    loader = torch.utils.data.DataLoader(dataset, 8, sampler=sampler, **workers)
    parallel = DataParallel(module, optimizer, scheduler, sampler, comm=session.comm.plain)
    states = {}
    for _ in range(6):
        for images, labels in loader:
            time.sleep(0.05 if session.rank == 2 and parallel.step % 7 < 3 else 0.005)
            torch.nn.functional.cross_entropy(module(images), labels).backward()
            is_member = not parallel.finished
            optimizer.step()
            optimizer.zero_grad()
            if is_member:
                states[parallel.step] = parameters(module).tobytes()
        scheduler.step()
    parallel.finish()
    found: dict[int, bytes] = {}
    for one in session.comm.allgather(states):
        for step, state in one.items():
            assert found.setdefault(step, state) == state, f"ranks differ after step {step}"
    assert len(found) > 40


@pytest.mark.mpi(min_size=3)
def test_others_complete_a_step_that_one_rank_has_ended(
    session: Session, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Only the last rank receives the confirmations of step 3. It then stays away until the others are past it."""
    monkeypatch.setattr(step_times, "FLOOR_S", 0.5)
    module, last, states, lost = network(0), session.size - 1, {}, []
    optimizer = torch.optim.SGD(module.parameters(), 0.5, momentum=0.9)
    parallel = DataParallel(module, optimizer, comm=session.comm.plain)
    receive = parallel._steps.means.protocol.receive

    def lose_confirmations(sender: int, message: Any) -> None:
        if parallel.step == 2 and message.kind == Kind.HELD and not lost:
            lost.append(message.round)
        if session.rank == last or message.kind != Kind.HELD or message.round not in lost:
            receive(sender, message)

    monkeypatch.setattr(parallel._steps.means.protocol, "receive", lose_confirmations)
    while parallel.step < (3 if session.rank == last else 4) and not parallel.finished:
        module(torch.full((1, 6), float(session.rank))).square().sum().backward()
        optimizer.step()
        optimizer.zero_grad()
        states[parallel.step] = parameters(module).tobytes()
    if session.rank == 0:
        session.comm.send(None, last)
    elif session.rank == last:
        session.comm.recv(source=0)
    parallel.finish()
    assert len({one[3] for one in session.comm.allgather(states) if 3 in one}) == 1
    assert parallel.step == 4
    assert "differed" not in capsys.readouterr().err


@pytest.mark.mpi(min_size=3)
def test_final_statistics_leave_out_a_rank_that_was_away(session: Session) -> None:
    module = torch.nn.BatchNorm1d(1, momentum=1.0)
    module.register_buffer("mask", torch.tensor(-np.inf))
    parallel = DataParallel(module, torch.optim.SGD(module.parameters(), 0.1), comm=session.comm.plain)
    while parallel.step < (3 if session.rank == 2 else 40) and not parallel.finished:
        module(torch.full((2, 1), 1.0 if parallel.step < 3 else 5.0)).sum().backward()
    if session.rank == 2:
        session.comm.plain.probe()  # the first rank that ends: the others may need `finish` to end their last step
    else:
        session.comm.send(None, 2)
    parallel.finish()
    for _ in range(session.size - 1 if session.rank == 2 else 0):
        session.comm.recv()
    assert (module.running_mean.item(), module.mask.item()) == (5.0, -np.inf)


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=1)
def test_numbers_are_averaged_with_the_next_gradient(session: Session) -> None:
    module = network(0)
    parallel = DataParallel(module, torch.optim.SGD(module.parameters(), 0.1), bfloat16=True, comm=session.comm.plain)
    for step in range(2):
        of_all = parallel.mean(torch.tensor(session.rank + step + 0.001, requires_grad=True))
        of_one = parallel.mean(7.0) if session.rank == 0 else 7.0
        assert of_all.isnan()
        module(torch.ones(1, 6)).sum().backward()
        assert (float(of_all), float(of_one)) == pytest.approx(((session.size - 1) / 2 + step + 0.001, 7.0))
    with pytest.raises(InputError, match="single number"):
        parallel.mean(torch.ones(2))
    with pytest.raises(InputError, match="at most 64 values"):
        [parallel.mean(1.0) for _ in range(65)]
    parallel.finish()


@pytest.mark.mpi(min_size=3)
def test_each_epoch_has_one_leader_while_rank_0_is_away(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(step_times, "FLOOR_S", 1.0)  # no other rank is late on a busy machine
    dataset, module, led = samples(), network(0), []
    sampler = Sampler(dataset)
    parallel = DataParallel(module, torch.optim.SGD(module.parameters(), 0.1), sampler, comm=session.comm.plain)
    for epoch in sampler.epochs(3):
        for number, (images, _) in enumerate(torch.utils.data.DataLoader(dataset, 8, sampler=sampler)):
            module(images).sum().backward()
            if session.rank == 0 and (epoch, number) == (0, 0):
                session.comm.recv(source=1)
        if parallel.is_leader:
            led.append(epoch)
    if session.rank == 1:
        session.comm.send(None, 0)
    parallel.finish()
    assert sorted(session.comm.allreduce(led if session.rank else [])) == [0, 1, 2]
    assert parallel.is_leader == (session.rank == 0)


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=2)
@pytest.mark.variants("all")
@pytest.mark.parametrize(("dtype", "grad_dtype"), [(torch.bfloat16, torch.float32), (torch.float32, torch.float64)])
def test_gradients_have_the_type_and_precision_of_grad_dtype(session: Session, dtype: Any, grad_dtype: Any) -> None:
    module = torch.nn.ParameterList(torch.ones(2, dtype=dtype) for _ in range(3))
    for parameter in module:
        parameter.grad_dtype = grad_dtype
    parallel = DataParallel(module, torch.optim.SGD(module.parameters(), 0.1), comm=session.comm.plain)
    small = torch.finfo(dtype).eps / 8  # which the type of the parameters loses beside 1
    with parallel.no_sync():
        module[0].sum().backward()
    (small * module[0].sum() + (module[1].sum() if session.rank == 0 else 0.0)).backward()
    parallel.finish()
    for parameter, expected in zip(module, [1.0 + small, 1.0 / session.size], strict=False):
        torch.testing.assert_close(parameter.grad, torch.full((2,), expected, dtype=grad_dtype), rtol=small / 4, atol=0)
    assert module[2].grad is None
