"""Collect and report the runs of job arrays. Simulations take the place of the jobs."""

import csv
import re
import shlex
from pathlib import Path

import pytest

from goco_mpi.cli.main import main

SWEEP = """\
mode = "mpi"
ranks = 2
[base]
rounds = 10
data = {source = "synthetic", shards = 8, synthetic = {n_samples = 100, n_features = 4}}
model = {kind = "least_squares", l2 = 0.1}
method = {kind = "goco", preconditioned = false}
record = {optimum = true, every = 5}
[grid]
method.kind = ["goco", "dgd"]
"""


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    """Run a command in a directory with ``study.toml``; return what it printed, after a check of its exit code."""
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    Path("study.toml").write_text(SWEEP)

    def run(*words, code=0):
        assert main([str(word) for word in words]) == code
        return "".join(capsys.readouterr())

    return run


def job(goco, out, member, *sizes, file="study.toml"):
    """Write what one job of an array writes; with ``sizes`` that of a scaling study."""
    name = goco("sweep", file, f"--out={out}", "--member", member).strip()
    experiment, run = Path(out, "experiments", f"{name}.toml").absolute(), Path(out, "runs", name).absolute()
    for size in sizes or [None]:
        goco("simulate", experiment, "--time", "--ranks", size or 2, "--out", run / str(size or ""))


def states(out):
    with Path(out, "results.csv").open(newline="") as file:
        return list(dict.fromkeys((row["member"], row["ranks"], row["status"]) for row in csv.DictReader(file)))


@pytest.mark.parametrize(
    ("file", "name"),
    [("sweep.toml", "sweep"), ("paper/sweep.toml", "paper"), ("paper/a.toml", "a"), ("link.toml", "link")],
)
def test_array_and_collect_have_one_default_directory(goco, file, name):
    Path("paper").mkdir()
    if name == "link":
        Path(file).symlink_to("study.toml")
    else:
        Path(file).write_text(SWEEP)
    script = goco("jobscript", "slurm", file, "--array", "--nodes", 2)
    assert re.findall(r"--out (\S+) --member", script) == [f"runs/{name}"]
    job(goco, f"runs/{name}", 0, file=file)
    assert "missing members: 1." in goco("sweep", file, "--collect")
    assert states(f"runs/{name}") == [("0", "2", "done"), ("1", "2", "missing")]


@pytest.mark.parametrize(("file", "earlier"), [("sweep.toml", "runs/project"), ("paper/sweep.toml", "runs/sweep")])
def test_runs_in_an_earlier_default_directory_are_kept(goco, file, earlier):
    Path("paper").mkdir()
    Path(file).write_text(SWEEP)
    job(goco, earlier, 0, file=file)
    assert f"--out {earlier} --member" in goco("jobscript", "slurm", file, "--array", "--nodes", 2)
    assert "1 of 2 members are finished" in goco("sweep", file, "--collect")


def test_collect_has_a_row_for_each_size(goco):
    job(goco, "runs/study", 0, 1, 2)
    job(goco, "runs/study", 1, 1)
    assert "goco report runs/study --scaling" in goco("report", "runs/study", code=2)
    printed = goco("sweep", "study.toml", "--collect")
    assert "1 of 2 members are finished on 1, 2 ranks" in printed
    assert "goco report runs/study --scaling" in printed
    assert states("runs/study") == [("0", "1", "done"), ("0", "2", "done"), ("1", "1", "done"), ("1", "2", "missing")]
    table = goco("report", "runs/study", "--targets", 0.9)
    assert re.findall(r"(\d of \d) │", table) == ["1 of 1", "1 of 1", "1 of 1", "0 of 0"]
    assert "never" not in table
    assert "--collect --out runs/study" in table
    assert "Add --collect" in goco("sweep", "study.toml", code=2)


def test_collect_without_runs_fails_and_writes_nothing(goco):
    assert "no finished run of this sweep in 'runs/study'" in goco("sweep", "study.toml", "--collect", code=2)
    assert not Path("runs").exists()
    job(goco, "runs/study", 0)
    goco("sweep", "study.toml", "--collect")
    table = Path("runs/study/results.csv").read_bytes()
    Path("study.toml").write_text(SWEEP.replace("rounds = 10", "rounds = 11"))
    assert "same sweep file" in goco("sweep", "study.toml", "--collect", code=2)
    assert Path("runs/study/results.csv").read_bytes() == table


@pytest.mark.parametrize("out", ["my runs/a", "it's `a` $b", "-a"])
def test_suggested_commands_work_for_any_path(goco, out):
    def suggested(text):
        return shlex.split(re.findall(r": goco (.*)", text)[0].replace("SWEEP", "study"))

    goco("sweep", "study.toml", f"--out={out}", "--member", 0)
    collect = suggested(goco("report", f"./{out}", code=2))
    job(goco, out, 0)
    assert "Median cost" in goco(*suggested(goco(*collect)))


def test_a_scaling_study_leaves_out_a_run_around_it(goco):
    job(goco, "runs/study", 0)
    job(goco, "runs/study", 0, 1, 4)
    printed = goco("report", "runs/study", "--scaling", "--gap", 0.9)
    assert re.findall(r"│ +(\d) │", printed) == ["1", "4"]
    assert "is left out" in printed


@pytest.mark.parametrize("every", [1, 5])
def test_each_table_of_costs_states_its_resolution(goco, every):
    Path("study.toml").write_text(SWEEP.replace("every = 5", f"every = {every}"))
    job(goco, "runs/study", 0, 1, 2)
    goco("sweep", "study.toml", "--collect")
    (runs,) = Path("runs/study/runs").iterdir()
    for words in (["runs/study"], ["runs/study", "--scaling"], [runs / "1"]):
        assert re.findall(r"recorded in steps of (\d+)", goco("report", *words)) == ["5"] * (every == 5)
    assert "--scaling" in goco("report", runs, code=2)


def test_a_sweep_that_has_only_begun_is_collected(tmp_path, capsys):
    (tmp_path / "s.toml").write_text('base = {rounds = 3, data.source = "synthetic"}\ngrid = {seed = [0, 1]}\n')
    command = ["sweep", str(tmp_path / "s.toml"), "--out", str(tmp_path / "begun")]
    assert [main([*command, word]) for word in ("--collect", "--member=0", "--collect")] == [2, 0, 0]
    assert "0 of 2 members" in capsys.readouterr().out
