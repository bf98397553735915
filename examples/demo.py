"""Train the same model by allreduce, GOCO, exact GOCO and the default method, with one rank ten times slower.

    python examples/demo.py --mpiexec mpiexec -n 8

The allreduce is the default method without copies: the same L-BFGS and preconditioner, in sums that wait for all ranks.
GOCO runs with momentum and a preconditioner, which are our additions to the paper's method.
Gradients sleep for most of their time, so that ranks on few cores behave like nodes. All times include the
preconditioner. A pass for a Hessian lasts longer by its cost, and a gradient of GOCO by its number of copies.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
from rich.progress import BarColumn, Progress, TextColumn

from goco_mpi.config.reading import read_config
from goco_mpi.errors import GocoError
from goco_mpi.pieces.piece_holders import default_n_pieces
from goco_mpi.record import status_files
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.simulated_rounds import Simulation

HERE = Path(__file__).resolve().parent
REPORTED_GAP = 0.001
TOLERANCE = 1e-5
"""That of the three methods that reach the optimum."""
PADDING = 8.0
"""Shortest time of a gradient, as a multiple of the processor time of a round on all ranks."""
TIMED_ROUNDS = 20
LINES = {
    "allreduce, which waits for the slow node": "#0072b2",
    "GOCO with our momentum": "#d55e00",
    "exact GOCO": "#cc79a7",
    "default method": "#009e73",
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
        "default_lbfgs": [*exact, "method.kind=lbfgs", f"data.shards={default_n_pieces(n_ranks)}"],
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


def draw(runs: list[Path], path: Path) -> None:
    """Draw the remaining error of the runs over their time."""
    from matplotlib.figure import Figure

    figure = Figure(figsize=(8.0, 4.5), layout="constrained")
    axes = figure.subplots()
    for run, (label, color) in zip(runs, LINES.items(), strict=True):
        history = read_run(run).history
        seconds, error = np.array(history["wall_s"]), np.maximum(history["suboptimality"], LEAST_ERROR)
        axes.semilogy(seconds, error, color=color, linewidth=2.0, label=label)
    axes.set(xlabel="seconds", ylabel="remaining error", title="Training while one of the nodes is ten times slower")
    axes.set_xlim(left=0.0)
    figure.legend(frameon=False, loc="outside lower center", ncols=2)
    axes.grid(alpha=0.3)
    axes.spines[["top", "right"]].set_visible(False)
    figure.savefig(path, dpi=120)
    print(f"figure in {path}")


def main() -> int:
    """Run the comparison; return the exit code."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mpiexec", default="mpiexec")
    parser.add_argument("-n", type=int, default=8, help="ranks")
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
        if process.returncode:
            sys.exit(process.returncode)  # goco has said why
        return out

    print(f"{options.n} ranks; rank 3 is ten times slower, the others are held up now and then", flush=True)
    print("GOCO runs with momentum and a preconditioner, our additions to the paper's method", flush=True)
    chosen = variants(options.experiment, options.n)
    with Progress(TextColumn("{task.description:>13}"), BarColumn(), TextColumn("{task.fields[state]}")) as bars:
        runs = [launch(name, overrides, bars) for name, overrides in chosen.items()]
    print()
    goco = shutil.which("goco", path=str(Path(sys.executable).parent)) or "goco"
    code = subprocess.run([goco, "report", *map(str, runs), "--gap", str(REPORTED_GAP)]).returncode
    draw(runs, options.out / "loss.png")
    return code


if __name__ == "__main__":
    try:
        sys.exit(main())
    except GocoError as error:
        sys.exit(f"demo: {error}")
