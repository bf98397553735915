"""The command ``goco`` as a user runs it, with real processes and a real launcher."""

import contextlib
import csv
import io
import json
import os
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import SCHEMA_VERSION

EXAMPLES = Path(__file__).resolve().parents[2] / "examples"
TIMEOUT_S = 60
"""Limit for a process that hangs; the runs take about a second."""

GOCO = [sys.executable, "-m", "goco_mpi"]
EXPERIMENT = """\
seed = 1
rounds = 20
[data]
source = "synthetic"
shards = 8
[data.synthetic]
n_samples = 200
n_features = 6
[model]
kind = "least_squares"
[topology]
kind = "ring"
[placement]
replication = 1
[method]
kind = "goco"
preconditioned = false
[record]
every = 5
optimum = true
"""
WAITING = ["--set", "method.message_deadline_s=inf", "--set", "method.gradient_deadline_s=inf"]
"""Without these, a short run on a busy machine may be biased."""
FILES = ["history.csv", "params.npy", "preparation.npz", "ranks.csv", "run.json"]
HISTORY = [
    "round",
    "wall_s",
    "loss",
    "suboptimality",
    "consensus_distance",
    "test_score",
    "bytes_sent",
    "shard_gradients",
]
RESULT = {
    "loss",
    "loss_start",
    "loss_optimum",
    "suboptimality",
    "consensus_distance",
    "test_score",
    "rounds",
    "wall_s",
    "step_size",
}


@pytest.fixture
def experiment(tmp_path: Path) -> Path:
    path = tmp_path / "small.toml"
    path.write_text(EXPERIMENT)
    return path


def environment(**more: str) -> dict[str, str]:
    """Return this environment without the variables of a launcher that may have started these tests."""
    launcher = ("PMI", "OMPI_COMM_WORLD", "MPI_LOCAL", "PMIX", "SLURM_STEP", "SLURM_PROCID")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(launcher)}
    return {**kept, "OMP_NUM_THREADS": "1", **more}


def run(*command: str | Path, cwd: Path, timeout: float = TIMEOUT_S, **more: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [str(word) for word in command],
        cwd=cwd,
        env=environment(**more),
        capture_output=True,
        text=True,
        timeout=timeout,
    )


def run_here(*words: str | Path, cwd: Path) -> subprocess.CompletedProcess[str]:
    """Run a command of goco like `run`, but without a new interpreter."""
    with (
        contextlib.chdir(cwd),
        contextlib.redirect_stdout(io.StringIO()) as printed,
        contextlib.redirect_stderr(io.StringIO()) as said,
    ):
        code = main([str(word) for word in words])
    return subprocess.CompletedProcess(words, code, printed.getvalue(), said.getvalue())


