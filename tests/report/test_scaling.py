"""Times and efficiencies of scaling studies, from run directories written by hand."""

import csv
import json
import math
from pathlib import Path
from typing import Any

import pytest

from goco_mpi.cli.main import main
from goco_mpi.config.compatibility import with_hosts, with_ranks
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.errors import InputError
from goco_mpi.record.run_directory import HISTORY, SCHEMA_VERSION
from goco_mpi.report.scaling import Study, read_study

SLOW = {"kind": "slow", "ranks": [0], "work_s": 0.1}


def write(
    path: Path, n_ranks: int, time_s: float | None, *, n_samples: int = 1000, simulated: bool = False, **changes: Any
) -> None:
    """Write a run that has 10 % of the error left after half of its time, and 1 % at its end."""
    tables: dict[str, Any] = {"data": {"source": "synthetic", "synthetic": {"n_samples": n_samples}}}
    environment = {"n_ranks": n_ranks, "simulated": True} if simulated else {"n_ranks": n_ranks}
    optimum = changes.pop("optimum", True)
    result = {"wall_s": time_s, "stopped_by": changes.pop("stopped_by", "rounds")}
    result |= changes.pop("result", {})
    environment |= changes.pop("environment", {})
    given = parse_config({**tables, "model": {"kind": "least_squares"}, **changes})
    config = to_dict(with_ranks(with_hosts(given, "a" * n_ranks), n_ranks))  # as a run on one machine records it
    path.mkdir(parents=True)
    run = {"schema_version": SCHEMA_VERSION, "config": config, "environment": environment, "result": result}
    (path / "run.json").write_text(json.dumps(run))
    (path / "ranks.csv").write_text("rank\n0\n")
    with (path / "history.csv").open("w", newline="") as file:
        writer = csv.DictWriter(file, HISTORY, restval="0")
        writer.writeheader()
        for round_, gap in enumerate((1.0, 0.1, 0.01)):
            seconds = "" if time_s is None else time_s * round_ / 2
            writer.writerow({"round": round_, "wall_s": seconds, "loss": gap, "suboptimality": gap if optimum else ""})


def values(study: Study, name: str) -> dict[str, list[float]]:
    """Return an attribute of the points of each line, in the order of the table."""
    return {line.label: [getattr(point, name) for point in line.points] for line in study.lines}


def test_strong_scaling_is_compared_without_slow_ranks(tmp_path: Path) -> None:
    for n_ranks, quick_s, slow_s in ((4, 4.0, 5.0), (1, 8.0, 80.0), (2, 5.0, 8.0)):
        write(tmp_path / "a" / str(n_ranks), n_ranks, quick_s)
        write(tmp_path / "b" / str(n_ranks), n_ranks, slow_s, inject=SLOW)
        write(tmp_path / "c" / str(n_ranks), n_ranks, slow_s, inject=SLOW, method={"kind": "allreduce"})
    study = read_study([tmp_path], 0.01)
    assert (study.weak, study.gap, study.unit) == (False, 0.01, "nodes")
    own, other = "lbfgs", "allreduce, 1 slow (10 x)"
    assert all(sizes == [1, 2, 4] for sizes in values(study, "n_ranks").values())
    assert values(study, "speed_up") == {
        other: [1.0, 10.0, 16.0],  # has no runs without slow ranks
        own: [1.0, 1.6, 2.0],
        "lbfgs, 1 slow (10 x)": [0.1, 1.0, 1.6],
    }
    assert values(study, "efficiency")[own] == [1.0, 0.8, 0.5]


def test_weak_scaling_is_found_by_growing_data(tmp_path: Path) -> None:
    for n_ranks, time_s in ((2, 4.0), (4, 5.0), (8, 8.0)):
        data = {"source": "synthetic", "shards": 8 * n_ranks, "synthetic": {"n_samples": 100 * n_ranks}}
        write(tmp_path / str(n_ranks), n_ranks, time_s, data=data)
    study = read_study([tmp_path], 0.01)
    assert study.weak
    assert values(study, "efficiency") == {"lbfgs": [1.0, 0.8, 0.5]}


