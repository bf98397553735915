"""Loops without a Sampler, whose ranks have different data or different numbers of batches."""

import itertools
import time
from types import SimpleNamespace

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.torch import DataParallel, Sampler, own_data_pace  # noqa: E402

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.ranks(3), pytest.mark.variants("all")]

SLOW, N_LATE, N_LATER, TIMEOUT_S = 2, 30, 5, 120.0
NOTICE = "goco: rank 2 is often late, and its gradients show that its data differ"


class Loop:
    """Learns the mean of random vectors. The slow rank lets rank 0 make four steps during each of its gradients."""

    def __init__(self, session, tmp_path, method, data):
        self.rank, self.folder = session.rank, session.comm.bcast(tmp_path)
        self.module = torch.nn.ParameterList([torch.zeros(5000), torch.zeros(3)])
        self.optimizer = torch.optim.SGD(self.module.parameters(), 0.05)
        self.center = 3.0 * (self.rank == SLOW and data != "same")
        self.generator, self.n_steps = torch.Generator().manual_seed(self.rank), 0
        sampler = Sampler(range(9), comm=session.comm.plain) if data == "sampler" else None
        self.parallel = DataParallel(self.module, self.optimizer, sampler, method=method, comm=session.comm.plain)
        self.step()

    def step(self):
        samples = (self.center + torch.randn(len(one), generator=self.generator) for one in self.module)
        sum((one - sample).square().sum() for one, sample in zip(self.module, samples, strict=True)).backward()
        self.optimizer.step()
        self.optimizer.zero_grad()
        self.n_steps += 1
        if self.rank == 0:
            (self.folder / str(self.n_steps)).touch()

    def late_step(self):
        awaited = self.folder / str(len(list(self.folder.iterdir())) + 4)
        end_s = time.monotonic() + TIMEOUT_S
        while not awaited.exists():
            assert time.monotonic() < end_s, "the others wait for this rank"
            time.sleep(0.002)
        self.step()

    def is_noticed(self, capsys):
        """Make late steps, until this rank prints the notice."""
        return any(self.late_step() or NOTICE in capsys.readouterr().err for _ in range(N_LATE))

    def run_to_the_end(self):
        while not self.parallel.finished:
            self.step()


@pytest.mark.parametrize("data", ["own", "same", "sampler"])
def test_steps_wait_for_a_slow_rank_only_if_it_has_data_of_its_own(session, tmp_path, capsys, monkeypatch, data):
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.GRACE_S", 60.0)
    loop = Loop(session, tmp_path, "partial_mean", data)
    is_noticed, later = False, []
    if session.rank != SLOW:
        loop.run_to_the_end()
    elif is_noticed := loop.is_noticed(capsys):
        for _ in range(2 + N_LATER):
            time.sleep(0.05)
            loop.step()
            later.append(loop.parallel.step)
    loop.parallel.finish()
    is_noticed, later = session.comm.bcast((is_noticed, later[2:]), SLOW)
    assert is_noticed == (data == "own")
    assert [step - later[0] for step in later] == list(range(N_LATER * is_noticed))


@pytest.mark.parametrize("data", ["own", "same", "sampler"])
def test_gossip_keeps_the_pace_of_a_slow_rank_only_if_it_has_data_of_its_own(
    session, tmp_path, capsys, monkeypatch, data
):
    ticks, pauses = itertools.count(step=5 if session.rank == SLOW else 1), []
    monkeypatch.setattr(own_data_pace, "time", SimpleNamespace(perf_counter=ticks.__next__, sleep=pauses.append))
    monkeypatch.setattr("goco_mpi.torch.rank_notes.MAX_PACED_ROUNDS", 10**9)
    loop = Loop(session, tmp_path, "goco", data)
    if session.rank != SLOW:
        loop.run_to_the_end()
    elif loop.is_noticed(capsys):
        for _ in range(N_LATER):
            loop.late_step()
    loop.parallel.finish()
    assert session.comm.allgather(set(pauses)) == ([{4}, {4}, set()] if data == "own" else [set()] * 3)


@pytest.mark.parametrize("name", ["Adam", "RMSprop", "Adagrad", "Adamax", "Adafactor"])
def test_gossip_follows_the_mean_gradient_and_not_the_majority(session, no_deadline, name):
    """Divided by their own sizes, the two small gradients would outvote the large one."""
    module = torch.nn.ParameterList([torch.ones(4, 5), torch.ones(3)])
    optimizer = getattr(torch.optim, name)(module.parameters(), 1e-3)
    parallel = DataParallel(module, optimizer, method="goco", comm=session.comm.plain)
    for _ in range(80):
        sum(one.sum() for one in module).mul(1.0 if session.rank == 0 else -0.01).backward()
        optimizer.step()
        optimizer.zero_grad()
    session.barrier()
    parallel.finish()
    assert all((one < 1.0).all() for one in module)


def test_centered_rmsprop_keeps_a_positive_variance(session, no_deadline):
    module = torch.nn.ParameterList([torch.ones(4, 5)])
    optimizer = torch.optim.RMSprop(module.parameters(), 1e-3, alpha=0.9, centered=True)
    parallel = DataParallel(module, optimizer, method="goco", comm=session.comm.plain)
    for _ in range(40):
        (module[0].sum() * 0.1**session.rank).backward()
        optimizer.step()
        optimizer.zero_grad()
    session.barrier()
    parallel.finish()
    assert (module[0] < 1.0).all()


def test_gossip_says_when_further_batches_had_no_effect(session, no_deadline, capsys):
    module = torch.nn.Linear(1, 1)
    optimizer = torch.optim.SGD(module.parameters(), 0.1)
    parallel = DataParallel(module, optimizer, method="goco", comm=session.comm.plain)
    for _ in range([10, 12, 40][session.rank]):
        module.weight.sum().backward()
        optimizer.step()
    parallel.finish()
    assert ("steps of rank 2 had no effect" in capsys.readouterr().err) == (session.rank == 2)
