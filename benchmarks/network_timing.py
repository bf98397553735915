"""ResNet-18 and two transformers with random inputs, for `benchmarks.network_sizes`."""

import contextlib
import os
import resource
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import numpy as np
import torch
from torch import nn

from goco_mpi.torch import DataParallel

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

TRANSFORMERS = {"small transformer": (384, 4), "transformer": (768, 7)}
"""The width and the number of layers: 13.4 and 62.2 million parameters."""
MODELS = "ResNet-18", *TRANSFORMERS
N_WARM_UP = 2
"""Steps that are not timed. DistributedDataParallel orders its buckets in the second one."""
SAMPLE_STRIDE = 10_007


def _convolution(n_in: int, n_out: int, size: int, stride: int) -> nn.Module:
    return nn.Sequential(nn.Conv2d(n_in, n_out, size, stride, size // 2, bias=False), nn.BatchNorm2d(n_out))


class Residual(nn.Module):  # type: ignore[misc]  # torch may have no types here
    """Two convolutions and a shortcut. A block that doubles the channels halves the sides of the image."""

    def __init__(self, n_in: int, n_out: int) -> None:
        super().__init__()
        stride = n_out // n_in
        self.long = nn.Sequential(_convolution(n_in, n_out, 3, stride), nn.ReLU(), _convolution(n_out, n_out, 3, 1))
        self.short = nn.Identity() if stride == 1 else _convolution(n_in, n_out, 1, stride)

    def forward(self, images: torch.Tensor) -> torch.Tensor:
        """Return the sum of both ways."""
        return (self.long(images) + self.short(images)).relu()


def _task(model: str) -> tuple[nn.Module, torch.optim.Optimizer, torch.Tensor, torch.Tensor]:
    """Return a module, its optimizer, and the inputs and labels of one batch."""
    if model == "ResNet-18":  # 11.7 million parameters
        widths = 64, 64, 64, 128, 128, 256, 256, 512, 512
        first = _convolution(3, 64, 7, 2), nn.ReLU(), nn.MaxPool2d(3, 2, 1)
        last = nn.AdaptiveAvgPool2d(1), nn.Flatten(), nn.Linear(512, 1000)
        module = nn.Sequential(*first, *map(Residual, widths, widths[1:], strict=False), *last)
        optimizer = torch.optim.SGD(module.parameters(), 1e-3, momentum=0.9)
        return module, optimizer, torch.randn(4, 3, 224, 224), torch.randint(1000, (4,))
    width, n_layers = TRANSFORMERS[model]
    layers = (
        nn.TransformerEncoderLayer(width, 12, 4 * width, 0.0, "gelu", batch_first=True, norm_first=True)
        for _ in range(n_layers)
    )
    last = nn.LayerNorm(width), nn.Flatten(0, 1), nn.Linear(width, 8192)
    module = nn.Sequential(nn.Embedding(8192, width), *layers, *last)
    return (
        module,
        torch.optim.AdamW(module.parameters(), 1e-5),
        torch.randint(8192, (2, 128)),
        torch.randint(8192, (256,)),
    )


@contextlib.contextmanager
def _training(session: Session, model: str, method: str) -> Iterator[tuple[nn.Module, Callable[[], bool]]]:
    """Yield a module, and the function that makes one step and returns whether it has counted."""
    torch.manual_seed(session.rank)
    module, optimizer, inputs, labels = _task(model)
    if method != "ddp":
        kind, has_16_bits = "goco" if method.startswith("goco") else "partial_mean", method.endswith("bfloat16")
        parallel = DataParallel(module, optimizer, comm=session.comm.plain, method=kind, bfloat16=has_16_bits)
        forward, end = module, parallel.finish
    else:
        file = session.from_root(lambda: tempfile.mktemp(prefix="goco-ddp-"))
        torch.distributed.init_process_group("gloo", f"file://{file}", rank=session.rank, world_size=session.size)
        forward, end = nn.parallel.DistributedDataParallel(module), torch.distributed.destroy_process_group

    def step() -> bool:
        optimizer.zero_grad()
        nn.functional.cross_entropy(forward(inputs), labels).backward()
        optimizer.step()
        return method == "ddp" or not parallel.finished

    yield module, step
    end()


def steps(session: Session, model: str, n_steps: int, method: str) -> dict[str, Any]:
    """Return the processor time of each step, the change of some parameters, and the peak memory in MiB.

    A time is the mean over the ranks, with the threads of the method. The memory is the largest of a rank.
    """
    marks = []
    with _training(session, model, method) as (module, step):
        first = _sample(module)
        for _ in range(N_WARM_UP + n_steps):
            if not step():  # a faster rank has finished
                break
            marks.append(time.process_time())
    of_ranks = session.comm.allgather(np.diff(marks[N_WARM_UP - 1 :]))
    return {
        "seconds": [float(np.mean(times)) for times in zip(*of_ranks, strict=False)],
        "change": (_sample(module) - first).tolist(),
        "mib": max(session.comm.allgather(resource.getrusage(resource.RUSAGE_SELF).ru_maxrss)) / 1024,
    }


def _sample(module: nn.Module) -> torch.Tensor:
    return torch.cat([one.detach().view(-1)[::SAMPLE_STRIDE] for one in module.parameters()])


def batches_per_second(session: Session, model: str, method: str, slowness: int, seconds: float) -> float:
    """Return the batches that three ranks get through. Two share a core, and busy programs slow down the last."""
    is_last = session.rank == 2
    os.sched_setaffinity(0, [sorted(os.sched_getaffinity(0))[1 if is_last else 0]])
    busy = [sys.executable, "-c", f"import os\nwhile os.getppid() == {os.getpid()}: pass"]
    with _training(session, model, method) as (_, step), contextlib.ExitStack() as stack:
        for _ in range(2 * slowness - 1 if is_last else 0):
            stack.callback(subprocess.Popen(busy).kill)
        ends: list[float] = []
        while len(ends) <= N_WARM_UP or not _is_over(ends[-1] - ends[N_WARM_UP - 1] > seconds, method):
            if not step():
                break
            ends.append(time.perf_counter())
    timed = ends[N_WARM_UP - 1 :]
    return float(session.comm.allreduce((len(timed) - 1) / (timed[-1] - timed[0]) if len(timed) > 1 else 0.0))


def _is_over(own: bool, method: str) -> bool:
    """Return whether the time has passed. With DistributedDataParallel all ranks must end in the same step."""
    if method.startswith("ddp"):
        flag = torch.tensor([own], dtype=torch.int32)
        torch.distributed.all_reduce(flag, torch.distributed.ReduceOp.MAX)
        return bool(flag)
    return own
