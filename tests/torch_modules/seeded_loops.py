"""Training loops that combine ordinary patterns, chosen by a seed.

Many of them in one launch: mpiexec -n 3 python tests/torch_modules/seeded_loops.py {equal,late} FIRST_SEED N_SEEDS
"""

import contextlib
import os
import random
import subprocess
import sys
import time

import torch
from torch import nn
from torch.utils.checkpoint import checkpoint
from torch.utils.data import DataLoader

from goco_mpi.mpi import session
from goco_mpi.partial_means.rules import step_sum, step_times
from goco_mpi.torch import DataParallel, Sampler, gradient_copies

PATTERNS = (
    *("unused", "unfreeze", "new group", "closure", "no_sync", "average", "sparse", "complex", "bfloat16", "buffers"),
    *("clip", "reentrant", "early stop", "outside", "two optimizers", "prefetch", "evaluate"),
)
FORMS = "plain", "turns", "wrappers", "accumulate", "uneven", "plain", "plain", "plain"
"""Patterns that exclude each other."""
N_STEPS = 12


def patterns_of(seed):
    rng = random.Random(seed)
    return {FORMS[seed % len(FORMS)], *(name for name in PATTERNS if rng.random() < 0.45)}


class Body(nn.Module):
    def __init__(self, has):
        super().__init__()
        self.has = has
        self.first, self.middle, self.rare, self.never = (nn.Linear(6, 6).double() for _ in range(4))
        self.table = nn.Embedding(9, 6, sparse="sparse" in has).double()
        self.wave = nn.Parameter(torch.randn(6, dtype=torch.cdouble if "complex" in has else torch.double))
        self.coarse = nn.Parameter(torch.ones(3, dtype=torch.bfloat16 if "bfloat16" in has else torch.float32))
        self.norm = nn.BatchNorm1d(6).double() if "buffers" in has else nn.Identity()
        self.register_buffer("count", torch.tensor(2**60 + 1))
        self.register_buffer("signs", torch.zeros(6, dtype=torch.bool))

    def forward(self, x):
        hidden = self.norm(self.first(x)) + self.table(x[:, 0].abs().mul(3).long().clamp(max=8))
        for _ in range(2):
            is_reentrant = "reentrant" in self.has and torch.is_grad_enabled()
            hidden = checkpoint(self.middle, hidden, use_reentrant=True) if is_reentrant else self.middle(hidden)
        if "unused" not in self.has or x[0, 0] > 0.5:
            hidden = hidden + self.rare(x)
        if "buffers" in self.has:
            self.count += 1
            self.signs = x[0] > 0
        return (hidden.tanh() * self.wave + 1).abs()


class Loop:
    """The same program for the ranks of ``comm``, or for one process with the batches of all of them."""

    def __init__(self, seed, comm, is_parallel=True, pause=None):
        self.seed, self.comm, self.pause = seed, comm, pause
        self.has = has = patterns_of(seed)
        self.ranks = [comm.rank] if is_parallel else range(comm.size)
        torch.manual_seed(seed + self.ranks[0])
        self.model = nn.Sequential(Body(has), nn.Linear(6, 2).double())
        self.scale = nn.Parameter(torch.ones(()).double(), requires_grad="outside" in has)
        body, head = self.model
        body.first.requires_grad_("unfreeze" not in has)
        early = [one for name, one in body.named_parameters() if "new group" not in has or "middle" not in name]
        last = [*head.parameters(), self.scale]
        groups = [early, last] if has & {"two optimizers", "turns", "wrappers"} else [early + last]
        kind, options = (torch.optim.SGD, {"momentum": 0.9}) if "sparse" in has else (torch.optim.AdamW, {"eps": 1e-3})
        self.optimizers = [kind(group, 0.02, **options) for group in groups]
        self.schedule = torch.optim.lr_scheduler.StepLR(self.optimizers[0], 3, 0.8)
        self.average = torch.optim.swa_utils.AveragedModel(self.model) if "average" in has else None
        self.sampler = Sampler(range(16 * comm.size)) if pause and "uneven" not in has else None
        followers = self.schedule, self.average, self.sampler
        wrapped = [(self.model, *self.optimizers, *followers)]
        if "wrappers" in has:
            wrapped = [(body, self.optimizers[0], *followers), (head, self.optimizers[1])]
        self.wrappers = [DataParallel(*arguments, comm=comm) for arguments in wrapped if is_parallel]

    def n_steps(self, rank):
        return N_STEPS - 4 * ((rank + self.seed) % 3) * ("uneven" in self.has)

    def loss(self, rank, step, part):
        x = torch.randn(4, 6, generator=torch.Generator().manual_seed(1000 * rank + 10 * step + part)).double()
        return (self.scale * self.model(x) - x[:, :2]).square().mean()

    def backward(self, step):
        self.model.zero_grad()
        self.scale.grad = None
        n_parts = 3 if self.has & {"no_sync", "accumulate"} else 1
        for part in range(n_parts):
            if self.pause:
                self.pause(step)
            with contextlib.ExitStack() as stack:
                for wrapper in self.wrappers if part + 1 < n_parts and "accumulate" not in self.has else []:
                    stack.enter_context(wrapper.no_sync())
                losses = [
                    self.loss(rank, step, part) for rank in self.ranks if step < self.n_steps(rank) or self.sampler
                ]
                coarse = self.model[0].coarse.sum() * len(losses)  # it changes no other gradient by its rounding
                ((sum(losses) + coarse) / len(self.ranks)).backward()
        if "clip" in self.has:
            nn.utils.clip_grad_norm_(self.model[1].parameters(), 0.1)

    def step(self):
        step, body, first = self.schedule.last_epoch, self.model[0], self.optimizers[0]
        if step >= 2:
            body.first.requires_grad_(True)
        if "new group" in self.has and step >= 5 and len(first.param_groups) == 1:
            first.add_param_group({"params": body.middle.parameters(), "lr": 0.01})
        for optimizer in self.optimizers:
            if optimizer is not first and not self.has & {"turns", "wrappers"}:
                optimizer.step()
            elif "closure" in self.has:
                optimizer.step(lambda: self.backward(step))
            else:
                self.backward(step)
                optimizer.step()
        self.schedule.step()
        if self.average is not None:
            self.average.update_parameters(self.model)

    def batches(self):
        if self.sampler is None:
            yield from range(max(map(self.n_steps, self.ranks)))
            return
        loader = DataLoader(range(16 * self.comm.size), 4, sampler=self.sampler)
        for _ in self.sampler.epochs(4):
            yield from list(loader) if "prefetch" in self.has else loader
            if "evaluate" in self.has:
                assert len(list(loader)) == len(loader)

    def run(self):
        """Train; return all tensors by name."""
        with self.wrappers[0].join() if self.wrappers and "uneven" in self.has else contextlib.nullcontext():
            for _ in self.batches():
                self.step()
                stops = (
                    "early stop" in self.has and "uneven" not in self.has and self.seed % self.comm.size in self.ranks
                )
                if stops and self.schedule.last_epoch >= 10:
                    break
        for wrapper in self.wrappers:
            wrapper.finish()
        found = {"scale": self.scale, "steps": torch.tensor(self.schedule.last_epoch), **self.model.state_dict()}
        if self.average is not None:
            found |= self.average.state_dict()
        for place, optimizer in enumerate(self.optimizers):
            for number, kept in optimizer.state_dict()["state"].items():
                found |= {f"{place} {number} {name}": value.to_dense() for name, value in kept.items()}
        return {name: tensor.detach().clone() for name, tensor in found.items()}


