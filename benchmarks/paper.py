"""Simulated GOCO against uncoded gossip and an allreduce: the sweep in examples/paper."""

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

from benchmarks.measuring import ROOT, Row, Setup
from goco_mpi.errors import RunError
from goco_mpi.report.comparison import best, read_variants
from goco_mpi.report.figures import save_progress

GOCO = (sys.executable, "-m", "goco_mpi")
TUNED = "method.learning_rate_scale"
GAP = 1e-3
DRAWN = {
    "GOCO, d = 3": "GOCO, three copies",
    "uncoded gossip": "gossip, one copy",
    "uncoded push-pull": "push-pull, one copy",
    "allreduce, waiting for all": "allreduce, which waits",
}
"""The labels of the variants in the figure. The table also has the controls."""


def simulate(name: str) -> Path:
    """Run the missing members of the sweep in a folder of examples, and return its directory."""
    out = ROOT / "runs" / name
    code = subprocess.run([*GOCO, "sweep", str(ROOT / "examples" / name / "sweep.toml"), "--out", str(out)]).returncode
    if code not in (0, RunError.exit_code):  # the largest learning rates diverge on purpose
        raise RunError(f"goco sweep failed with exit code {code}.")
    return out


def measure(setup: Setup) -> list[Row]:
    """Print the table of ``goco report``, and draw the figure. There are no further rows."""
    out = simulate("paper")
    options = ["--best", TUNED, "--targets", "1e-1,1e-2,1e-3", "--gap", str(GAP)]
    print(setup.output([*GOCO, "report", str(out), *options]), end="")
    tuned = best(read_variants([out]), TUNED, GAP)
    drawn = [replace(one, name=DRAWN[one.name], settings={}, slowness="") for one in tuned if one.name in DRAWN]
    path = setup.figure or out / "paper.svg"
    save_progress(drawn, path, "30 % of the gradients are late", floor=1e-5)
    print(f"figure in {path}")
    return []
