"""Models of real size on two cores, without sleep: goco's DataParallel against DistributedDataParallel (gloo).

It needs PyTorch in this environment, Linux, and 8 GB of memory.
"""

import dataclasses
from collections.abc import Iterator
from importlib.util import find_spec

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.errors import InputError

METHODS = "partial", "partial-bfloat16", "goco", "goco-bfloat16"


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the time of a step and the peak memory of each model, and the speed beside a slow rank."""
    if find_spec("torch") is None:
        raise InputError("This benchmark needs PyTorch in the environment of this Python: pip install torch.")
    from benchmarks.network_timing import MODELS, batches_per_second, peak_memory, step_times

    setup, n_steps = dataclasses.replace(setup, n_ranks=2), 2 * setup.repeats
    for model in MODELS:
        ddp_mib = setup.call(peak_memory, model=model, method="ddp")
        yield figure(f"{model}: peak memory, DDP", [ddp_mib], "MiB")
        for method in METHODS:
            ours, ddp = (setup.call(step_times, model=model, n_steps=n_steps, method=one) for one in (method, "ddp"))
            ratios = [own / other for own, other in zip(ours, ddp, strict=False)]
            yield figure(f"{model}: processor time of a step, {method} / DDP", ratios, at_most=1.05)
            mib = setup.call(peak_memory, model=model, method=method)
            yield figure(f"{model}: peak memory, {method} / DDP", [mib / ddp_mib], at_most=1.2)
    setup = dataclasses.replace(setup, n_ranks=3)
    for slowness in (1, 5):
        for method in ("partial", "ddp"):
            rate = setup.call(batches_per_second, model=MODELS[0], method=method, slowness=slowness, seconds=30.0)
            yield figure(f"one of three ranks with a slowness of {slowness}: batches per second, {method}", [rate])
