"""The processor time of a round with a dense network of a million parameters, beside a step of ``DataParallel``.

All ways have two ranks with a thread each, and 64 rows per rank. The study takes the steps of the loop's optimizer, or
else its own ones in float64. It needs PyTorch.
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
    """Yield the milliseconds of each way, and their ratios."""
    os.environ["OMP_NUM_THREADS"] = "1"
    *of_studies, of_loop = np.array(replace(setup, n_ranks=N_RANKS).call(time_rounds, repeats=setup.repeats)).T
    yield figure("step of DataParallel", of_loop.tolist(), "ms")
    for name, of_goco in zip(("goco with the optimizer", "goco in float64"), of_studies, strict=True):
        yield figure(f"round of {name}", of_goco.tolist(), "ms")
        yield figure(f"{name} / DataParallel", (of_goco / of_loop).tolist(), at_most=1.1)


def _network() -> tuple[Any, Any]:
    import torch
    from torch import nn

    torch.manual_seed(0)
    module = nn.Sequential(nn.Linear(196, WIDTH), nn.ReLU(), nn.Linear(WIDTH, WIDTH), nn.ReLU(), nn.Linear(WIDTH, 10))
    return module, torch.utils.data.TensorDataset(torch.randn(N_ROWS, 196), torch.arange(N_ROWS) % 10)


def build(seed: int, has_optimizer: bool) -> Any:
    """Return the model of the experiment."""
    import torch

    from goco_mpi.torch import Classifier

    return Classifier(*_network(), optimizer=torch.optim.SGD if has_optimizer else None)


def time_rounds(session: Session, repeats: int) -> list[list[float]]:
    """Return the median milliseconds of both rounds and of a step, for each repeat."""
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

    def of_goco(has_optimizer: bool) -> float:
        method = {"learning_rate": 0.01, "batch_size": BATCH // 4}  # a rank holds four shards
        model = {"kind": f"{__file__}:build", "arguments": {"has_optimizer": has_optimizer}}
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

    return [[of_goco(has_optimizer=True), of_goco(has_optimizer=False), of_loop()] for _ in range(repeats)]
