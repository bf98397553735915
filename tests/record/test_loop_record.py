"""The record of a training loop, in ``goco watch`` and ``goco report``."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from goco_mpi.cli.main import main
from goco_mpi.cluster import watching
from goco_mpi.errors import InputError
from goco_mpi.record import loop_directory, status_files

LOOP = """
import sys, time
import numpy as np
from mpi4py import MPI
from goco_mpi import partial_mean

x = np.zeros(3)
with partial_mean(x, out=sys.argv[1]) as means:
    while means.step < 60:
        time.sleep(0.2 if MPI.COMM_WORLD.rank == 2 else 0.01)
        if means.average(gradient := np.ones(3)):
            x += gradient
"""


@pytest.fixture(scope="module")
def recorded(tmp_path_factory: pytest.TempPathFactory, mpiexec: list[str]) -> tuple[Path, list[str]]:
    """A loop of three ranks of which the last is slow, and what ``goco watch`` showed meanwhile."""
    out = tmp_path_factory.mktemp("loop") / "mine"
    command = [*mpiexec, "-n", "3", sys.executable, "-c", LOOP, str(out)]
    lines = []
    with subprocess.Popen(command) as process:
        while process.poll() is None:
            if status := status_files.read(status_files.directory_of(out)):
                lines.append(watching.line(watching.evaluate(status, None, 0.0)))
    assert process.returncode == 0
    return out, lines


@pytest.mark.medium
def test_the_report_names_the_late_rank(recorded: tuple[Path, list[str]], capsys: pytest.CaptureFixture[str]) -> None:
    out, _ = recorded
    assert main(["report", str(out)]) == 0
    printed = capsys.readouterr().out
    assert printed.startswith("mine: 60 steps in ")
    assert re.search(r"Slow: [^.]*rank 2\. The others waited", printed)  # on a busy machine others may be slow, too
    loop = loop_directory.read(out)
    assert loop.ranks[2].gradients < min(loop.ranks[0].gradients, loop.ranks[1].gradients)
    assert loop.ranks[2].gradient_s > 0.15


@pytest.mark.variants("all")
@pytest.mark.parametrize(("n_gradients", "n_steps", "warns"), [(5, 24, True), (12, 24, False), (1, 19, False)])
def test_the_report_warns_of_a_rank_that_hardly_counted(tmp_path, capsys, n_gradients, n_steps, warns):
    counts = enumerate([n_steps, n_gradients, n_steps])
    ranks = [loop_directory.RankSummary(rank, "node", count, 0.1, 0.0, [0] * 3, [0.0] * 3) for rank, count in counts]
    loop_directory.write(tmp_path / "loop", n_steps, 3.0, ranks, {}, lambda: None)
    assert main(["report", str(tmp_path / "loop")]) == 0
    warned = re.findall(r"Warning: (.*?)\. ", capsys.readouterr().out)
    assert warned == ["rank 1 was late, and counted in only 5 of 24 steps"] * warns


def test_the_end_of_the_watch_shows_the_report(
    recorded: tuple[Path, list[str]], capsys: pytest.CaptureFixture[str]
) -> None:
    out, lines = recorded
    assert any(line.startswith("step ") for line in lines), lines
    assert not status_files.directory_of(out).exists()
    assert main(["watch", str(out)]) == 0
    assert "mine: 60 steps" in capsys.readouterr().out


def test_a_record_is_not_mixed_with_experiments_nor_replaced(recorded: tuple[Path, list[str]]) -> None:
    out, _ = recorded
    with pytest.raises(InputError, match="is the record of a training loop"):
        from goco_mpi.cli import report

        options = {"runs": [out, out.parent], "gap": 0.01, "reference": None, "timeline": None, "html": None}
        options |= {"round": None, "base": [], "coefficients": None, "panels": None}
        report.run(
            type(
                "Options",
                (),
                {**options, "targets": None, "figure": None, "best": None, "scaling": False, "test_score": False},
            )()
        )
    with pytest.raises(InputError, match="exists"):
        loop_directory.check_output(out, force=False)
    loop_directory.check_output(out, force=True)
