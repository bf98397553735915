"""The table that compares runs, with run directories made by hand."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from goco_mpi.record.run_directory import RunRecord
from goco_mpi.report import run_table
from goco_mpi.report.run_report import median_rate


def record(
    name: str = "some_run",
    suboptimality: list[float] | None = None,
    wall_s: list[float] | None = None,
    ranks: list[tuple[float, float, float]] | None = None,
    **result: Any,
) -> RunRecord:
    """Make a run; ``ranks`` holds rounds, wall_s and wait_s of each."""
    gaps = [1.0, 0.4, 0.02, 0.005] if suboptimality is None else suboptimality
    times = [0.0, 1.0, 2.0, 4.0] if wall_s is None else wall_s
    return RunRecord(
        path=Path("runs") / name,
        run={
            "config": {"model": {"kind": "softmax"}, "method": {"kind": "goco"}},
            "environment": {},
            "result": {
                "wall_s": times[-1],
                "suboptimality": gaps[-1],
                "loss": gaps[-1] + 0.3,
                "test_score": 0.9375,
                **result,
            },
        },
        history={
            "round": np.arange(len(gaps)) * 10.0,
            "wall_s": np.array(times),
            "loss": np.array(gaps) + 0.3,
            "suboptimality": np.array(gaps),
        },
        ranks=[
            {"rank": float(place), "rounds": rounds, "wall_s": wall, "wait_s": wait}
            for place, (rounds, wall, wait) in enumerate(ranks or [(30.0, 4.0, 1.0)] * 4)
        ],
    )


def test_rates_are_those_of_the_median_rank() -> None:
    # One slow rank of five changes nothing.
    ranks = [(100.0, 2.0, 0.2)] * 4 + [(3.0, 2.0, 1.9)]
    assert median_rate(record(ranks=ranks), "rounds") == 50.0
    assert median_rate(record(ranks=ranks), "wait_s") == pytest.approx(0.1)


def test_table_compares_runs_with_the_first(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    runs = [
        record("quick"),
        record("twice_as_long", wall_s=[0.0, 2.0, 4.0, 8.0]),
        record("never", suboptimality=[1.0, 0.9, 0.8, 0.7], test_score=None),
    ]
    run_table.print_runs(runs, record("undisturbed", ranks=[(60.0, 4.0, 0.0)] * 4), 0.01)
    text = capsys.readouterr().out
    lines = {line.split("│")[1].strip(): line.split("│")[2:-1] for line in text.splitlines() if "│" in line}
    cells = {name: [cell.strip() for cell in row] for name, row in lines.items()}
    assert cells["quick"] == ["4.00 s", "1.0", "30", "7.5", "25 %", "0.5 %", "0.305", "accuracy 93.8 %"]
    assert cells["twice as long"][:2] == ["8.00 s", "0.50"]
    assert cells["never"] == ["not reached", "-", "-", "7.5", "25 %", "70 %", "1", "-"]
    assert "quick: the fast ranks do 7.5 rounds/s. Without stragglers they do 15.0 rounds/s" in text
    assert "50 % of full speed" in text


def test_target_reached_at_the_start_has_no_ratio(capsys: pytest.CaptureFixture[str]) -> None:
    run_table.print_runs([record(), record()], None, gap=0.999)
    assert " 1.0 │" in capsys.readouterr().out
    at_target = record(suboptimality=[0.5, 0.4])
    run_table.print_runs([at_target, at_target], None, gap=0.6)
    printed = capsys.readouterr().out
    assert "0.00 s" in printed and "times as fast" not in printed


def test_run_without_rounds_has_no_rates(capsys: pytest.CaptureFixture[str]) -> None:
    at_once = record("at_once", [1.0], [0.0], [(0.0, 0.0, 0.0)] * 4)
    interrupted = record("interrupted", [1.0], [0.0], [(0.0, 4.0, 0.0)] * 4)  # in its first round
    run_table.print_runs([record(), at_once], interrupted, 0.01)
    printed = capsys.readouterr().out
    assert "Without stragglers they do 0.0 rounds/s, so this is - of full speed" in printed
    (row,) = [line for line in printed.splitlines() if line.startswith("│ at once")]
    assert [cell.strip() for cell in row.split("│")[2:7]] == ["not reached", "-", "-", "-", "-"]


def test_names_are_not_cut_in_a_pipe(capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("COLUMNS", raising=False)
    names = ["uncoded_with_replication_two", "uncoded_with_replication_three", "uncoded_with[red]_brackets"]
    run_table.print_runs([record(name) for name in names], None, 0.01)
    text = capsys.readouterr().out
    for name in names:
        assert name.replace("_", " ") in text


def test_simulation_without_time_shows_its_rounds(capsys: pytest.CaptureFixture[str]) -> None:
    simulated = record("in_silico", wall_s=[np.nan] * 4)
    simulated.run["result"]["wall_s"], simulated.ranks[:] = None, [{"rank": 0.0, "rounds": 30.0}] * 2
    run_table.print_runs([simulated], None, 0.01)
    text = capsys.readouterr().out
    assert [cell.strip() for cell in text.splitlines()[3].split("│")[1:4]] == ["in silico", "30", "0.5 %"]
    assert "Simulated without time: in silico." in text
