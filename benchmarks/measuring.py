"""Start ranks for a benchmark, and turn its samples into a row of a table."""

import json
import statistics
import subprocess
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError, RunError

ROOT = Path(__file__).resolve().parent.parent

Row = dict[str, str]
"""Column titles and cells."""


@dataclass(frozen=True)
class Setup:
    """The options of a benchmark.

    Attributes
    ----------
    mpiexec : tuple of str
        The launcher's command.
    n_ranks : int
    repeats : int
        Samples of each figure.
    limit_s : float
        Longest time of one launch.
    against : Path or None
        Another checkout, for `exchange`.
    a9a : Path or None
        The data set a9a, for `gossip` and the benchmarks that build on it.
    peers_dir : Path or None
        The environment of `peers`.
    all_peers : bool
        Whether `workloads` tries all other tools, and not only the fastest one.
    n_rows : int
        Rows of the generated data of `file_to_model` and `slow_nodes`; of each rank in `weak_scaling`.
    n_cores : int or None
        Cores for each tool of `file_to_model`; None for all.
    table, target : Path or None, str
        A table to take instead of generated ones, and the column to predict.
    jobs, scenarios, seeds : tuple
        The runs of `slow_nodes`. Without seeds, it takes one for each repeat.
    folder, results, figure : Path or None, Path, Path or None
        The places of its data, its results and its figure.
    model, ways, more : str, tuple, float
        The runs of `network_loops`, and the part of further samples for GOCO.
    """

    mpiexec: tuple[str, ...]
    n_ranks: int = 8
    repeats: int = 5
    limit_s: float = 600.0
    against: Path | None = None
    a9a: Path | None = None
    peers_dir: Path | None = None
    all_peers: bool = False
    n_rows: int = 1_600_000
    n_cores: int | None = None
    table: Path | None = None
    target: str = "label"
    jobs: tuple[str, ...] = ("run",)
    scenarios: tuple[str, ...] = ("calm", "one:1.5", "one:3", "one:10", "half:3", "stalls:0.05", "frozen")
    seeds: tuple[int, ...] = ()
    folder: Path | None = None
    results: Path = Path("runs/slow_nodes.jsonl")
    figure: Path | None = None
    model: str = "small"
    ways: tuple[str, ...] = ()
    more: float = 0.0

    def on_ranks(self, *arguments: str) -> list[str]:
        """Return the command that starts this Python on all ranks."""
        return [*self.mpiexec, "-n", str(self.n_ranks), sys.executable, *arguments]

    def output(self, command: Sequence[str], variables: dict[str, str] | None = None) -> str:
        """Run a command in the clone and return its output.

        Raises
        ------
        InputError
            If there is no such program.
        RunError
            If it fails or takes too long.
        """
        try:
            process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=variables, cwd=ROOT)
        except FileNotFoundError:
            raise InputError(f"{command[0]!r} does not exist. Name your MPI's launcher with --mpiexec.") from None
        with process:
            try:
                printed, _ = process.communicate(timeout=self.limit_s)
            except BaseException as error:
                process.terminate()  # SIGKILL would leave the launcher's ranks behind
                try:
                    process.wait(timeout=20.0)
                except subprocess.TimeoutExpired:
                    process.kill()
                if isinstance(error, subprocess.TimeoutExpired):
                    raise RunError(f"A benchmark did not end within {self.limit_s:g} s: {command}") from None
                raise
        if process.returncode:
            raise RunError(f"A benchmark failed with exit code {process.returncode}: {command}")
        return printed

    def call(self, function: Callable[..., Any], **options: Any) -> Any:
        """Call ``function(session, **options)`` on all ranks and return the result of rank 0."""
        name = f"{function.__module__}:{function.__name__}"
        return json.loads(self.output(self.on_ranks("-m", "benchmarks.on_ranks", name, json.dumps(options))))


def figure(
    case: str, samples: Sequence[float], unit: str = "", at_most: float | None = None, at_least: float | None = None
) -> Row:
    """Return the row of one measured quantity; ``at_most`` or ``at_least`` is the value aimed at.

    Examples
    --------
    >>> figure("ring", [1.5, 1.0, 9.0], at_most=1.2)
    {'case': 'ring', 'median': '1.50', 'min to max': '1.00 to 9.00', 'aim': '<= 1.2, missed'}
    """
    median = statistics.median(samples)
    aim = f"<= {at_most:g}" if at_most is not None else f">= {at_least:g}" if at_least is not None else ""
    if (at_most is not None and median > at_most) or (at_least is not None and median < at_least):
        aim += ", missed"
    return {
        "case": case,
        "median": f"{median:.2f} {unit}".rstrip(),
        "min to max": f"{min(samples):.2f} to {max(samples):.2f}",
        "aim": aim,
    }


def light_experiment(rounds: int, **stragglers: Any) -> RunConfig:
    """Return an experiment with gossip whose gradients mostly sleep, so that ranks can share cores."""
    return parse_config(
        {
            "rounds": rounds,
            "data": {"source": "digits", "partition": "by_label", "standardize": True},
            "model": {"kind": "softmax", "search": False},
            "method": {"kind": "goco", "preconditioned": False},
            "placement": {"replication": 3},
            "inject": {"kind": "slow", "work_s": 0.01, **stragglers},
            "record": {"every": rounds},
        }
    )
