"""Schedules that were planned for DistributedDataParallel end at their planned rate. The oracle is plain PyTorch."""

import contextlib
import copy
import itertools
import math

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from torch.optim import lr_scheduler as lr  # noqa: E402
from torch.utils.data import DataLoader  # noqa: E402

from goco_mpi.torch import DataParallel, Sampler  # noqa: E402
from goco_mpi.torch.schedule_pace import LoopPlace, SchedulePace  # noqa: E402

N_EPOCHS = 4
KINDS = {
    "one cycle": lambda optimizer, n: lr.OneCycleLR(optimizer, 0.1, total_steps=n),
    "cosine": lr.CosineAnnealingLR,
    "lambda": lambda optimizer, n: lr.LambdaLR(optimizer, lambda step: min(step / 3, (n - step) / (n - 3))),
    "sequential": lambda optimizer, n: lr.SequentialLR(
        optimizer, [lr.LinearLR(optimizer, 0.1, total_iters=3), lr.CosineAnnealingLR(optimizer, n - 3)], [3]
    ),
    "chained": lambda optimizer, n: lr.ChainedScheduler(
        [lr.LinearLR(optimizer, 1.0, 0.1, n), lr.ExponentialLR(optimizer, 0.99)]
    ),
}
on_time = pytest.mark.usefixtures("no_rank_is_late")


def parts(kind, n_steps):
    model = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(model.parameters(), 0.1, momentum=0.9)
    return model, optimizer, KINDS[kind](optimizer, n_steps)


def planned_rates(kind, n_steps):
    """Return the rate of each step in plain PyTorch, and the one after the last."""
    _, optimizer, schedule = parts(kind, n_steps)
    rates = schedule.get_last_lr().copy()
    for _ in range(n_steps):
        optimizer.step()
        schedule.step()
        rates += schedule.get_last_lr()
    return rates


class Loop:
    """A loop for DDP with 10 batches per epoch, or 9 with ``drop_last``. Each rank has 37 samples."""

    def __init__(self, comm, kind, *, batch=4, drop_last=False, n_parts=1, rounding="up", fetch=iter, **loading):
        self.comm, self.n_parts, self.rounding, self.fetch = comm, n_parts, rounding, fetch
        self.sampler = Sampler(range(37 * comm.size), comm=comm)
        self.loader = DataLoader(range(37 * comm.size), batch, sampler=self.sampler, drop_last=drop_last, **loading)
        exact = len(self.loader) / n_parts
        per_epoch = {"up": math.ceil(exact), "down": int(exact), "total": exact, "batches": len(self.loader)}[rounding]
        self.n_steps = int(N_EPOCHS * per_epoch)
        self.planned = planned_rates(kind, self.n_steps)
        self.model, self.optimizer, self.schedule = parts(kind, self.n_steps)
        self.rates, self.at_ends, self.saved = [], {}, []

    def state(self):
        return copy.deepcopy([one.state_dict() for one in (self.model, self.optimizer, self.schedule, self.sampler)])

    def load(self, state):
        for one, its in zip((self.model, self.optimizer, self.schedule, self.sampler), state, strict=True):
            one.load_state_dict(its)
        return self

    def run(self, is_passed=True, before_batch=lambda: None, epochs=None):
        self.parallel = parallel = DataParallel(
            self.model, self.optimizer, self.schedule if is_passed else None, self.sampler, comm=self.comm
        )
        for _ in epochs or self.sampler.epochs(N_EPOCHS):
            for number, _ in enumerate(self.fetch(self.loader), 1):
                before_batch()
                steps = number % self.n_parts == 0 or (self.rounding == "up" and number == len(self.loader))
                with contextlib.nullcontext() if steps else parallel.no_sync():
                    self.model(torch.ones(1)).backward()
                if steps:
                    self.rates.append(self.optimizer.param_groups[0]["lr"])
                    self.optimizer.step()
                    self.optimizer.zero_grad()
                if steps or self.rounding == "batches":
                    self.schedule.step()
                    self.saved.append(self.state())
            self.at_ends[self.sampler.epoch] = self.optimizer.param_groups[0]["lr"]
        parallel.finish()
        return self

    def assert_planned_end(self):
        assert self.optimizer.param_groups[0]["lr"] == pytest.approx(self.planned[-1], abs=1e-12)
        assert self.schedule.get_last_lr() == pytest.approx(self.planned[-1:], abs=1e-12)


def absence(session, away, leaves, returns):
    """Return a function that keeps a rank away from when it ``leaves`` until rank 1 finds that it ``returns``."""
    done = []

    def before_batch():
        if session.rank == away and not done and leaves():
            done.append(session.comm.recv(source=1))
        if session.rank == 1 and not done and returns():
            done.append(session.comm.send(None, away))

    return before_batch


@pytest.fixture
def short_wait(monkeypatch):
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 0.2)


