"""Models of real size on two cores, without sleep: goco's DataParallel against DistributedDataParallel (gloo).

It needs PyTorch in this environment, Linux, and 8 GB of memory.
"""

import dataclasses
import math
from collections.abc import Iterator
from importlib.util import find_spec

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.errors import InputError

METHODS = "partial", "partial-bfloat16", "goco", "goco-bfloat16"


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the time of a step and the peak memory of each model, and the speed beside a slow rank."""
    if find_spec("torch") is None:
        raise InputError("This benchmark needs PyTorch in the environment of this Python: pip install torch.")
    from benchmarks.network_timing import MODELS, batches_per_second, steps

    setup, n_steps = dataclasses.replace(setup, n_ranks=2), 2 * setup.repeats
    for model in MODELS:
        for method in METHODS:
            ours, ddp = (setup.call(steps, model=model, n_steps=n_steps, method=one) for one in (method, "ddp"))
            ratios = [own / other for own, other in zip(ours["seconds"], ddp["seconds"], strict=False)]
            yield figure(f"{model}: processor time of a step, {method} / DDP", ratios, at_most=1.05)
            memory = f"{model}: peak memory, {method} / the {ddp['mib']:.0f} MiB of DDP"
            yield figure(memory, [ours["mib"] / ddp["mib"]], at_most=1.2)
            if method == "partial":  # which differs only by rounding, unless a rank was late
                distance = 100.0 * math.dist(ours["change"], ddp["change"]) / math.hypot(*ddp["change"])
                yield figure(f"{model}: distance from the parameters of DDP / their change", [distance], "%", 1.0)
    setup = dataclasses.replace(setup, n_ranks=3)
    for slowness in (1, 5):
        for method in ("partial", "ddp"):
            rate = setup.call(batches_per_second, model=MODELS[0], method=method, slowness=slowness, seconds=30.0)
            yield figure(f"one of three ranks with a slowness of {slowness}: batches per second, {method}", [rate])
