"""The program of a rank for `benchmarks.network_loops`: ``loop_rank.py FOLDER MODEL WAY SEED MORE``.

It writes ``RANK.pid``, and waits for the file ``go``. After the training it writes ``RANK.done`` and ``RANK.json``.
"""

import contextlib
import itertools
import json
import math
import os
import sys
import time
from pathlib import Path
from typing import Any

import torch
from mpi4py import MPI
from torch.distributed.algorithms.ddp_comm_hooks.default_hooks import fp16_compress_hook
from torch.nn.functional import cross_entropy
from torch.utils.data import DataLoader, DistributedSampler, Subset

import goco_mpi.torch as goco
from benchmarks.slow_jobs.loop_tasks import Task, task_of

RANK, N_RANKS = MPI.COMM_WORLD.rank, MPI.COMM_WORLD.size


def step(task: Task, optimizer: torch.optim.Optimizer, done: float) -> None:
    """Clip the gradient, and step with a warm-up and a cosine decay over the part of the samples that is ``done``."""
    torch.nn.utils.clip_grad_norm_(task.module.parameters(), 1.0)
    factor = min(0.05 + 10.0 * done, 0.52 + 0.48 * math.cos(math.pi * min(done, 1.0)))
    optimizer.param_groups[0]["lr"] = task.learning_rate * factor
    optimizer.step()
    optimizer.zero_grad()


def train_with_ddp(task: Task, optimizer: torch.optim.Optimizer, way: str, seed: int) -> None:
    """Train with DistributedDataParallel."""
    wrapped, n_parts = torch.nn.parallel.DistributedDataParallel(task.module), 2 if way == "accumulated" else 1
    if way == "ddp-float16":
        wrapped.register_comm_hook(None, fp16_compress_hook)
    sampler = DistributedSampler(task.train, seed=seed)
    data: Any = task.train
    if task.shards == "in_order":
        data = Subset(data, torch.arange(len(data)).chunk(N_RANKS)[RANK].tolist())
        sampler = DistributedSampler(data, 1, 0, seed=seed)
    loader, numbers = DataLoader(data, task.batch_size, sampler=sampler), itertools.count()
    for epoch in range(task.n_epochs):
        sampler.set_epoch(epoch)
        for (inputs, targets), number in zip(loader, numbers, strict=False):
            is_step = (number + 1) % n_parts == 0
            with contextlib.nullcontext() if is_step else wrapped.no_sync():
                (cross_entropy(wrapped(inputs), targets) / n_parts).backward()
            if is_step:
                step(task, optimizer, number / (task.n_epochs * len(loader)))
    torch.distributed.destroy_process_group()


def train_with_goco(task: Task, optimizer: torch.optim.Optimizer, way: str, seed: int, more: float) -> None:
    """Train with DataParallel, on a part ``more`` of further samples."""
    sampler = goco.Sampler(task.train, 1 if way == "uncoded" else 2, seed, shards=task.shards)
    method = "partial_mean" if way == "partial" else "goco"
    parallel = goco.DataParallel(task.module, optimizer, sampler, method=method, bfloat16=way == "goco-bfloat16")
    n_epochs, loader = task.n_epochs * (1.0 + more), DataLoader(task.train, task.batch_size, sampler=sampler)
    for inputs, targets in (batch for _ in sampler.epochs(math.ceil(n_epochs)) for batch in loader):
        cross_entropy(task.module(inputs), targets).backward()
        step(task, optimizer, done := float(sampler.seen.sum()) / (n_epochs * len(task.train)))
        if done >= 1.0 or parallel.finished:
            break
    parallel.finish()


@torch.no_grad()  # type: ignore[untyped-decorator]  # torch may have no types here
def scores(task: Task) -> dict[str, float]:
    """Return the loss and the accuracy on the held-out samples."""
    inputs, targets = task.held_out.tensors
    logits = torch.cat([task.module.eval()(part) for part in inputs.split(128)])
    return {
        "loss": cross_entropy(logits, targets).item(),
        "accuracy": logits.argmax(1).eq(targets).float().mean().item(),
    }


def main(directory: str, model: str, way: str, seed: str, more: str) -> None:
    """Time the training, from the creation of the wrapper to its end."""
    folder, is_ddp = Path(directory), way in ("ddp", "ddp-float16", "accumulated")
    torch.set_num_threads(1)
    task = task_of(model, N_RANKS, int(seed))
    optimizer = torch.optim.AdamW(task.module.parameters(), task.learning_rate)
    inputs, targets = task.train[: task.batch_size]
    cross_entropy(task.module(inputs), targets).backward()  # the first call prepares kernels
    optimizer.zero_grad()
    if is_ddp:
        torch.distributed.init_process_group("gloo", f"file://{folder}/gloo", rank=RANK, world_size=N_RANKS)
    (new := folder / f"{RANK}.new").write_text(str(os.getpid()))
    new.rename(folder / f"{RANK}.pid")
    while not (folder / "go").exists():
        time.sleep(0.01)
    began_s = time.time()
    if is_ddp:
        train_with_ddp(task, optimizer, way, int(seed))
    else:
        train_with_goco(task, optimizer, way, int(seed), float(more))
    found = {"began_s": began_s, "ended_s": time.time()}
    (folder / f"{RANK}.done").touch()
    (folder / f"{RANK}.json").write_text(json.dumps(found | (scores(task) if RANK == 0 else {})))


if __name__ == "__main__":
    main(*sys.argv[1:])
