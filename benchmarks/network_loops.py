"""One PyTorch loop on real ranks of which some are slow: GOCO, the partial mean and DistributedDataParallel (gloo).

All ways train with AdamW, a warm-up, a cosine decay and clipping, on the same number of samples. GOCO gets `--more`.
The ranks share `N_CORES` by `benchmarks.slow_jobs.throttle`. A very slow rank also answers late, which hurts DDP more
than a slow node would. Times are wall times without the imports. It needs Linux, PyTorch and an idle machine.
The scenario ``links:250`` has no throttle, but emulated nodes with links of 250 Mbit/s, which need root.
"""

import contextlib
import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path
from statistics import fmean

from benchmarks.measuring import ROOT, Row, Setup
from benchmarks.network_study import Kept
from benchmarks.slow_jobs.cases import CALM, Case
from benchmarks.slow_jobs.launch import VARIABLES
from benchmarks.slow_jobs.throttle import throttle
from goco_mpi.errors import InputError, RunError

N_CORES = 1.4
SCENARIOS, SEEDS, LINKS = (CALM, "stalls:0.3:0.7", "half:3", "one:5"), (0, 1, 2), "links:"
WAYS, WAYS_ON_LINKS = ("goco", "partial", "accumulated", "ddp"), ("goco", "goco-bfloat16", "ddp-float16", "ddp")


def measure(setup: Setup) -> Iterator[Row]:
    """Make the runs that the file lacks, and yield a row for each scenario and way, beside the last way."""
    if find_spec("torch") is None:
        raise InputError("This benchmark needs PyTorch in the environment of this Python: pip install torch.")
    kept = Kept(setup.results.with_name("network_loops.json") if setup.results == Setup.results else setup.results)
    for scenario in SCENARIOS if setup.scenarios == Setup.scenarios else setup.scenarios:
        ways = setup.ways or (WAYS_ON_LINKS if scenario.startswith(LINKS) else WAYS)
        runs: dict[str, list[dict[str, float]]] = {way: [] for way in ways}
        for seed in setup.seeds or SEEDS:
            for way in ways:
                more = setup.more if way.startswith("goco") else 0.0
                case = Case("loop", setup.model, setup.n_ranks, scenario, seed, way)
                if (key := "/".join(map(str, (*case, more)))) not in kept.values:
                    kept.add({key: _launch(setup, case, more)})
                runs[way].append(kept.values[key])
        for way in ways:
            yield {"nodes": scenario, "way": way, **_cells(runs[way], runs[ways[-1]])}


def _cells(own: list[dict[str, float]], other: list[dict[str, float]]) -> Row:
    seconds, loss, accuracy = (fmean(run[name] for run in own) for name in ("seconds", "loss", "accuracy"))
    its_seconds, its_loss = (fmean(run[name] for run in other) for name in ("seconds", "loss"))
    return {
        "time": f"{seconds:.1f} s ({seconds / its_seconds:.2f})",
        "held-out loss": f"{loss:.3f} ({loss / its_loss - 1.0:+.1%})",
        "accuracy": f"{accuracy:.2%}",
    }


def _launch(setup: Setup, case: Case, more: float) -> dict[str, float]:
    """Return the seconds, the loss and the accuracy of one run."""
    has_links = case.scenario.startswith(LINKS)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        launcher = stack.enter_context(_on_slow_links(setup, case)) if has_links else list(setup.mpiexec)
        program = ["-m", "benchmarks.slow_jobs.loop_rank", str(folder), case.data, case.way, str(case.seed), str(more)]
        variables = os.environ | VARIABLES | {"GLOO_SOCKET_IFNAME": "eth0" if has_links else "lo"}
        command = [*launcher, "-n", str(case.n_ranks), sys.executable, *program]
        job = stack.enter_context(subprocess.Popen(command, stdin=subprocess.DEVNULL, env=variables, cwd=ROOT))
        stack.callback(job.terminate)

        def awaits(kind: str) -> bool:
            return job.poll() is None and len(list(folder.glob(f"*.{kind}"))) < case.n_ranks

        while awaits("pid"):
            time.sleep(0.05)
        (folder / "go").touch()
        if not has_links and job.poll() is None:
            pids = [int((folder / f"{rank}.pid").read_text()) for rank in range(case.n_ranks)]
            throttle(pids, case, N_CORES, lambda: awaits("done"))
        if job.wait():
            raise RunError(f"The job failed with exit code {job.returncode}: {case}")
        ranks = [json.loads((folder / f"{rank}.json").read_text()) for rank in range(case.n_ranks)]
    seconds = max(one["ended_s"] for one in ranks) - min(one["began_s"] for one in ranks)
    return {"seconds": seconds, "loss": ranks[0]["loss"], "accuracy": ranks[0]["accuracy"]}


@contextlib.contextmanager
def _on_slow_links(setup: Setup, case: Case) -> Iterator[list[str]]:
    """Yield the launcher for emulated nodes, each of which sends at a limited rate."""
    from benchmarks.emulation import emulated_nodes

    if not (rate := case.scenario.removeprefix(LINKS)).isdecimal():
        raise InputError(f"The scenario links:RATE needs a whole number of Mbit/s. Got {case.scenario!r}.")
    shaping = f"tc qdisc add dev eth0 root tbf rate {rate}mbit burst 256kb latency 100ms".split()
    with emulated_nodes(case.n_ranks) as nodes:
        for node in range(case.n_ranks):
            setup.output([*nodes.inside(node), *shaping])
        yield nodes.launcher(setup.mpiexec)
