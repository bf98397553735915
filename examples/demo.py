"""Train the same model by allreduce, GOCO, exact GOCO and the default method, with one rank ten times slower.

    python examples/demo.py --mpiexec mpiexec -n 8

The allreduce is the default method without copies: the same L-BFGS and preconditioner, in sums that wait for all ranks.
GOCO runs with momentum and a preconditioner, which are our additions to the paper's method.
Gradients sleep for most of their time, so that ranks on few cores behave like nodes. All times include the
preconditioner. A pass for a Hessian lasts longer by its cost, and a gradient of GOCO by its number of copies.
"""

import argparse
import math
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
from rich.progress import BarColumn, Progress, TextColumn

from goco_mpi.config.reading import read_config
from goco_mpi.errors import POOR_RESULT, GocoError
from goco_mpi.pieces.piece_holders import default_n_pieces
from goco_mpi.record import status_files
from goco_mpi.record.run_directory import RunRecord, read_run
from goco_mpi.report.console import UNKNOWN, print_table
from goco_mpi.report.curves import cost_to, percent
from goco_mpi.report.run_report import median_rate
from goco_mpi.simulate.simulated_rounds import Simulation

HERE = Path(__file__).resolve().parent
REPORTED_GAP = 0.001
TOLERANCE = 1e-5
"""That of the three methods that reach the optimum."""
PADDING = 8.0
"""Shortest time of a gradient, as a multiple of the processor time of a round on all ranks."""
TIMED_ROUNDS = 20
LINES = {
    "allreduce (waits)": "#0072b2",
    "GOCO": "#d55e00",
    "exact GOCO": "#cc79a7",
    "exact sum (default)": "#009e73",
}
"""Label and color of each variant."""
LEAST_ERROR = 1e-12


def variants(experiment: Path, n_ranks: int) -> dict[str, list[str]]:
    """Return the settings of each run. On a slow processor gradients last longer than the experiment says."""
    config = read_config(experiment, [f"rounds={TIMED_ROUNDS}"], quiet=True)
    simulation = Simulation(config, n_ranks)
    began_s = time.thread_time()
    simulation.run(lambda round_, stacked_params: True)
    work_s = max(config.inject.work_s, PADDING * (time.thread_time() - began_s) / TIMED_ROUNDS)
    one_copy = f"inject.work_s={work_s / simulation.layout.placement.replication.mean()}"
    exact = [one_copy, f"method.tolerance={TOLERANCE}"]
    return {
        "allreduce": [*exact, "method.kind=lbfgs", "placement.replication=1"],
        "goco": [f"inject.work_s={work_s}"],
        "exact_goco": [*exact, "method.kind=goco_exact"],
        "exact_sum": [*exact, "method.kind=lbfgs", f"data.shards={default_n_pieces(n_ranks)}"],
    }


def follow(process: subprocess.Popen[bytes], out: Path, bars: Progress) -> None:
    """Show the rounds of a run until it ends."""
    task = bars.add_task(out.name.replace("_", " "), total=None, state="starts")
    while process.poll() is None:
        status = status_files.read(status_files.directory_of(out))
        if status is not None and status.ranks:
            round_, last = max(rank.values["round"] for rank in status.ranks.values()), status.job["rounds"]
            bars.update(task, total=last, completed=round_, state=f"round {round_}")
        time.sleep(0.1)
    bars.update(task, total=1, completed=1, state="ended")


def print_comparison(runs: list[RunRecord]) -> None:
    """Print one row for each run, with its speed relative to the first."""
    times_s = [cost_to(run.history, "wall_s", REPORTED_GAP) for run in runs]
    rows = [
        [
            label,
            f"{time_s:.2f} s" if math.isfinite(time_s) else "not reached",
            f"{times_s[0] / time_s:.1f}" if math.isfinite(times_s[0] + time_s) else UNKNOWN,
            percent(median_rate(run, "wait_s")),
            percent(run.run["result"]["suboptimality"]),
            run.score_text or UNKNOWN,
        ]
        for label, run, time_s in zip(LINES, runs, times_s, strict=True)
    ]
    titles = ["method", f"time to {percent(REPORTED_GAP)} error", "speed-up", "idle", "final error", "test score"]
    print_table(titles, rows, n_texts=1)
    print("The error is the distance of the loss from its optimum, relative to the start.")
    print("Gradients are padded by sleep: the times show how the methods wait, not how fast they compute.")
    print("Exact GOCO sends whole Hessians, and so only suits linear models of up to 1,000 parameters.")


def draw(runs: list[RunRecord], path: Path) -> None:
    """Draw the remaining error of the runs over their time."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8.0, 4.5), layout="constrained")
    axes = figure.subplots()
    for run, (label, color) in zip(runs, LINES.items(), strict=True):
        seconds, error = run.history["wall_s"], np.maximum(run.history["suboptimality"], LEAST_ERROR)
        axes.semilogy(seconds, error, color=color, linewidth=2.0, label=label)
    axes.set(
        xlabel="seconds", ylabel="remaining error", title="One rank is ten times slower (gradients padded by sleep)"
    )
    axes.set_xlim(left=0.0)
    figure.legend(frameon=False, loc="outside lower center", ncols=4)
    axes.grid(alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(path, dpi=120)


def main() -> None:
    """Run the comparison."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mpiexec", default="mpiexec")
    parser.add_argument("-n", type=int, default=8, help="ranks, at least 4")
    parser.add_argument("--out", type=Path, default=Path("runs/demo"))
    parser.add_argument("--experiment", type=Path, default=HERE / "demo.toml")
    options = parser.parse_args()
    options.out.mkdir(parents=True, exist_ok=True)

    def launch(name: str, overrides: list[str], bars: Progress) -> Path:
        out = options.out / name
        settings = [word for override in overrides for word in ("--set", override)]
        command = [*options.mpiexec.split(), "-n", str(options.n), sys.executable, "-m", "goco_mpi", "run"]
        command += [str(options.experiment), *settings, "--out", str(out), "--force", "--quiet"]
        with subprocess.Popen(command) as process:
            follow(process, out, bars)
        if process.returncode not in (0, POOR_RESULT):  # a biased baseline belongs in the comparison
            sys.exit(process.returncode)  # goco has said why
        return out

    chosen = variants(options.experiment, options.n)
    print(f"{options.n} ranks; rank 3 is ten times slower, the others are held up now and then", flush=True)
    print("GOCO runs with momentum and a preconditioner, our additions to the paper's method", flush=True)
    with Progress(TextColumn("{task.description:>13}"), BarColumn(), TextColumn("{task.fields[state]}")) as bars:
        runs = [read_run(launch(name, overrides, bars)) for name, overrides in chosen.items()]
    print()
    print_comparison(runs)
    draw(runs, figure := options.out / "loss.png")
    print(f"The figure is {figure}. For your own data, follow docs/tutorial.md.")


if __name__ == "__main__":
    try:
        main()
    except GocoError as error:
        sys.exit(f"demo: {error}")
