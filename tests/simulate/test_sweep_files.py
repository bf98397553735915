"""A sweep resumes its stopped members, and replaces only the files that it has written."""

import csv
import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import numpy as np
import own_models
import pytest

from goco_mpi.cli.main import main
from goco_mpi.data.decisions import decide
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.sweeps import sweep_file
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

SWEEP = """ranks = 2
base = {rounds = 4, data = {source = "synthetic", synthetic.n_samples = 100}, model.kind = "least_squares"}
grid.seed = [1, 2]
"""


@pytest.fixture(autouse=True)
def in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("s.toml").write_text(f'mode = "mpi"\n{SWEEP}')


def contents():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


def member_file(number):
    assert main(["sweep", "s.toml", "--out=out", f"--member={number}"]) == 0
    return Path("out/experiments", f"{read_sweep('s.toml').members[number].identity}.toml")


@pytest.mark.parametrize("options", [[], ["--collect"]])
def test_a_foreign_table_is_kept(options, capsys):
    member_file(0)
    Path("out/runs").mkdir()
    Path("out/results.csv").write_text("member,variant,my notes\n")
    before = contents()
    code = main(["sweep", "s.toml", "--out=out", "--mpiexec=false", *options])
    assert contents() == before
    assert options or (code == 2 and "as its own table of a sweep" in capsys.readouterr().err)


@pytest.mark.parametrize("options", [["--mpiexec=false"], ["--member=1"]])
@pytest.mark.parametrize("edit", [("", "# mine\n"), ("rounds = 4", "rounds = 5"), ("seed", "no TOML")])
def test_an_edited_experiment_of_a_member_is_kept(options, edit, capsys):
    file = member_file(1)
    file.write_text(file.read_text().replace(*edit, 1))
    Path("out/runs").mkdir()
    before = contents()
    assert main(["sweep", "s.toml", "--out=out", *options]) == 2
    assert "as its own experiment file of a sweep" in capsys.readouterr().err
    assert contents() == before


def test_an_experiment_with_other_defaults_is_renewed(monkeypatch):
    text = member_file(0).read_text()
    monkeypatch.setattr("goco_mpi.simulate.sweeps.member_decisions.decide", with_another_default)
    assert member_file(0).read_text() != text
    monkeypatch.setattr("goco_mpi.simulate.sweeps.member_decisions.decide", decide)
    assert member_file(0).read_text() == text


def with_another_default(config, is_study):
    return decide(config.with_keys({"record.every": 7}), is_study)


@pytest.mark.medium
def test_a_sweep_without_results_keeps_the_earlier_table(capsys):
    Path("simulated.toml").write_text(SWEEP)
    assert main(["sweep", "simulated.toml", "--out=out", "--jobs=1"]) == 0
    table = Path("out/results.csv").read_bytes()
    Path("mistyped.toml").write_text(SWEEP.replace("rounds = 4", "rounds = -4"))
    assert main(["sweep", "mistyped.toml", "--out=out"]) == 1
    assert "rounds must be" in capsys.readouterr().err
    assert main(["sweep", "s.toml", "--out=out", "--mpiexec=no-such-launcher"]) == 2
    assert Path("out/results.csv").read_bytes() == table


def test_one_member_is_built_alone_and_in_order(monkeypatch):
    Path("s.toml").write_text(f'{SWEEP}grid.rounds = [5, 6, 7]\n[[variant]]\nname = "a"\n[[variant]]\nname = "b"')
    whole, built, build = read_sweep("s.toml").members, [], sweep_file._member
    expected = [(name, seed, rounds) for name in "ab" for seed in (1, 2) for rounds in (5, 6, 7)]
    assert [(one.variant, one.config.seed, one.config.rounds) for one in whole] == expected
    assert [read_sweep("s.toml", number).members[0] for number in range(12)] == list(whole)
    monkeypatch.setattr(sweep_file, "_member", lambda *arguments: built.append(1) or build(*arguments))
    assert (main(["sweep", "s.toml", "--member=7"]), len(built)) == (0, 1)


@pytest.mark.medium
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_stopped_or_killed_member_resumes(mpiexec, tmp_path, number):
    written = "[one.join() for one in __import__('threading').enumerate() if one.name == 'goco_mpi.checkpoint']"
    fault = f"os.path.exists('fault') and self.n_calls == 200 and ({written}, os.kill(os.getpid(), {int(number)}))"
    own_models.write(tmp_path, in_gradient=f"print(file=open('calls', 'a')), {fault}")
    grid = "rounds = [300], checkpoint.every = [150], method.gradient_deadline_s = [inf]"
    Path("s.toml").write_text(f'mode = "mpi"\nranks = 1\nbase = "e.toml"\ngrid = {{{grid}}}')

    def sweep(out):
        Path("calls").write_text("")
        command = [sys.executable, "-m", "goco_mpi", "sweep", "s.toml", "--out", out, "--mpiexec", " ".join(mpiexec)]
        return subprocess.run(command, capture_output=True, timeout=120).returncode, len(Path("calls").read_text())

    _, all_calls = sweep("whole")
    Path("fault").touch()
    assert sweep("out")[0] == 1
    Path("fault").unlink()
    code, n_calls = sweep("out")
    assert code == 0
    assert n_calls < all_calls - 100
    (resumed,), (whole,) = (Path(out).glob("runs/*/params.npy") for out in ("out", "whole"))
    assert json.loads(resumed.with_name("run.json").read_text())["result"]["stopped_by"] == "rounds"
    np.testing.assert_array_equal(np.load(resumed), np.load(whole))
    row = next(csv.DictReader(Path("out/results.csv").read_text().splitlines()))
    assert row["status"] == "done"
    losses = (read_run(one.parent).history["loss"] for one in (resumed, whole))
    assert set(next(losses)) >= set(next(losses))
    assert main(["report", "out"]) == 0
    shutil.rmtree(resumed.parent)
    assert sweep("out") == (0, all_calls)
