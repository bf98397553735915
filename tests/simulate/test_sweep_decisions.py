"""The members of a sweep are decided when they run, alike for all methods, modes and ranks."""

import json
from pathlib import Path

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.config.reading import read_config
from goco_mpi.data import first_look, penalty_trial
from goco_mpi.record.run_directory import read_run
from goco_mpi.report.comparison import read_variants
from goco_mpi.simulate.sweeps.member_decisions import MemberDecisions
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

BASE = 'base = {rounds = 4, data = {source = "t.csv", target = "y"}}\n'
GENERATED = 'base = {data = {source = "synthetic", synthetic.n_samples = 120}, model.search = true}\n'
GRID = 'grid = {method.kind = ["lbfgs", "goco"], ranks = [2, 3], seed = [0, 2]}\n'


@pytest.fixture(autouse=True)
def in_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    random = np.random.default_rng(0)
    rows = random.normal(size=(120, 30))
    labels = np.where(rows[:, :3].sum(axis=1) + random.normal(size=120) > 0, "yes", "no")
    lines = [",".join([*map("{:.3f}".format, row), label]) for row, label in zip(rows, labels, strict=True)]
    Path("t.csv").write_text("\n".join([",".join([*map("x{}".format, range(30)), "y"]), *lines]))


def calls_of(monkeypatch, module, name):
    calls, function = [], getattr(module, name)
    monkeypatch.setattr(module, name, lambda *arguments: calls.append(1) or function(*arguments))
    return calls


def sweep(text, *options, code=0):
    Path("s.toml").write_text(text)
    assert main(["sweep", "s.toml", "--out=out", "--jobs=1", *options]) == code


@pytest.mark.variants("all")
@pytest.mark.parametrize("base", [BASE, GENERATED])
def test_the_penalty_follows_from_the_seed_and_is_chosen_once(base, monkeypatch):
    trials = calls_of(monkeypatch, penalty_trial, "searched_l2")
    Path("s.toml").write_text(base + GRID)
    members, shared = read_sweep("s.toml").members, MemberDecisions()
    assert not trials
    found = [shared.decide(member.config, "simulate", None).config for member in members]
    assert len(trials) == 2
    assert len({(one.seed, one.model.l2) for one in found}) == 2
    assert all(one.model.l2 > 0.0 and not (one.searches or one.refits) for one in found)
    assert MemberDecisions().decide(members[-1].config, "simulate", None).config == found[-1]


def test_reading_a_sweep_takes_no_look(monkeypatch):
    looks = calls_of(monkeypatch, first_look, "look_at")
    sweep(f'mode = "mpi"\nranks = 2\n{BASE}grid.seed = [0, 1]', "--member=0")
    assert main(["jobscript", "slurm", "s.toml", "--array", "--nodes=2"]) == 0
    assert main(["sweep", "s.toml", "--out=out", "--collect"]) == 0
    assert len(looks) == 1


@pytest.mark.medium
def test_decisions_are_printed_once_and_reports_group_the_seeds(capsys):
    sweep(f'mode = "time"\nscaling = "strong"\n{BASE}{GRID}')
    printed = capsys.readouterr().out
    assert (printed.count("model.kind = 'logistic'"), printed.count("model.l2 = ")) == (1, 1)
    runs = sorted(Path("out/runs").iterdir())
    for run in runs:  # two seeds may get the same penalty
        record = json.loads((run / "run.json").read_text())
        record["config"]["model"]["l2"] *= 1 + record["config"]["seed"]
        (run / "run.json").write_text(json.dumps(record))
    for paths in runs, [Path("out")]:
        assert [len(variant.histories) for variant in read_variants(paths)] == [2] * 4
    assert main(["report", "out", "--scaling"]) == 0


@pytest.mark.medium
def test_a_member_on_mpi_has_the_one_fit_of_its_simulation(mpiexec):
    for mode in "simulate", "mpi":
        sweep(f'mode = "{mode}"\nranks = 2\n{BASE.replace("rounds = 4, ", "")}', "--mpiexec", " ".join(mpiexec))
    one, other = (read_run(run).run for run in Path("out/runs").iterdir() if not run.suffix)
    assert one["config"]["model"] == other["config"]["model"]
    assert (one["config"]["model"]["search"], one["config"]["model"]["refit"]) == (False, False)
    assert one["result"]["loss"] == pytest.approx(other["result"]["loss"], rel=1e-9)


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("size", ["", "2"])
def test_a_begun_member_keeps_its_decisions(size, monkeypatch, capsys):
    sweep(f"ranks = 2\n{BASE}", "--member=0")
    name = capsys.readouterr().out.strip()
    first = read_config(file := f"out/experiments/{name}.toml")
    assert main(["simulate", file, "--ranks=2", f"--out=out/runs/{name}/{size}"]) == 0
    monkeypatch.setattr(penalty_trial, "searched_l2", lambda config: 123.0)
    sweep(f"ranks = 2\n{BASE}", "--member=0")
    assert read_config(file) == first


@pytest.mark.medium
def test_a_stopped_simulation_resumes_with_its_penalty(monkeypatch, capsys):
    text = f"ranks = 2\n{BASE}grid = {{method.kind = ['goco'], checkpoint.every = [1]}}"
    with monkeypatch.context() as patch:
        patch.setattr(penalty_trial, "searched_l2", lambda config: 0.123)
        sweep(text, "--member=0")
    name = capsys.readouterr().out.strip()
    run = Path("out/runs", name)
    assert main(["simulate", f"out/experiments/{name}.toml", "--ranks=2", f"--out={run}", "--set=rounds=2"]) == 0
    record = json.loads((run / "run.json").read_text())
    record["result"]["stopped_by"] = "signal"
    (run / "run.json").write_text(json.dumps(record))
    sweep(text)
    assert (read_run(run).experiment["model.l2"], read_run(run).history["round"][-1]) == (0.123, 4)


@pytest.mark.variants("all")
@pytest.mark.parametrize("options", [[], ["--collect"], ["--member=1"]])
def test_a_missing_source_is_one_message(options, capsys):
    sweep(GRID, *options, code=2)
    printed, said = capsys.readouterr()
    assert (printed, said.count("\n"), said.count("data.source is missing")) == ("", 1, 1)
    assert not Path("out").exists()
