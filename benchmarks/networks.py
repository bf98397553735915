"""Training loops of PyTorch: goco's DataParallel against DistributedDataParallel (gloo) and torchft.

It needs PyTorch in this environment, and the Debian packages dataset-fashion-mnist and bible-kjv; torchft 0.2 is left
out if it is missing. Eight ranks stand for eight nodes: a step takes 100 ms, which is mostly sleep.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import statistics
import sys
import tempfile
from collections.abc import Callable, Iterator
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.errors import InputError, RunError

SEEDS = range(3)
PACKAGES = {"dataset-fashion-mnist": Path("/usr/share/datasets/fashion-mnist"), "bible-kjv": shutil.which("bible")}

Run = dict[str, Any]


def trainer(setup: Setup) -> Callable[..., Run]:
    """Return the function that trains on all ranks; see `benchmarks.network_training`.

    Raises
    ------
    InputError
        If PyTorch or data are missing.
    """
    if find_spec("torch") is None:
        raise InputError("This benchmark needs PyTorch in the environment of this Python: pip install torch.")
    if missing := [name for name, path in PACKAGES.items() if path is None or not Path(path).exists()]:
        raise InputError(f"This benchmark needs Debian packages: apt install {' '.join(missing)}.")
    from benchmarks.network_training import train

    def call(method: str, **options: Any) -> Run:
        run: Run = setup.call(train, method=method, **options)
        return run

    return call


def measure(setup: Setup) -> Iterator[Row]:
    """Yield rows about the time of steps."""
    train = trainer(setup)
    pairs = [(train("goco", n_steps=100), train("ddp", n_steps=100)) for _ in SEEDS]
    ratios = [step_s(ours) / step_s(ddp) for ours, ddp in pairs]
    yield figure("nobody slow: time of a step, goco / DDP", ratios, at_most=1.05)
    for name, runs in zip(("goco", "DDP"), zip(*pairs, strict=True), strict=True):
        yield figure(f"nobody slow: processor time of a step, {name}", [1e3 * run["processor_s"] for run in runs], "ms")
    rivals = ["goco", "ddp", "ddp without a node"] + (["torchft"] if _has_torchft() else [])
    rates = {}
    for who, seconds in (("nobody", 15.0), ("one", 20.0), ("moving", 80.0), ("frozen", 50.0)):
        for method in rivals:
            if method == "ddp without a node" and who != "moving":
                continue  # the time of a step of DDP with nobody slow
            run = _torchft(setup, who, seconds) if method == "torchft" else train(method, who=who, seconds=seconds)
            if run is None:
                yield {"case": f"{who}: torchft", "median": "ended with an error", "min to max": "", "aim": ""}
                continue
            rates[method, who] = len(run["times"]) / run["times"][-1]
            yield figure(f"{who} slow: steps per second, {method}", [rates[method, who]])
            if who == "frozen":
                more = [train(method, who=who, seconds=seconds, seed=seed) for seed in SEEDS[1:] if method == "goco"]
                lost = [max(_steps_s(one)[5:]) / step_s(one) - 1.0 for one in (run, *more)]
                yield figure(f"one rank frozen for 30 s: steps lost, {method}", lost, at_most=1.0)
    moving = rates["goco", "moving"] / rates["ddp without a node", "moving"]
    yield figure("another rank slow every 20 s: steps, goco / DDP without a node", [moving], at_least=2.0)
    for who in ("nobody", "one", "moving"):
        if ("torchft", who) in rates:
            ratio = rates["goco", who] / rates["torchft", who]
            yield figure(f"{who} slow: steps, goco / torchft", [ratio], at_least=1.0)


def _has_torchft() -> bool:
    """Return whether torchft can be imported, and say why if not."""
    try:
        import_module("torchft")
    except ImportError as error:
        print(f"torchft is left out: {error}. Run pip install torchft==0.2.0 'opentelemetry-sdk<1.40'", file=sys.stderr)
        return False
    return True


def _torchft(setup: Setup, who: str, seconds: float) -> Run | None:
    """Return the steps of torchft until the time has passed, or None if an error ended its ranks."""
    from benchmarks.network_training import train

    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "result.json"
        with contextlib.suppress(RunError):
            setup.call(train, method="torchft", who=who, seconds=seconds, result=str(file))
        found: Run | None = json.loads(file.read_text()) if file.exists() else None
        return found


def _steps_s(run: Run) -> list[float]:
    return [end - begin for begin, end in zip(run["times"][:-1], run["times"][1:], strict=True)]


def step_s(run: Run) -> float:
    """Return the median time of a step."""
    return statistics.median(_steps_s(run))