@on_time
@pytest.mark.mpi(min_size=1)
@pytest.mark.variants("all")
@pytest.mark.parametrize("drop_last", [False, True])
@pytest.mark.parametrize("kind", KINDS)
def test_each_epoch_ends_at_its_planned_rate(session, kind, drop_last):
    step = lr.LRScheduler.step
    loop = Loop(session.comm.plain, kind, drop_last=drop_last).run(is_passed=drop_last)
    assert len(loop.rates) == 37  # for 40 or 36
    assert loop.rates[:6] == loop.planned[:6]
    assert list(loop.at_ends.values()) == loop.planned[len(loop.loader) :: len(loop.loader)]
    assert lr.LRScheduler.step is step


@on_time
@pytest.mark.mpi(min_size=1)
@pytest.mark.variants("all")
@pytest.mark.parametrize("options", [{}, {"num_workers": 1, "multiprocessing_context": "fork"}, {"fetch": list}])
@pytest.mark.parametrize("n_parts", [1, 4])
def test_whole_batches_on_time_have_the_rates_of_ddp(session, n_parts, options):
    loop = Loop(session.comm.plain, "one cycle", batch=1, n_parts=n_parts, **options).run()
    if n_parts == 1 or "num_workers" not in options:  # workers draw beyond the end of an epoch that has a short step
        assert loop.rates == loop.planned[:-1]
    loop.assert_planned_end()


@on_time
@pytest.mark.mpi(min_size=1)
@pytest.mark.variants("all")
@pytest.mark.filterwarnings("ignore:Detected call of")  # a call after each batch precedes the first update
@pytest.mark.parametrize("rounding", ["up", "down", "total", "batches"])
@pytest.mark.parametrize("kind", ["one cycle", "lambda"])
def test_accumulation_ends_however_its_steps_were_rounded(session, kind, rounding):
    Loop(session.comm.plain, kind, n_parts=3, rounding=rounding).run().assert_planned_end()


@on_time
@pytest.mark.mpi(min_size=1)
def test_a_loop_over_a_range_ends_as_planned(session):
    Loop(session.comm.plain, "cosine", drop_last=True).run(epochs=range(N_EPOCHS)).assert_planned_end()


@pytest.mark.usefixtures("short_wait")
@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("kind", "is_passed", "away", "options"),
    [
        ("one cycle", True, 0, {}),
        ("cosine", False, 0, {"drop_last": True}),
        ("sequential", False, 2, {"n_parts": 3}),
        ("lambda", True, 2, {"num_workers": 1, "multiprocessing_context": "fork"}),
    ],
)
def test_a_schedule_ends_as_planned_beside_an_absent_rank(session, kind, is_passed, away, options):
    loop = Loop(session.comm.plain, kind, **options)
    loop.run(is_passed, absence(session, away, lambda: len(loop.rates) == 1, lambda: loop.sampler.epoch == 3))
    loop.assert_planned_end()
    assert max(session.comm.allgather(len(loop.rates))) > loop.n_steps
    assert loop.sampler.seen.sum() >= N_EPOCHS * 37 * session.size
    assert all(min(abs(rate - one) for one in loop.planned) < 1e-12 for rate in loop.rates)
    if session.rank == 1 and "num_workers" not in options:
        per_epoch = loop.n_steps // N_EPOCHS
        assert list(loop.at_ends.values()) == pytest.approx(loop.planned[per_epoch::per_epoch])


@on_time
@pytest.mark.mpi(min_size=1)
@pytest.mark.variants("all")
@pytest.mark.parametrize("batch", [4, 2, 8], ids=["same", "longer loader", "shorter loader"])
@pytest.mark.parametrize("kind", ["one cycle", "cosine", "lambda"])
def test_a_resumed_schedule_ends_as_planned(session, kind, batch):
    whole = Loop(session.comm.plain, kind).run()
    for n_steps in 10, 23:
        resumed = Loop(session.comm.plain, kind, batch=batch).load(copy.deepcopy(whole.saved[n_steps - 1])).run()
        assert resumed.schedule.get_last_lr() == pytest.approx(whole.planned[-1:], abs=1e-12)
        assert abs(resumed.rates[-1] - whole.planned[-2]) < 0.01
        assert batch != 4 or resumed.rates == whole.rates[n_steps:]


@pytest.mark.usefixtures("short_wait")
@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", ["by epoch", "plateau", "no sampler", "no epochs"])
def test_other_schedules_make_one_step_per_call(session, kind):
    model, sampler = torch.nn.Linear(1, 1), Sampler(range(12 * session.size))
    optimizer = torch.optim.SGD(model.parameters(), 1.0)
    schedule = lr.ReduceLROnPlateau(optimizer, "min", 0.5, 0) if kind == "plateau" else lr.StepLR(optimizer, 1, 0.5)
    passed = [schedule if kind == "plateau" else None, None if kind == "no sampler" else sampler]
    parallel = DataParallel(model, optimizer, *passed, comm=session.comm.plain)
    before_batch = absence(session, 0, lambda: parallel.step == 1, lambda: parallel.step >= 14)

    def step():
        before_batch()
        model(torch.ones(1)).backward()
        optimizer.step()

    if kind in ("by epoch", "plateau"):
        for _ in sampler.epochs(N_EPOCHS):
            for _ in DataLoader(range(999), 2, sampler=sampler):
                step()
            schedule.step(*[1.0] * (kind == "plateau"))
    while kind.startswith("no") and parallel.step < 20:
        for _ in DataLoader(range(999), 2, sampler=sampler):
            if parallel.step >= 20:
                break
            step()
            schedule.step()
    parallel.finish()
    n_calls = 20 if kind.startswith("no") else N_EPOCHS
    assert (schedule.last_epoch, optimizer.param_groups[0]["lr"]) == (n_calls, 0.5 ** (n_calls - (kind == "plateau")))


