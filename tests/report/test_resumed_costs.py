"""The report of a run whose history lacks the rows of a job."""

from dataclasses import replace

import numpy as np
import pytest
from experiment_tables import plain_config

from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.report import run_report
from goco_mpi.report.curves import curves, progress_of, resolution
from goco_mpi.report.findings.convergence import progress
from goco_mpi.simulate.simulated_seconds import simulate_in_time


@pytest.fixture
def write(tmp_path):
    def written(name, rounds, missing=None, optimum=0.0, every=1, n_ranks=2):
        """Write a run with the loss 1 / (1 + round)."""
        config = plain_config({"rounds": 2, "method": {"kind": "allreduce"}, "record": {"every": every}})
        outcome = simulate_in_time(config, n_ranks).outcome
        rows = [{**outcome.history[0], "round": one, "wall_s": one / 10, "loss": 1 / (1 + one)} for one in rounds]
        outcome = replace(outcome, history=rows, loss_start=1.0, loss_optimum=optimum, rows_missing_before=missing)
        write_run(tmp_path / name, config, {"n_ranks": n_ranks, "simulated": True}, outcome, force=False)
        return tmp_path / name

    return written


def report(capsys, *words):
    assert main(["report", *map(str, words)]) == 0
    return capsys.readouterr().out


@pytest.mark.parametrize("optimum", [0.0, None])
@pytest.mark.parametrize(("earlier", "missing"), [([], None), ([0, 1], [20])])
def test_a_cost_after_missing_rows_is_an_upper_bound(write, capsys, optimum, earlier, missing):
    text = report(capsys, write("a", [*earlier, *range(20, 30)], missing, optimum), "--targets", "0.2,0.04")
    cells = [[cell.strip() for cell in line.split("│")[3:5]] for line in text.splitlines() if "1 of 1" in line]
    assert cells == [["at most 20", "at most 2.00"], ["24", "2.40"]]


@pytest.mark.medium
def test_an_upper_bound_decides_no_race(write, capsys, tmp_path):
    runs = write("a", range(30)), write("b", range(20, 30), n_ranks=4)
    text = report(capsys, *runs, "--gap", 0.2, "--html", tmp_path / "page.html")
    assert "at most 2.00 s" in text and "cannot be compared: b reached" in text and "Use its settings" not in text
    assert "at most 20" in (tmp_path / "page.html").read_text()
    assert "b took at most 2 s" in report(capsys, *runs, "--gap", 0.2, "--scaling")


def test_the_row_of_a_checkpoint_keeps_the_resolution(write):
    history = progress_of(read_run(write("a", [0, 20, 21, 40, 60], every=20)))
    assert "in steps of 20" in resolution([history])


def test_curves_begin_where_all_seeds_have_rows(write):
    histories = [progress_of(read_run(write(str(first), range(first, 5)))) for first in (0, 3)]
    points, values = curves(histories, "round", "loss")
    assert points.tolist() == [3, 4]
    np.testing.assert_allclose(values, [[0.25, 0.2]] * 2)


def test_the_decrease_of_the_loss_counts_from_the_start(write):
    facts = run_report.read(write("a", range(200, 230), optimum=None)).facts()
    assert progress(facts)[0].title == "The loss hardly fell at the end"