def test_time_ends_at_remaining_error_if_it_is_known(tmp_path: Path) -> None:
    write(tmp_path / "1", 1, 8.0)
    write(tmp_path / "2", 2, 4.0)
    assert values(read_study([tmp_path], 0.1), "time_s") == {"lbfgs": [4.0, 2.0]}
    never = read_study([tmp_path], 0.001)
    assert values(never, "time_s") == {"lbfgs": [math.inf, math.inf]}
    assert math.isnan(never.lines[0].points[0].efficiency)
    write(tmp_path / "4", 4, 3.0, optimum=False)
    write(tmp_path / "8", 8, 1.0, optimum=False, stopped_by="signal")
    study = read_study([tmp_path], 0.1)
    assert study.gap is None
    assert values(study, "time_s") == {"lbfgs": [8.0, 4.0, 3.0, math.inf]}


def test_only_whole_jobs_are_called_so(tmp_path, capsys):
    def printed():
        assert main(["report", "--scaling", str(tmp_path)]) == 0
        return " ".join(capsys.readouterr().out.split())

    for n_ranks, rounds_s in ((1, 8.0), (2, 4.0)):
        write(tmp_path / str(n_ranks), n_ranks, rounds_s, optimum=False, result={"job_s": rounds_s + 2.0})
    assert values(read_study([tmp_path], 0.1), "time_s") == {"lbfgs": [10.0, 6.0]}
    assert "time of the whole job" in (text := printed())
    assert "leave out" not in text
    write(tmp_path / "4", 4, 2.0, optimum=False)  # as by an earlier release
    assert values(read_study([tmp_path], 0.1), "time_s") == {"lbfgs": [8.0, 4.0, 2.0]}
    assert "time of all rounds" in (text := printed())
    assert "The times leave out the start of the job, the loading and the evaluation." in text


def test_time_is_the_median_over_repeated_runs(tmp_path: Path) -> None:
    write(tmp_path / "1", 1, 8.0)
    for seed, time_s in enumerate((9.0, 2.0, 4.0)):
        write(tmp_path / f"2.{seed}", 2, time_s, seed=seed)
    study = read_study([tmp_path, tmp_path / "2.0"], 0.01)  # which is read once
    assert values(study, "time_s") == {"lbfgs": [8.0, 4.0]}


def test_simulated_runs_are_points_of_their_own(tmp_path: Path) -> None:
    for n_ranks, time_s in ((1, 8.0), (2, 5.0)):
        write(tmp_path / "real" / str(n_ranks), n_ranks, time_s, environment={"ranks_on_node": [n_ranks] * n_ranks})
    for n_ranks, time_s in ((2, 4.0), (4, 2.0)):
        write(tmp_path / "simulated" / str(n_ranks), n_ranks, time_s, simulated=True)
    study = read_study([tmp_path], 0.01)
    assert study.unit == "ranks"  # as they share a node
    assert values(study, "simulated") == {"lbfgs": [False, False, True, True]}
    assert values(study, "efficiency") == {"lbfgs": [1.0, 0.8, 1.0, 1.0]}
    write(tmp_path / "simulated" / "1", 1, 6.0, simulated=True)
    assert values(read_study([tmp_path], 0.01), "efficiency") == {"lbfgs": [1.0, 1.0, 0.8, 0.75, 0.75]}


def test_lines_of_a_method_are_named_by_their_differences(tmp_path: Path) -> None:
    for n_ranks in (2, 4):
        write(tmp_path / f"a{n_ranks}", n_ranks, 1.0, method={"kind": "goco"}, placement={"replication": 1})
        write(tmp_path / f"b{n_ranks}", n_ranks, 1.0, method={"kind": "goco"}, placement={"replication": 2})
        write(tmp_path / f"c{n_ranks}", n_ranks, 1.0, inject={"kind": "delays", "probability": 0.1, "delay_s": 1.0})
    assert list(values(read_study([tmp_path], 0.01), "n_ranks")) == [
        "goco, placement.replication=1",
        "goco, placement.replication=2",
        "lbfgs, probability=0.1, delay_s=1.0",
    ]


