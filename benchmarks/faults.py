"""The pace of seven emulated nodes while the eighth has a fault, with their pace without one; needs root.

There are eight emulated nodes with one rank each. Each method runs once without a fault, and with each fault of one
node, which begins after some seconds. All runs are repeated ``--repeats`` times, and the table has medians. The fast
nodes are those without the fault. Their gradients during the fault are compared with those in the run without a fault.
Runs that exist in ``runs/faults`` are not repeated.
"""

import itertools
import json
import shutil
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import fmean, median

from benchmarks.emulation import Nodes, emulated_nodes, watched
from benchmarks.measuring import ROOT, Row, Setup
from goco_mpi.errors import RunError
from goco_mpi.simulate.replay_run import replay

REPEATS = 2
N_NODES = 8
AT_FAULT = 3
QUIET_S = 4.0
ROUNDING = 1e-15
EXPERIMENT = Path(__file__).with_name("faults.toml")
METHODS = {
    "push_pull": ["method.kind=push_pull", "method.preconditioned=false", "method.learning_rate_scale=0.5"],
    "goco": ["method.kind=goco", "method.preconditioned=false"],
    "allreduce": ["method.kind=allreduce"],
}
TOLERANCES = {"push_pull": 1e-6, "goco": 1e-4, "allreduce": 1e-6}
"""Largest difference between the remaining errors with and without a fault; the error is 1 at the start.

Exact methods converge to 0 in both runs. goco ends with a bias, which depends on the ages of the gradients.
"""


@dataclass(frozen=True)
class Fault:
    """A fault of a node.

    Attributes
    ----------
    begin : callable (Nodes, int) -> None
    end : callable (Nodes, int) -> None, optional
    lasts_s : float
        0: until the end of the run.
    """

    begin: Callable[[Nodes, int], None] = lambda nodes, node: None
    end: Callable[[Nodes, int], None] = lambda nodes, node: None
    lasts_s: float = 0.0


def _impair(nodes: Nodes, node: int, **link: float) -> None:
    nodes.impair(node, **link)


NONE = "none"
FAULTS = {
    NONE: Fault(),
    "delayed 20 ms": Fault(partial(_impair, delay_s=0.02)),
    "at 20 Mbit/s": Fault(partial(_impair, bits_per_s=20e6)),
    "5 % of its frames lost": Fault(partial(_impair, loss=0.05)),
    "cut off for 6 s": Fault(Nodes.unplug, Nodes.plug_in, 6.0),
    "frozen for 5 s": Fault(Nodes.freeze, Nodes.thaw, 5.0),
    "slowed ten times": Fault(partial(Nodes.slow_down, factor=10.0)),
}


@dataclass(frozen=True)
class Measurement:
    """The results of a run.

    Attributes
    ----------
    rate : float
        Gradients per second during the fault, as the mean of the fast nodes; without a fault after `QUIET_S`.
    slowest_rate : float
        The same for the slowest fast node.
    later_rate : float
        The mean of the fast nodes from the beginning of the fault to the end of the run.
    own_rate : float
        Gradients per second of the node with the fault, during the fault.
    gap : float
        Remaining error at the end.
    replayed : float
        Largest difference of a rank's parameters to its replay's.
    """

    rate: float
    slowest_rate: float
    later_rate: float
    own_rate: float
    gap: float
    replayed: float


def run_one(method: str, fault: Fault, out: Path, mpiexec: Sequence[str]) -> Measurement:
    """Run a method with a fault; return the results."""
    out.parent.mkdir(parents=True, exist_ok=True)
    with emulated_nodes(N_NODES) as nodes:

        def disturb() -> watched.Window:
            time.sleep(QUIET_S)
            begin, end = partial(fault.begin, nodes, AT_FAULT), partial(fault.end, nodes, AT_FAULT)
            return watched.during(begin, fault.lasts_s, end)

        disturbed = watched.run(nodes, mpiexec, EXPERIMENT, out, METHODS[method], disturb)
    run = watched.read(out)
    fast = [rank for rank in range(N_NODES) if rank != AT_FAULT]
    rest = watched.Window(disturbed.begin_s, run.end_s(fast))
    window = disturbed if fault.lasts_s else rest
    rates = [run.rate(rank, window) for rank in fast]
    return Measurement(
        rate=fmean(rates),
        slowest_rate=min(rates),
        later_rate=fmean(run.rate(rank, rest) for rank in fast),
        own_rate=run.rate(AT_FAULT, window),
        gap=run.record.run["result"]["suboptimality"],
        replayed=float(replay(run.record).differences.max()),
    )


def find(method: str, fault: str, out: Path, mpiexec: Sequence[str]) -> Measurement:
    """Return the results of a run, which is only made if it does not exist yet."""
    result = out.with_suffix(".json")
    if result.exists():
        return Measurement(**json.loads(result.read_text()))
    shutil.rmtree(out, ignore_errors=True)  # files of an interrupted run
    found = run_one(method, FAULTS[fault], out, mpiexec)
    result.write_text(json.dumps(vars(found), indent=1) + "\n")
    return found


def table(found: dict[str, dict[str, list[Measurement]]]) -> Iterator[Row]:
    """Yield for each fault the relative rate and the remaining error of each method.

    If a fault ends during the run, a second rate is that from its beginning to the end of the run.
    """
    for name, fault in FAULTS.items():
        row = {"one of eight nodes": name}
        for method, faults in found.items():
            pairs = list(zip(faults[name], faults[NONE], strict=True))
            rate = f"{median(run.rate / free.rate for run, free in pairs):.2f}"
            later = f" ({median(run.later_rate / free.rate for run, free in pairs):.2f})" if fault.lasts_s else ""
            error = median(run.gap for run in faults[name])
            row[f"{method}: rate"] = rate + later
            row[f"{method}: remaining error"] = f"{error:.1e}" if error >= ROUNDING else f"< {ROUNDING:.0e}"
        yield row


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the table; then fail if a run does not replay, or ends above its tolerance."""
    found: dict[str, dict[str, list[Measurement]]] = {method: {fault: [] for fault in FAULTS} for method in METHODS}
    wrong = []
    for repeat, method, fault in itertools.product(range(setup.repeats), METHODS, FAULTS):
        out = ROOT / "runs" / "faults" / f"{method} {fault} {repeat}".translate(str.maketrans(" /%", "___"))
        print(f"{method}, {fault}:", end=" ", file=sys.stderr, flush=True)
        run = find(method, fault, out, setup.mpiexec)
        print(run, file=sys.stderr)
        found[method][fault].append(run)
        excess = run.gap - found[method][NONE][repeat].gap
        if excess > TOLERANCES[method]:
            wrong.append(f"{out} ends {excess:.1e} above the run without a fault.")
        if not run.replayed <= 1e-12:
            wrong.append(f"{out} differs from its replay by {run.replayed:.0e}.")
    yield from table(found)
    if wrong:
        raise RunError(" ".join(wrong))