@contextlib.contextmanager
def changed(module, name, value):
    before = getattr(module, name)
    setattr(module, name, value)
    try:
        yield
    finally:
        setattr(module, name, before)


def run_on_ranks(seed, comm, pause=None):
    """Run a loop with several buckets, and check that all ranks end with the same bits."""
    with (
        changed(step_sum, "BUCKET_BYTES", 1200),
        changed(gradient_copies, "MIN_IN_PLACE", 30),
        changed(session, "POLL_S", 3e-3),  # waiting ranks leave the cores to other tests
    ):
        loop = Loop(seed, comm, pause=pause)
        found = loop.run()
    torch.testing.assert_close(found, comm.bcast(found), rtol=0, atol=0)
    loop.loss(0, 0, 0).backward()  # the module is an ordinary one again
    return found


def check_against_one_process(seed, comm):
    with changed(step_times, "FLOOR_S", 30.0):  # no rank is late, however busy this machine is
        found = run_on_ranks(seed, comm)
    if comm.rank == 0:
        expected = Loop(seed, comm, is_parallel=False).run()
        assert found.keys() == expected.keys()
        for name, tensor in expected.items():
            if not name.endswith(("running_mean", "running_var", "tracked", "count", "signs")):
                tolerance = {torch.bfloat16: 0.05, torch.float32: 1e-5}.get(tensor.dtype, 1e-10)
                torch.testing.assert_close({name: found[name]}, {name: tensor}, rtol=tolerance, atol=tolerance)


def check_with_late_ranks(seed, comm):
    """One rank is slow, and one is stopped by a signal at a random moment."""
    rng, stoppers = random.Random(-seed), []
    slow, frozen, at_step = rng.randrange(comm.size), rng.randrange(comm.size), rng.randrange(8)

    def pause(step):
        if comm.rank == frozen and step >= at_step and not stoppers:
            script = f"sleep {0.02 * rng.random():.4f}; kill -STOP $0; sleep 0.3; kill -CONT $0"
            stoppers.append(subprocess.Popen(["sh", "-c", script, str(os.getpid())]))
        if comm.rank == slow and not (FORMS[seed % len(FORMS)] != "plain" and step > 2):  # these wait
            time.sleep(0.1)

    found = run_on_ranks(seed, comm, pause)
    assert found["steps"] >= 8
    for stopper in stoppers:
        stopper.wait()


if __name__ == "__main__":
    import faulthandler

    from mpi4py import MPI

    check = {"equal": check_against_one_process, "late": check_with_late_ranks}[sys.argv[1]]
    for seed in range(int(sys.argv[2]), int(sys.argv[2]) + int(sys.argv[3])):
        faulthandler.dump_traceback_later(60, exit=True)
        if MPI.COMM_WORLD.rank == 0:
            print(seed, *sorted(patterns_of(seed)), sep=", ", flush=True)
        check(seed, MPI.COMM_WORLD)
    print("right")
