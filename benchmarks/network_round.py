"""The processor time of a round with a dense network of a million parameters, beside a step of ``DataParallel``.

Both ways have two ranks with a thread each, and 64 rows per rank. It needs PyTorch.
"""

import os
import time
from collections.abc import Iterator
from dataclasses import replace
from typing import TYPE_CHECKING, Any

import numpy as np

from benchmarks.measuring import Row, Setup, figure

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

N_RANKS, N_ROUNDS, N_ROWS, BATCH, WIDTH = 2, 60, 1024, 64, 900


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the milliseconds of both ways, and their ratio."""
    os.environ["OMP_NUM_THREADS"] = "1"
    of_goco, of_loop = np.array(replace(setup, n_ranks=N_RANKS).call(time_rounds, repeats=setup.repeats)).T
    yield figure("round of goco", of_goco.tolist(), "ms")
    yield figure("step of DataParallel", of_loop.tolist(), "ms")
    yield figure("goco / DataParallel", (of_goco / of_loop).tolist(), at_most=1.1)


def _network() -> tuple[Any, Any]:
    import torch
    from torch import nn

    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(196, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, 10))
    return module, torch.utils.data.TensorDataset(torch.randn(N_ROWS, 196), torch.arange(N_ROWS) % 10)


def build(seed: int) -> Any:
    """Return the model of the experiment."""
    from goco_mpi.torch import Classifier

    return Classifier(*_network())


def time_rounds(session: Session, repeats: int) -> list[list[float]]:
    """Return the median milliseconds of a round and of a step, for each repeat."""
    import torch

    from goco_mpi import train
    from goco_mpi.torch import DataParallel

    marks: list[float] = []

    def mark(round_: int = 0, x: object = None) -> None:
        marks.append(time.process_time())

    def milliseconds() -> float:
        found = session.gather(np.diff(marks[5:]))
        marks.clear()
        return 1e3 * float(np.median(np.concatenate(found)))

    def of_goco() -> float:
        method = {"learning_rate": 0.01, "batch_size": BATCH // 4}  # a rank holds four shards
        model = {"kind": f"{__file__}:build"}
        train({"rounds": N_ROUNDS, "model": model, "data": {"shards": 4}, "method": method}, callback=mark)
        return milliseconds()

    def of_loop() -> float:
        module, dataset = _network()
        optimizer = torch.optim.SGD(module.parameters(), 0.01)
        parallel = DataParallel(module, optimizer)
        while parallel.step < N_ROUNDS:
            inputs, labels = dataset[torch.randint(N_ROWS, (BATCH,))]
            torch.nn.functional.cross_entropy(module(inputs), labels).backward()
            optimizer.step()
            optimizer.zero_grad()
            mark()
        parallel.finish()
        return milliseconds()

    return [[of_goco(), of_loop()] for _ in range(repeats)]