@pytest.mark.usefixtures("short_wait")
@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
def test_a_late_prefetched_batch_does_not_end_the_last_epoch(session):
    model, sampler, n_own = torch.nn.Linear(1, 1), Sampler(range(8 * session.size)), 0
    optimizer = torch.optim.SGD(model.parameters(), 1.0)
    schedule = lr.StepLR(optimizer, 1, 0.5)
    parallel = DataParallel(model, optimizer, schedule, sampler, comm=session.comm.plain)
    before_batch = absence(session, 0, lambda: n_own == 6, lambda: parallel.step >= 9)
    for _ in sampler.epochs(2):
        for _ in list(DataLoader(range(999), sampler=sampler)):
            before_batch()
            model(torch.ones(1)).backward()
            optimizer.step()
            n_own += 1
            parallel._steps.meets = parallel.step == 9  # the others wait until rank 0 is back
        schedule.step()
    parallel.finish()
    assert (parallel.step, schedule.last_epoch) == (16, 2)


def test_a_schedule_stays_at_its_end_in_further_epochs():
    (_, optimizer, schedule), pace = parts("cosine", 20), SchedulePace()
    for number in range(1, 31):  # the rank counts three epochs of all ranks as two of its own
        optimizer.step()
        pace.advance(
            schedule, schedule.step, LoopPlace(10 * number, 0, 100, 10, None, 1 + (number > 9), number, number)
        )
    assert schedule.get_last_lr() == planned_rates("cosine", 20)[-1:]


@pytest.mark.parametrize("kind", KINDS)
def test_a_pace_follows_delayed_counts_that_jump(kind):
    (_, optimizer, schedule), pace, planned = parts(kind, 20), SchedulePace(), planned_rates(kind, 20)
    for number, n_samples in enumerate([10, 10, 10, 70, 80, 80, 150, 199, 200, 200], 1):
        optimizer.step()
        pace.advance(schedule, schedule.step, LoopPlace(n_samples, 0, 100, 10, 2, 1, number, number))
        assert schedule.get_last_lr() == [planned[n_samples // 10]]


@pytest.mark.usefixtures("short_wait")
@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("method", ["partial_mean", "goco"])
@pytest.mark.parametrize("ends_by_step", [False, True])
def test_a_loop_that_goes_by_the_step_reaches_the_end_of_its_schedule(session, method, ends_by_step):
    comm = session.comm.plain
    sampler = Sampler(range(80 * comm.size), comm=comm)
    loader = DataLoader(range(80 * comm.size), 4, sampler=sampler)
    n_steps, calls = N_EPOCHS * len(loader), []
    model, optimizer, schedule = parts("cosine", n_steps)
    parallel = DataParallel(model, optimizer, schedule, sampler, method=method, comm=comm)
    before_batch = absence(session, 2, lambda: len(calls) == 1, lambda: parallel.step >= n_steps - 10)
    for _ in (batch for _ in sampler.epochs(N_EPOCHS + ends_by_step) for batch in loader):
        before_batch()
        model(torch.ones(1)).backward()
        optimizer.step()
        if ends_by_step or parallel.step < n_steps:
            calls.append(schedule.step())
        if ends_by_step and parallel.step >= n_steps:
            break
    parallel.finish()
    assert optimizer.param_groups[0]["lr"] < 0.01 * 0.1


@pytest.mark.mpi(min_size=3)
def test_a_rank_that_stalls_before_it_knows_its_schedule_counts_steps_as_the_others(session):
    comm = session.comm.plain
    sampler = Sampler(range(400 * comm.size), comm=comm)
    loader = DataLoader(range(400 * comm.size), 4, sampler=sampler)
    model, optimizer, schedule = parts("cosine", len(loader))
    parallel = DataParallel(model, optimizer, schedule, sampler, method="goco", comm=comm)
    batches, own_steps = iter(loader), (1, 1) if comm.rank == 2 else (30, 0)
    for n_steps in own_steps:
        for _ in itertools.islice(batches, n_steps):
            model(torch.ones(1)).backward()
            optimizer.step()
            schedule.step()
        comm.Barrier()
    step, n_all = parallel.step, comm.allreduce(sum(own_steps))
    parallel.finish()
    assert step <= math.ceil(n_all / comm.size)