def content(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def check_record(out: Path, n_ranks: int, rounds: int = 20) -> dict[str, Any]:
    events = [] if json.loads((out / "run.json").read_text())["environment"].get("simulated") else ["events.npz"]
    assert sorted(path.name for path in out.iterdir()) == [*events, *FILES]
    assert sorted(path.name for path in out.parent.iterdir() if path.name.startswith(f".{out.name}")) == []
    document: dict[str, Any] = json.loads((out / "run.json").read_text())
    assert set(document) == {"schema_version", "config", "environment", "result", "files"}
    assert document["schema_version"] == SCHEMA_VERSION
    assert document["config"]["rounds"] == rounds
    assert document["environment"]["n_ranks"] == n_ranks
    assert {"goco_mpi", "python", "platform", "libraries", "command"} <= set(document["environment"])
    result = document["result"]
    assert set(result) >= RESULT
    assert result["loss_optimum"] <= result["loss"] < result["loss_start"]
    assert 0.0 <= result["suboptimality"] < 1.0
    assert len(result["rounds"]) == n_ranks
    with (out / "history.csv").open(newline="") as file:
        rows = list(csv.reader(file))
    assert rows[0] == HISTORY
    assert [int(row[0]) for row in rows[1:]] == list(range(0, rounds + 1, 5))
    assert float(rows[-1][HISTORY.index("loss")]) == result["loss"]
    with (out / "ranks.csv").open(newline="") as file:
        assert [int(row["rank"]) for row in csv.DictReader(file)] == list(range(n_ranks))
    assert np.load(out / "params.npy").shape == (n_ranks, 7)  # 6 features and the intercept
    return document


def one_error_line(ended: subprocess.CompletedProcess[str], code: int) -> str:
    """Return the error message, after checking that it is a single line."""
    assert ended.returncode == code, ended.stderr
    lines = ended.stderr.splitlines()
    assert len(lines) == 1, ended.stderr
    assert lines[0].startswith("goco: ")
    assert "Traceback" not in ended.stdout + ended.stderr
    return lines[0]


@pytest.mark.variants(1)
@pytest.mark.parametrize("n_ranks", [1, 4])
def test_run_writes_a_run_directory(experiment: Path, mpiexec: list[str], n_ranks: int) -> None:
    launcher = [*mpiexec, "-n", str(n_ranks)] if n_ranks > 1 else []
    ended = run(*launcher, *GOCO, "run", experiment, *WAITING, cwd=experiment.parent)
    assert ended.returncode == 0, ended.stderr
    out = experiment.parent / "runs" / "small"  # the default, named after the experiment
    document = check_record(out, n_ranks)
    assert document["config"]["method"]["message_deadline_s"] == "inf"  # what --set asked for; JSON has no infinity
    assert document["result"]["wall_s"] > 0.0
    assert {"mpi_library", "launcher", "hosts", "threads", "cores"} <= set(document["environment"])
    # Only one rank prints the result.
    assert ended.stdout.count("of the initial error left") == 1
    assert ended.stdout.count("record in runs/small") == 1
    assert ended.stderr == ""


def test_simulate_writes_a_run_directory(experiment: Path) -> None:
    ended = run_here("simulate", experiment, "--ranks", "5", "--out", "sim", cwd=experiment.parent)
    assert ended.returncode == 0, ended.stderr
    document = check_record(experiment.parent / "sim", 5)
    assert document["environment"]["simulated"] is True
    assert document["result"]["wall_s"] is None


def test_run_and_simulate_are_reproducible(experiment: Path, capsys: pytest.CaptureFixture[str]) -> None:
    for name in ("one", "two"):
        assert main(["simulate", str(experiment), "--out", str(experiment.parent / name), "--quiet"]) == 0
    one, two = experiment.parent / "one", experiment.parent / "two"
    assert (one / "params.npy").read_bytes() == (two / "params.npy").read_bytes()
    assert (one / "history.csv").read_bytes() == (two / "history.csv").read_bytes()
    assert capsys.readouterr() == ("", "")


@pytest.mark.medium
def test_run_equals_simulate_on_the_quickstart(mpiexec: list[str], tmp_path: Path) -> None:
    settings = []
    for setting in (
        "model.l2=1e-3",
        "model.refit=false",
        "method.preconditioned=true",
        "inject.kind=bernoulli",
        "inject.probability=0.3",
        "inject.work_s=0",
        "method.gradient_deadline_s=inf",
        "method.message_deadline_s=inf",
        "rounds=60",
        "record.optimum=false",
    ):
        settings += ["--set", setting]
    real, simulated = tmp_path / "real", tmp_path / "simulated"
    example = EXAMPLES / "quickstart.toml"
    for command in (
        [*mpiexec, "-n", "4", *GOCO, "run", example, *settings, "--out", real, "--quiet", "--ranks", "4"],
        [*GOCO, "simulate", example, *settings, "--out", simulated, "--quiet", "--ranks", "4"],
    ):
        ended = run(*command, cwd=tmp_path)
        assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")
    params = np.load(simulated / "params.npy")
    assert params.shape == (4, 65 * 10)
    assert np.abs(params).max() > 1e-2
    np.testing.assert_allclose(np.load(real / "params.npy"), params, rtol=1e-12, atol=1e-14)
    results = [json.loads((out / "run.json").read_text())["result"] for out in (real, simulated)]
    assert results[0]["loss"] == pytest.approx(results[1]["loss"], rel=1e-10)
    assert results[0]["loss"] < 0.5 * results[0]["loss_start"]


@pytest.mark.medium
def test_info_prints_versions_and_ranks(mpiexec: list[str], tmp_path: Path) -> None:
    ended = run(*mpiexec, "-n", "2", *GOCO, "info", cwd=tmp_path)
    assert (ended.returncode, ended.stderr) == (0, "")
    table = dict(line.split(None, 1) for line in ended.stdout.splitlines())
    assert len(table) == len(ended.stdout.splitlines())  # only one rank prints
    assert table["n_ranks"].strip() == "2"
    assert "mpi4py" in table["libraries"]
    for name in ("goco_mpi", "python", "mpi_library", "launcher", "hosts", "cores", "threads"):
        assert table[name].strip()


@pytest.mark.parametrize("arguments", [[], ["fly"], ["run"], ["run", "a.toml", "--ranks", "many"]])
def test_wrong_usage_prints_usage(arguments: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        main(arguments)
    assert caught.value.code == 2
    assert "usage: goco" in capsys.readouterr().err


def test_help_lists_each_command_once_under_its_task(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--help"])
    sections = re.findall(r"^(\w[\w ]*):\n((?:  .*\n)+)", capsys.readouterr().out, re.MULTILINE)
    assert re.findall(r"--\w+", dict(sections)["options"]) == ["--help", "--version"]
    listed = {task: re.findall(r"^  (\w+)", text, re.MULTILINE) for task, text in sections}
    assert listed["train a model"][:3] == ["init", "check", "run"]
    assert "predict" in listed["use a model"]
    modules = {path.stem for path in Path(main.__code__.co_filename).parent.glob("*.py")}
    names = [name for some in listed.values() for name in some]
    assert len(names) == len(modules.intersection(names)) == 17


def test_version_and_help(capsys: pytest.CaptureFixture[str]) -> None:
    for option in ("--version", "--help"):
        with pytest.raises(SystemExit) as caught:
            main([option])
        assert caught.value.code == 0
    text = capsys.readouterr().out
    assert text.startswith("goco 0.")
    for command in ("run", "simulate", "report", "info"):
        assert command in text


# Values of --set, and words that the error must have. `ON_RANKS` names those that several ranks find together.
BAD_INPUT: dict[str, tuple[list[str], list[str]]] = {
    "unknown key": (["method.kindd=dgd"], ["method.kindd", "kind"]),
    "unknown table": (["methods.kind=dgd"], ["methods", "method"]),
    "wrong type": (['rounds="many"'], ["rounds", "whole number", "'many'"]),
    "replication above ranks": (["placement.replication=4"], ["placement.replication", "4"]),
    "no such data file": (["data.source=nowhere.npz"], ["data.source", "nowhere.npz"]),
    "NaN in the data": (["data.source=nan.npz"], ["nan.npz", "finite", "row 3"]),
    "not svmlight": (["data.source=prose.svm"], ["prose.svm", "svmlight"]),
    "disconnected graph": (["topology.kind=edges", "topology.edges=[[0, 1]]"], ["connected"]),
    "probability 1": (["inject.kind=bernoulli", "inject.probability=1"], ["inject.probability", "below 1", "Got 1"]),
    "no equals sign": (["rounds"], ["--set", "'rounds'"]),
    "straggler out of range": (["inject.kind=slow", "inject.ranks=[3]"], ["inject.ranks", "3"]),
    "more shards than samples": (["data.shards=1000"], ["data.shards", "1000"]),
}


ON_RANKS = ("wrong type", "replication above ranks", "NaN in the data", "straggler out of range", "disconnected graph")


@pytest.fixture
def bad_files(experiment: Path) -> Path:
    directory = experiment.parent
    features = np.ones((20, 2))
    features[3, 1] = np.nan
    np.savez(directory / "nan.npz", features=features, targets=np.ones(20))
    (directory / "prose.svm").write_text("It was a bright cold day in April,\nand the clocks were striking thirteen.\n")
    return directory


def assert_refused(ended: subprocess.CompletedProcess[str], words: list[str], directory: Path) -> None:
    line = one_error_line(ended, 2)
    for word in words:
        assert word in line
    assert ended.stdout == ""
    assert not (directory / "runs").exists()


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("name", BAD_INPUT)
def test_bad_input_prints_one_line(experiment: Path, bad_files: Path, mpiexec: list[str], name: str) -> None:
    overrides, words = BAD_INPUT[name]
    settings = [word for override in overrides for word in ("--set", override)]
    launcher = [*mpiexec, "-n", "3"] if name in ON_RANKS else []
    ended = run(*launcher, *GOCO, "run", experiment, *settings, "--quiet", cwd=bad_files)
    assert_refused(ended, words, bad_files)


@pytest.mark.variants(1)
@pytest.mark.parametrize(
    ("file", "words"),
    [
        ("missing.toml", ["missing.toml", "No such file"]),
        ("broken.toml", ["broken.toml", "not valid TOML"]),
        ("binary.toml", ["binary.toml", "not valid TOML"]),
        (".", ["directory"]),
    ],
)
def test_bad_experiment_file_prints_one_line(tmp_path: Path, mpiexec: list[str], file: str, words: list[str]) -> None:
    launcher = [*mpiexec, "-n", "3"] if file == "missing.toml" else []
    (tmp_path / "broken.toml").write_text("rounds = \n[data")
    (tmp_path / "binary.toml").write_bytes(b"\xff\xfe\x00rounds")
    assert_refused(run(*launcher, *GOCO, "run", file, cwd=tmp_path), words, tmp_path)


@pytest.mark.parametrize(
    "override",
    [
        "rounds=0",
        "rounds=true",
        "rounds.x=1",
        "seed=-1",
        "topology=3",
        'data.shards="8"',
        "data.source=" + "long" * 100,
        "data.source=small.toml",
        "data.test_fraction=nan",
        "inject.ranks=[1,'x']",
        "method.message_deadline_s=soon",
        "method.message_deadline_s=-1",
        "method.learning_rate_scale=0",
        "model.kind=softmax",
        "topology.kind=hypercube",
        "=3",
        "",
    ],
)
def test_bad_setting_prints_one_line(experiment: Path, capsys: pytest.CaptureFixture[str], override: str) -> None:
    out = experiment.parent / "out"
    command = ["simulate", str(experiment), "--ranks", "3", "--out", str(out), "--quiet", "--set", override]
    assert main(command) == 2
    printed, said = capsys.readouterr()
    assert printed == ""
    assert said.startswith("goco: ")
    assert said.count("\n") == 1
    assert not out.exists()


@pytest.mark.medium
def test_diverging_run_fails_and_names_the_step_size(experiment: Path, mpiexec: list[str]) -> None:
    out = experiment.parent / "out"
    first = run(*mpiexec, "-n", "3", *GOCO, "run", experiment, *WAITING, "--out", out, "--quiet", cwd=experiment.parent)
    assert first.returncode == 0
    earlier = content(out)
    settings = ["--set", "method.learning_rate=1e6", "--set", "rounds=10000"]
    ended = run(
        *mpiexec, "-n", "3", *GOCO, "run", experiment, *settings, "--out", out, "--force", cwd=experiment.parent
    )
    line = one_error_line(ended, 1)
    assert "method.learning_rate" in line
    assert "diverged" in line
    assert content(out) == earlier
    assert {path.name for path in experiment.parent.iterdir()} == {"small.toml", "out"}


@pytest.mark.medium
def test_run_with_higher_loss_fails_and_is_recorded(experiment: Path) -> None:
    # The step size is too large, but there are too few rounds to detect the divergence.
    settings = ["--set", "method.learning_rate=10", "--set", "rounds=5"]
    ended = run(*GOCO, "run", experiment, *settings, "--out", "out", "--quiet", cwd=experiment.parent)
    line = one_error_line(ended, 1)
    assert "did not converge" in line
    assert "method.learning_rate" in line
    result = json.loads((experiment.parent / "out" / "run.json").read_text())["result"]
    assert result["loss"] > result["loss_start"]


def test_only_force_replaces_earlier_run(experiment: Path, capsys: pytest.CaptureFixture[str]) -> None:
    out = experiment.parent / "out"
    command = ["simulate", str(experiment), "--ranks", "2", "--out", str(out), "--quiet"]
    assert main(command) == 0
    earlier = content(out)
    assert main([*command, "--set", "seed=2"]) == 2
    assert "--force" in capsys.readouterr().err
    assert content(out) == earlier
    assert main([*command, "--set", "seed=2", "--force"]) == 0
    assert content(out)["params.npy"] != earlier["params.npy"]
    assert sorted(content(out)) == FILES
    assert {path.name for path in experiment.parent.iterdir()} == {"small.toml", "out", "out.checkpoints"}


@pytest.mark.medium
def test_earlier_run_is_detected_before_training(experiment: Path, mpiexec: list[str]) -> None:
    out = experiment.parent / "out"
    out.mkdir()
    (out / "run.json").write_text("an earlier run")
    # With so many rounds the test ends in time only if the command fails before the first one.
    settings = ["--set", f"rounds={10**9}", "--out", out]
    ended = run(*mpiexec, "-n", "3", *GOCO, "run", experiment, *settings, cwd=experiment.parent)
    assert "run.json' is not known as a file of goco" in one_error_line(ended, 2)
    assert content(out) == {"run.json": b"an earlier run"}


@pytest.mark.medium
def test_resume_refuses_finished_run_of_another_experiment(
    experiment: Path, mpiexec: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    out = experiment.parent / "out"

    def command(*settings: str) -> list[str]:
        words = [word for setting in ("rounds=10", "record.optimum=false", *settings) for word in ("--set", setting)]
        return ["run", str(experiment), *words, "--out", str(out), "--quiet", "--resume"]

    digits = ("data.source=digits", "model.kind=softmax")
    assert main(command(*digits)) == 0
    earlier = content(out)
    capsys.readouterr()
    assert main(command(*digits)) == 0
    assert "out' is finished" in capsys.readouterr().err
    breast_cancer = ("data.source=breast_cancer", "model.kind=logistic", "method.kind=push_pull")
    assert main(command(*breast_cancer)) == 2
    line = capsys.readouterr().err
    assert "method.kind was 'goco'. Got 'push_pull'." in line
    assert "--force" in line
    ended = run(*mpiexec, "-n", "2", *GOCO, *command(*digits), cwd=experiment.parent)
    assert "was written by 1 rank. Got 2. Start 1 rank, or" in one_error_line(ended, 2)
    assert content(out) == earlier


def test_resume_refuses_a_simulation(experiment: Path, capsys: pytest.CaptureFixture[str]) -> None:
    out = experiment.parent / "out"
    settings = [str(experiment), "--out", str(out), "--quiet"]
    assert main(["simulate", *settings, "--ranks", "1"]) == 0
    earlier = content(out)
    assert main(["run", *settings, "--resume"]) == 2
    assert "is of a simulation, which only goco simulate resumes" in capsys.readouterr().err
    assert content(out) == earlier


def test_resume_goes_on_to_a_lower_target_loss(experiment: Path, capsys: pytest.CaptureFixture[str]) -> None:
    out = experiment.parent / "out"
    command = ["run", str(experiment), "--out", str(out), "--resume", "--set", "rounds=500"]
    command += ["--set", "checkpoint.every=100"]

    def loss(target: float) -> float:
        assert main([*command, "--set", f"stop.target_loss={target}"]) == 0
        result = json.loads((out / "run.json").read_text())["result"]
        assert result["stopped_by"] == "target_loss"
        return float(result["loss"])

    assert loss(0.25) > 0.15
    assert loss(0.15) <= 0.15
    earlier = (out / "run.json").read_bytes()
    capsys.readouterr()
    assert loss(0.16) <= 0.15
    assert "is finished" in capsys.readouterr().err
    assert (out / "run.json").read_bytes() == earlier


def test_force_does_not_replace_other_files(experiment: Path, capsys: pytest.CaptureFixture[str]) -> None:
    precious = experiment.parent / "thesis"
    precious.mkdir()
    (precious / "chapter1.tex").write_text("years of work")
    command = ["simulate", str(experiment), "--force", "--quiet", "--out"]
    assert main([*command, str(precious)]) == 0
    assert main([*command, str(precious / "chapter1.tex")]) == 2
    assert content(precious)["chapter1.tex"] == b"years of work"
    assert capsys.readouterr().err.count("goco: ") == 1


def test_empty_directory_can_be_used(experiment: Path) -> None:
    out = experiment.parent / "made_before"
    out.mkdir()
    assert main(["simulate", str(experiment), "--ranks", "2", "--out", str(out), "--quiet"]) == 0
    assert sorted(content(out)) == FILES


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "place",
    ["small.toml/out", "x" * 300, "é" * 120, "x" * 300 + "/out"],
    ids=["below a file", "name too long", "temporary name too long", "parent too long"],
)
def test_unwritable_directory_is_refused_before_training(experiment: Path, place: str) -> None:
    # With so many rounds the test ends in time only if the command fails before the first one.
    command = [*GOCO, "run", experiment, "--set", f"rounds={10**9}", "--out", place]
    ended = run(*command, cwd=experiment.parent, timeout=20)
    assert "--out" in one_error_line(ended, 2)


@pytest.mark.medium
def test_unexpected_number_of_ranks_is_refused(experiment: Path, mpiexec: list[str]) -> None:
    ended = run(*mpiexec, "-n", "3", *GOCO, "run", experiment, "--ranks", "4", cwd=experiment.parent)
    line = one_error_line(ended, 2)
    assert "--ranks" in line
    assert "4" in line
    assert "3" in line


def foreign_launcher(rank: int) -> dict[str, str]:
    """Return the variables that the launcher of another MPI library sets for one of its four ranks."""
    from mpi4py import MPI

    if MPI.get_vendor()[0] == "Open MPI":
        return {"PMI_SIZE": "4", "PMI_RANK": str(rank), "MPI_LOCALNRANKS": "4"}
    return {
        "OMPI_COMM_WORLD_SIZE": "4",
        "OMPI_COMM_WORLD_RANK": str(rank),
        "OMPI_COMM_WORLD_LOCAL_SIZE": "4",
        "OMPI_COMM_WORLD_LOCAL_RANK": str(rank),
    }


def test_launcher_of_another_mpi_is_refused(experiment: Path) -> None:
    # Otherwise there would be four jobs of one rank each, which write the same directory.
    ended = run(*GOCO, "run", experiment, cwd=experiment.parent, **foreign_launcher(0))
    line = one_error_line(ended, 2)
    assert "launcher" in line  # the cause
    assert "mpiexec" in line  # the cure
    assert not (experiment.parent / "runs").exists()
    for rank in (1, 3):
        other = run(*GOCO, "run", experiment, cwd=experiment.parent, **foreign_launcher(rank))
        assert (other.returncode, other.stdout, other.stderr) == (2, "", "")


def test_mpich_under_pmix_is_refused_before_it_aborts(experiment: Path) -> None:
    from mpi4py import MPI

    if MPI.get_vendor()[0] == "Open MPI":
        pytest.skip("Open MPI speaks PMIx")
    srun = {"PMIX_NAMESPACE": "slurm.pmix.1.0", "SLURM_STEP_NUM_TASKS": "4", "SLURM_STEP_ID": "0", "SLURM_PROCID": "0"}
    line = one_error_line(run(*GOCO, "run", experiment, cwd=experiment.parent, **srun), 2)
    assert "PMIx" in line
    assert "srun --mpi=pmi2" in line


def gone(pid: int) -> bool:
    """Return whether a process has ended, also if its parent has not waited for it yet."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return True
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "Z"
    except OSError:
        return Path("/proc").exists()  # it has just ended; without /proc this cannot be known


def until(condition: Any, seconds: float) -> bool:
    """Wait until ``condition`` holds; return False after a number of seconds."""
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(0.02)
    return True


# The command, but every rank writes its process id, and rank 0 prints its progress often.
WITH_PROCESS_IDS = """\
import os, pathlib, signal, sys
from goco_mpi.cli import progress
from goco_mpi.cli.main import main
signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell ignores it for background jobs
progress.LINE_EVERY_S = 0.05
pathlib.Path("pids", str(os.getpid())).touch()
sys.exit(main())
"""


def test_killed_rank_ends_the_job(experiment: Path, mpiexec: list[str]) -> None:
    directory = experiment.parent
    (directory / "pids").mkdir()
    settings = ["--set", f"rounds={10**9}", "--set", "inject.kind=delays", "--set", "inject.work_s=1e-3"]
    said = directory / "stderr"
    with said.open("w") as file:
        job = subprocess.Popen(
            [*mpiexec, "-n", "3", sys.executable, "-c", WITH_PROCESS_IDS, "run", experiment, *settings],
            cwd=directory,
            env=environment(),
            stdout=subprocess.DEVNULL,
            stderr=file,
        )
    pids: list[int] = []
    try:
        assert until(lambda: "round " in said.read_text() or job.poll() is not None, TIMEOUT_S)
        assert job.poll() is None, said.read_text()
        pids = [int(path.name) for path in (directory / "pids").iterdir()]
        assert len(pids) == 3
        assert not any(gone(pid) for pid in pids)
        os.kill(pids[1], signal.SIGKILL)
        assert job.wait(timeout=10) != 0
        assert until(lambda: all(gone(pid) for pid in pids), 10)
    finally:
        for pid in pids:
            if not gone(pid):
                os.kill(pid, signal.SIGKILL)
        if job.poll() is None:
            job.terminate()
            job.wait(timeout=TIMEOUT_S)
    assert not list(directory.glob("runs/*/run.json"))


@pytest.mark.medium
def test_interrupt_ends_without_traceback(experiment: Path) -> None:
    directory = experiment.parent
    (directory / "pids").mkdir()
    said = directory / "stderr"
    with said.open("w") as file:
        job = subprocess.Popen(
            [sys.executable, "-c", WITH_PROCESS_IDS, "run", experiment, "--set", f"rounds={10**9}"],
            cwd=directory,
            env=environment(),
            stdout=subprocess.DEVNULL,
            stderr=file,
        )
    try:
        assert until(lambda: "round " in said.read_text() or job.poll() is not None, TIMEOUT_S)
        job.send_signal(signal.SIGINT)
        assert job.wait(timeout=10) == 130
    finally:
        if job.poll() is None:
            job.kill()
            job.wait()
    assert "Traceback" not in said.read_text()


@pytest.fixture
def two_runs(experiment: Path) -> list[Path]:
    outs = [experiment.parent / name for name in ("fast_one", "slow_one")]
    for out, rounds in zip(outs, (40, 20), strict=True):
        command = ["run", str(experiment), "--set", f"rounds={rounds}", "--out", str(out), "--quiet"]
        ended = run_here(*command, cwd=experiment.parent)
        assert (ended.returncode, ended.stdout, ended.stderr) == (0, "", "")
    return outs


@pytest.mark.medium
def test_report_prints_table_and_draws_figure(two_runs: list[Path], tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    options = ["--reference", two_runs[1], "--gap", "0.5"]
    ended = run(*GOCO, "report", *two_runs, *options, cwd=tmp_path, COLUMNS="150")
    assert (ended.returncode, ended.stderr) == (0, "")
    assert "fast one" in ended.stdout
    assert "slow one" in ended.stdout
    assert "% of full speed" in ended.stdout.replace("\n", " ")
    picture = tmp_path / "pictures" / "loss.png"
    ended = run_here("report", *two_runs, "--figure", picture, cwd=tmp_path)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert str(picture) in ended.stdout.replace("\n", "")
    assert picture.read_bytes().startswith(b"\x89PNG\r\n\x1a\n")
    assert picture.stat().st_size > 5_000


def test_report_refuses_what_it_cannot_compare(experiment: Path, capsys: pytest.CaptureFixture[str]) -> None:
    directory = experiment.parent
    simulated, damaged, foreign = directory / "simulated", directory / "damaged", directory / "foreign"
    assert main(["simulate", str(experiment), "--ranks", "2", "--out", str(simulated), "--quiet"]) == 0
    for copy, text in ((damaged, "{"), (foreign, '{"schema_version": 99}')):
        copy.mkdir()
        for name, data in content(simulated).items():
            (copy / name).write_bytes(data)
        (copy / "run.json").write_text(text)
    for path, word in (
        (directory / "nowhere", "not a run directory"),
        (experiment, "not a run directory"),
        (damaged, "damaged"),
        (foreign, "schema version 99"),
    ):
        assert main(["report", str(path)]) == 2
        printed, said = capsys.readouterr()
        assert printed == ""
        assert said.startswith("goco: ")
        assert said.count("\n") == 1
        assert word in said


def test_the_command_reads_its_options_before_numpy_loads():
    # BLAS reads its number of threads when numpy is imported, and the MPI session sets it.
    code = "import sys, goco_mpi.cli.run; print('numpy' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, env=environment())
    assert done.stdout == "False\n"


def test_a_run_of_the_default_method_imports_no_gossip():
    experiment = {"rounds": 2, "data": {"source": "breast_cancer"}, "method": {"kind": "lbfgs"}}
    code = f"import sys, goco_mpi; goco_mpi.train({experiment}); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, env=environment())
    assert "goco_mpi.run.sums.sum_engine" in done.stdout.split()
    assert [name for name in done.stdout.split() if "gossip" in name] == ["goco_mpi.config.gossip_defaults"]


def test_run_imports_no_heavy_modules_on_all_ranks():
    # All ranks import from one file system, and scipy needs as much memory as the data of a small model.
    modules = "goco_mpi.mpi.session, goco_mpi.run.run_files, goco_mpi.run.gossip.gossip_engine"
    modules += ", goco_mpi.run.checkpoint.job_experiment"
    code = f"import sys, {modules}; print(*{{m.partition('.')[0] for m in sys.modules}})"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True, env=environment())
    heavy = {"scipy", "sklearn", "networkx", "matplotlib", "h5py", "pyarrow", "pandas", "rich"}
    heavy |= {"csv", "json", "logging", "tomllib", "zipfile"}  # only some ranks need these
    assert not heavy & set(done.stdout.split())
    assert "numpy" in done.stdout.split()