# Changes of a second run, and words of the error. The first one is on one rank.
REFUSED: dict[str, tuple[dict[str, Any], str]] = {
    "the same size": ({"n_ranks": 1}, "different numbers of ranks. All have 1"),
    "another model": ({"model": {"kind": "logistic"}}, "model.kind is 'least_squares' in .* and 'logistic' in"),
    "neither strong nor weak": ({"n_samples": 1500}, "Neither is true"),
    "no seconds": ({"time_s": None, "simulated": True}, "--time"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_runs_of_different_studies_are_refused(tmp_path: Path, name: str) -> None:
    changes, words = REFUSED[name]
    write(tmp_path / "1", 1, 8.0)
    write(tmp_path / "2", **{"n_ranks": 2, "time_s": 4.0, **changes})
    with pytest.raises(InputError, match=words):
        read_study([tmp_path], 0.01)


@pytest.mark.medium
def test_run_of_an_earlier_release_joins_a_line(tmp_path: Path) -> None:
    for n_ranks in (1, 2):
        write(tmp_path / str(n_ranks), n_ranks, 8.0 / n_ranks)
    run = json.loads((file := tmp_path / "1" / "run.json").read_text())
    del run["config"]["model"]["guessed"], run["config"]["record"]["rank_loss"]
    file.write_text(json.dumps(run))
    assert values(read_study([tmp_path], 0.01), "speed_up") == {"lbfgs": [1.0, 2.0]}


@pytest.mark.medium
def test_report_prints_and_draws_a_scaling_study(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("matplotlib")
    for n_ranks, time_s in ((1, 8.0), (2, 5.0), (4, 2.5)):
        write(tmp_path / "runs" / str(n_ranks), n_ranks, time_s, simulated=n_ranks == 4)
    write(tmp_path / "runs" / "slow", 2, 0.5, inject=SLOW, stopped_by="signal")
    picture = tmp_path / "new" / "scaling.svg"
    command = ["report", str(tmp_path / "runs"), "--scaling", "--figure", str(picture), "--title", "Mine"]
    assert main(command) == 0
    text = capsys.readouterr().out
    assert "Strong scaling: time until 1 % of the initial error is left" in text
    rows = [[cell.strip() for cell in line.split("│")[1:-1]] for line in text.splitlines() if "│" in line]
    assert rows == [
        ["lbfgs", "1", "8.00", "1.00", "100 %", ""],
        ["", "2", "5.00", "1.60", "80 %", ""],
        ["", "4", "2.50", "3.20", "80 %", "simulated"],
        ["lbfgs, 1 slow (10 x)", "2", "0.5", "16.00", "800 %", ""],
    ]
    first = picture.read_bytes()
    assert main(command) == 0
    assert picture.read_bytes() == first
    assert main([*command, "--gap", "0.001"]) == 2
    assert "Raise --gap" in capsys.readouterr().err


@pytest.mark.parametrize("option", [["--html", "a.html"], ["--best", "seed"], ["--round", "0"], ["--floor", "0.1"]])
def test_scaling_refuses_options_without_effect(capsys: pytest.CaptureFixture[str], option: list[str]) -> None:
    assert main(["report", "runs", "--scaling", *option]) == 2
    assert "--scaling goes with" in capsys.readouterr().err


def test_directory_without_runs_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InputError, match="needs finished runs, and there are none in"):
        read_study([tmp_path], 0.01)


def test_a_fixed_number_of_copies_is_one_line(tmp_path: Path) -> None:
    for n_ranks in (32, 64, 128, 256):
        write(tmp_path / str(n_ranks), n_ranks, 1.0, method={"kind": "lbfgs"}, placement={"replication": 2})
    assert values(read_study([tmp_path], 0.01), "n_ranks") == {"lbfgs": [32, 64, 128, 256]}


@pytest.mark.parametrize("threads", [(4, 2), (1, 1)])
def test_ranks_that_divide_the_same_cores_get_a_note(tmp_path, threads):
    for n_ranks, own in zip((1, 2), threads, strict=True):
        write(tmp_path / str(n_ranks), n_ranks, 1.0, environment={"ranks_on_node": [n_ranks]})
        (tmp_path / str(n_ranks) / "ranks.csv").write_text(f"rank,threads\n0,{own}\n")
    assert ("OMP_NUM_THREADS" in "".join(read_study([tmp_path], 0.01).notes)) == (threads[0] == 4)


def test_a_trace_is_named_but_not_times_that_meet_by_chance(tmp_path):
    for n_ranks in 2, 4:
        write(tmp_path / f"a/{n_ranks}", n_ranks, 1.0, simulated=True, simulate={"trace": "times.txt"})
        for seconds in 1, 2:
            keys = {"gradient_s": seconds / n_ranks}
            write(tmp_path / f"b/{n_ranks}-{seconds}", n_ranks, 1.0, simulated=True, simulate=keys)
    assert "simulate.trace are not divided" in read_study([tmp_path / "a"], 0.01).notes[0]
    assert not read_study([tmp_path / "b"], 0.01).notes


@pytest.mark.parametrize("n_shared", [0, 1, 12])
def test_runs_whose_ranks_shared_a_node_are_named(tmp_path, n_shared):
    write(tmp_path / "apart", 2, 1.0, environment={"ranks_on_node": [1, 1]})
    write(tmp_path / "alone", 1, 2.0, environment={"ranks_on_node": [1]})
    for seed in range(n_shared):
        write(tmp_path / f"{seed:02}", 3, 1.0, seed=seed, environment={"ranks_on_node": [1, 2, 2]})
    notes = "".join(read_study([tmp_path], 0.01).notes)
    assert [path.name for path in sorted(tmp_path.iterdir()) if str(path) in notes] == [
        f"{seed:02}" for seed in range(min(n_shared, 10))
    ]
    assert ("and 2 more runs" in notes) == (n_shared == 12)


def test_a_study_from_one_rank_names_the_second_copy(tmp_path: Path) -> None:
    for n_ranks in (1, 2, 4):
        for kind in ("goco", "dgd", "allreduce", "lbfgs"):
            write(tmp_path / str(n_ranks) / kind, n_ranks, 1.0, method={"kind": kind})
    (note,) = read_study([tmp_path], 0.01).notes
    assert note.startswith("goco has one replica of each shard on one rank, and 2 on more")
    assert not read_study([tmp_path / "2", tmp_path / "4"], 0.01).notes


@pytest.mark.parametrize("options", [["--scaling"], ["--targets", "0.1"]])
def test_padded_times_are_named(tmp_path: Path, capsys: pytest.CaptureFixture[str], options: list[str]) -> None:
    for name, inject in (("padded", SLOW), ("real", {})):
        for n_ranks in (2, 4):
            write(tmp_path / name / str(n_ranks), n_ranks, 1.0, inject=inject)
        assert main(["report", *map(str, (tmp_path / name).iterdir()), *options]) == 0
        assert capsys.readouterr().out.count("The times are padded") == (1 if inject else 0)


def test_weak_scaling_has_linear_axes_and_no_empty_column(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    panels: list[Any] = []
    monkeypatch.setattr("goco_mpi.report.scaling_output.save", lambda figure, path: panels.extend(figure.axes))
    for n_ranks in (2, 4):
        write(tmp_path / str(n_ranks), n_ranks, 2.0, n_samples=1000 * n_ranks)
    assert main(["report", str(tmp_path), "--scaling", "--figure", str(tmp_path / "a.png")]) == 0
    assert [axes.get_yscale() for axes in panels] == ["linear", "linear"]
    assert [axes.get_ylim() for axes in panels] == [pytest.approx((0.0, 2.2)), pytest.approx((0.0, 110.0))]
    assert capsys.readouterr().out.splitlines()[2].endswith("efficiency ┃")
