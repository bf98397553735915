"""Train a network on all ranks by one of several methods, for `benchmarks.networks`."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Generator
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import torch
from torch.utils.data import DataLoader, DistributedSampler, TensorDataset

from benchmarks import network_tasks
from benchmarks.network_tasks import Task
from goco_mpi.torch import DataParallel, Sampler

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

SLOWNESS = 13.0
"""The slow rank sleeps so many times as long. A step of the others takes 1.3 times their sleep, as they share cores."""
SLOW_RANK = 3
MOVES_S = 20.0
"""Time after which another rank is slow."""
FROZEN_S = 30.0
EVERY = 20
"""Steps between two scores."""
LAST_RATE = 0.02
"""Learning rate at the end, as a part of the first one."""


def train(
    session: Session,
    method: str,
    task: str = "fashion",
    who: str = "nobody",
    seed: int = 0,
    step_s: float = 0.1,
    seconds: float | None = None,
    n_steps: int = 10**9,
    scores: bool = False,
    result: str | None = None,
) -> dict[str, Any]:
    """Train, and return what rank 0 saw.

    Parameters
    ----------
    session : Session
    method : str
        ``ddp``, ``ddp without a node`` (``SLOW_RANK`` takes no part), ``goco`` or ``torchft``.
    task : str
        ``fashion``, ``sorted`` or ``gpt``.
    who : str
        Who is slow: ``nobody``, ``one``, ``moving`` or ``frozen``.
    seed : int
    step_s : float
        Time of a forward pass, most of which is sleep.
    seconds : float, optional
        Longest time.
    n_steps : int
        Number of steps of DDP. goco ends after as many samples. The learning rate then has its last value.
    scores : bool
        Whether to score the network every ``EVERY`` steps of the second half, too.
    result : str, optional
        File for the result of torchft, whose ranks have no common end.
    """
    torch.manual_seed(seed)
    torch.set_num_threads(1)
    chosen = network_tasks.gpt() if task == "gpt" else network_tasks.fashion(is_sorted=task == "sorted")
    optimizer = torch.optim.AdamW(chosen.module.parameters(), chosen.learning_rate)
    scheduler = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: _rate(step / n_steps))
    module, times, found, states = chosen.module, [], [], []
    session.barrier()
    begin, processor = time.perf_counter(), time.process_time()
    loop = LOOPS[method](session, chosen, optimizer, scheduler, seed, n_steps, task == "sorted")
    for inputs, labels in loop:
        step_begin = time.perf_counter()
        if seconds is not None and is_over(step_begin - begin > seconds, method):
            break
        loss = chosen.loss(inputs, labels)
        _wait(session.rank, who, begin, step_begin, step_s)
        try:
            loss.backward()
            optimizer.step()
        except (RuntimeError, TimeoutError):
            if method != "torchft":
                raise
            optimizer.zero_grad()
            continue  # torchft reports so that ranks have left, and makes the next step without them
        scheduler.step()
        optimizer.zero_grad()
        times.append(time.perf_counter() - begin)
        if session.rank == 0 and len(times) % EVERY == 0 and scores:
            states.append((times[-1], {name: value.clone() for name, value in module.state_dict().items()}))
    processor_s = time.process_time() - processor
    if result is not None:
        _end_now(session, Path(result), {"times": times})
    loop.close()
    session.barrier()
    if session.rank == 0 and seconds is None:
        final = chosen.score()
        for at_s, state in states[len(states) // 2 :]:
            module.load_state_dict(state)
            found.append((at_s, chosen.score()))
        found.append((times[-1], final))
    return {"times": times, "scores": found, "processor_s": processor_s / max(len(times), 1)}


def _rate(part_done: float) -> float:
    """Return the learning rate as a part of the first one."""
    return max(1.0 - (1.0 - LAST_RATE) * part_done, LAST_RATE)


def _end_now(session: Session, file: Path, result: dict[str, Any]) -> None:
    """End the job as soon as rank 0 has a result."""
    if session.rank == 0:
        file.write_text(json.dumps(result))
        session.comm.plain.Abort(1)
    time.sleep(60.0)


def is_over(own: bool, method: str) -> bool:
    """Return whether the time has passed. With DistributedDataParallel all ranks must end in the same step."""
    if method.startswith("ddp"):
        flag = torch.tensor([own], dtype=torch.int32)
        torch.distributed.all_reduce(flag, torch.distributed.ReduceOp.MAX)
        return bool(flag)
    return own


def _wait(rank: int, who: str, begin: float, step_begin: float, step_s: float) -> None:
    """Sleep until the step has taken as long as on this node; stop the process once if it is the frozen one."""
    now = time.perf_counter()
    slow = {"nobody": -1, "one": SLOW_RANK, "moving": SLOW_RANK - 1 + int((now - begin) / MOVES_S), "frozen": -1}[who]
    if who == "frozen" and rank == SLOW_RANK and not _frozen and now - begin > FROZEN_S / 3:
        _frozen.append(rank)
        subprocess.Popen(["sh", "-c", f"sleep {FROZEN_S}; kill -CONT {os.getpid()}"])
        os.kill(os.getpid(), signal.SIGSTOP)
    time.sleep(max(step_begin + step_s * (SLOWNESS if rank == slow else 1.0) - now, 0.0))


_frozen: list[int] = []

Batches = Generator[tuple[torch.Tensor, torch.Tensor], None, None]


def _goco(
    session: Session, task: Task, optimizer: Any, scheduler: Any, seed: int, n_steps: int, is_sorted: bool
) -> Batches:
    data = TensorDataset(task.inputs, task.labels)
    sampler = Sampler(data, replicas=2, seed=seed)
    n_samples = n_steps * task.batch_size * session.size
    # By samples, as a slow rank makes the steps more and smaller.
    scheduler.lr_lambdas = [lambda _: _rate(sampler.seen.sum() / n_samples)]
    parallel = DataParallel(task.module, optimizer, scheduler, sampler, comm=session.comm.plain)
    try:
        while sampler.seen.sum() < n_samples and not parallel.finished:
            for batch in DataLoader(data, task.batch_size, sampler=sampler):
                yield batch
                if sampler.seen.sum() >= n_samples:
                    break
    finally:
        parallel.finish()


def _ddp(
    session: Session,
    task: Task,
    optimizer: Any,
    scheduler: Any,
    seed: int,
    n_steps: int,
    is_sorted: bool,
    without: int | None = None,
) -> Batches:
    import torch.distributed as dist

    ranks = [rank for rank in range(session.size) if rank != without]
    file = session.from_root(lambda: tempfile.mktemp(prefix="goco-ddp-"))
    if session.rank == without:
        return
    place = ranks.index(session.rank)
    dist.init_process_group("gloo", init_method=f"file://{file}", rank=place, world_size=len(ranks))
    module = task.module
    task.module = torch.nn.parallel.DistributedDataParallel(module)
    try:
        yield from _dealt(task, place, len(ranks), seed, n_steps, is_sorted)
    finally:
        task.module = module
        dist.destroy_process_group()


def _dealt(task: Task, place: int, n_places: int, seed: int, n_steps: int, is_sorted: bool) -> Batches:
    """Yield the batches of one rank: random ones, or of its part of sorted data."""
    data: Any = TensorDataset(task.inputs, task.labels)
    sampler: Any = None
    if is_sorted:
        ends = [len(data) * part // n_places for part in range(n_places + 1)]
        data = torch.utils.data.Subset(data, range(ends[place], ends[place + 1]))
    else:
        sampler = DistributedSampler(data, n_places, place, seed=seed, drop_last=True)
    n_done = 0
    for epoch in range(10**6):
        if sampler is not None:
            sampler.set_epoch(epoch)
        for batch in DataLoader(data, task.batch_size, sampler=sampler, shuffle=is_sorted, drop_last=True):
            if n_done == n_steps:
                return
            n_done += 1
            yield batch


def _torchft(
    session: Session, task: Task, optimizer: Any, scheduler: Any, seed: int, n_steps: int, is_sorted: bool
) -> Batches:
    """Each rank is a replica group of its own. A slow one is left out as soon as the others have waited for 100 ms."""
    import torch.distributed as dist
    import torchft
    from torchft.coordination import LighthouseServer

    lighthouse = None
    if session.rank == 0:
        lighthouse = LighthouseServer(bind="[::]:0", min_replicas=session.size // 2 + 1, join_timeout_ms=100)
    address = session.comm.bcast(lighthouse.address() if lighthouse is not None else None)
    store = dist.TCPStore("localhost", 0, is_master=True, wait_for_workers=False)
    module = task.module
    manager = torchft.Manager(
        pg=torchft.ProcessGroupGloo(timeout=timedelta(seconds=5)),
        min_replica_size=session.size // 2 + 1,
        load_state_dict=lambda state: (module.load_state_dict(state["module"]), optimizer.load_state_dict(state["o"])),
        state_dict=lambda: {"module": module.state_dict(), "o": optimizer.state_dict()},
        replica_id=f"rank{session.rank}",
        store_addr="localhost",
        store_port=store.port,
        rank=0,
        world_size=1,
        lighthouse_addr=address,
        timeout=timedelta(seconds=5),
    )
    task.module = torchft.DistributedDataParallel(manager, module)
    take_step = optimizer.step
    optimizer.step = lambda: take_step() if manager.should_commit() else None
    try:
        for batch in _dealt(task, session.rank, session.size, seed, n_steps, is_sorted):
            manager.start_quorum()
            yield batch
    finally:
        task.module = module


LOOPS: dict[str, Callable[..., Batches]] = {
    "goco": _goco,
    "ddp": _ddp,
    "ddp without a node": partial(_ddp, without=SLOW_RANK),
    "torchft": _torchft,
}
