"""Train a small network beside a slow rank, by an allreduce and by GOCO.

    python examples/demo.py --mpiexec mpiexec -n 4

Nothing sleeps: the slow rank computes each gradient ten times. Both methods draw the same number of rows per round.
Ranks that share cores gain less from GOCO, as the ranks of an allreduce leave their cores to the slow one.
"""

import argparse
import math
import subprocess
import sys
from pathlib import Path

from goco_mpi.config.reading import read_config
from goco_mpi.errors import POOR_RESULT, GocoError
from goco_mpi.record.run_directory import RunRecord, read_run
from goco_mpi.report.console import print_table

EXPERIMENT = Path(__file__).resolve().with_suffix(".toml")
SLACK = 0.02
"""The target is the final accuracy of the allreduce, minus this."""


def variants() -> dict[str, list[str]]:
    """Return the settings of each run. A rank of GOCO holds twice the shards, so it draws half the rows from each."""
    allreduce = ["method.kind=allreduce", f"method.batch_size={2 * read_config(EXPERIMENT).method.batch_size}"]
    return {
        "allreduce": allreduce,
        "GOCO": [],
        "allreduce without a slow rank": [*allreduce, "model.arguments={slowness=1}"],
    }


def seconds_to(run: RunRecord, accuracy: float) -> float:
    """Return the time of the first recorded round with an accuracy."""
    return min(run.history["wall_s"][run.history["test_score"] >= accuracy], default=math.inf)


def print_comparison(runs: dict[str, RunRecord]) -> None:
    """Print one row for each run."""
    target = runs["allreduce"].history["test_score"][-1] - SLACK
    rows = [
        [
            name,
            f"{time_s:.2f} s" if math.isfinite(time_s := seconds_to(run, target)) else "not reached",
            f"{run.history['wall_s'][-1]:.2f} s",
            f"{100 * run.history['test_score'][-1]:.1f} %",
        ]
        for name, run in runs.items()
    ]
    print_table(["method", f"to {100 * target:.1f} %", "all rounds", "test accuracy"], rows, n_texts=1)
    print("All computing is real. The times leave out the start and the end of each job.")


def main() -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mpiexec", default="mpiexec")
    parser.add_argument("-n", type=int, default=4, help="ranks, at least 2")
    parser.add_argument("--out", type=Path, default=Path("runs/demo"))
    options = parser.parse_args()
    if options.n < 2:
        parser.error(f"-n must be at least 2, as one rank is slow. Got {options.n}.")
    goco = [sys.executable, "-m", "goco_mpi"]

    print(f"A network learns handwritten digits on {options.n} ranks. Rank 1 is ten times slower.", flush=True)
    outs = {}
    for name, settings in variants().items():
        print(f"  {name} ...", flush=True)
        outs[name] = options.out / name.lower().replace(" ", "_")
        words = ["run", EXPERIMENT, *(f"--set={one}" for one in settings), "--out", outs[name], "--force", "--quiet"]
        code = subprocess.call([*options.mpiexec.split(), "-n", str(options.n), *goco, *words])
        if code not in (0, POOR_RESULT):  # a busy machine can bias a run, which still belongs in the table
            sys.exit(code)  # goco has said why
    print_comparison({name: read_run(out) for name, out in outs.items()})
    print(f"For a figure: goco report {outs['allreduce']} {outs['GOCO']} --test-score --figure digits.png")
    print("For your own table, follow docs/first-job.md; for a PyTorch loop, docs/first-torch-job.md.")


if __name__ == "__main__":
    try:
        main()
    except GocoError as error:
        sys.exit(f"demo: {error}")
