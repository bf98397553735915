"""The settings that ``goco plan`` prints run the experiment that it has simulated."""

import json
import math
import shlex
from pathlib import Path

import pytest

from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.config.reading import flat, read_config
from goco_mpi.config.schema import to_dict
from goco_mpi.data.decisions import decided
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.planning import candidates

EXPERIMENT = """\
data = {source = "synthetic", synthetic = {n_samples = 200, n_features = 4}}
model.kind = "least_squares"
record.every = 1
"""
FILES = {
    "deadlines": 'rounds = 30\nmethod = {kind = "goco", gradient_deadline_s = 0.001, message_deadline_s = 0.5}',
    "default method": "rounds = 30",
    "partial": 'rounds = 30\nmethod = {kind = "goco", late_gradients = "partial", max_age = 3, weights = "equal"}',
    "averaged": 'rounds = 30\nmethod = {kind = "goco", preconditioned = true, average = true, tolerance = 0.3}',
    "own graph": 'rounds = 30\ntopology.edges = [[0, 1], [1, 2], [2, 3]]\ntopology.kind = "edges"\n'
    "placement.nodes = [0, 1, 0, 1]",
    "few rounds": 'rounds = 8\nmethod = {kind = "dgd", learning_rate = 0.2}',
    "allreduce": 'rounds = 30\nmethod = {kind = "allreduce", momentum = 0.5}',
}
ENDS = ("rounds", "decided", "stop.", "record.", "method.tolerance")
"""The plan ends each candidate at its own target."""


@pytest.fixture(autouse=True)
def simulated(tmp_path, monkeypatch):
    """The experiment of each candidate, in their order. None is stopped as too slow."""
    configs, simulate, try_out = [], candidates.simulate_in_time, candidates.Planner._try

    def note(config, *arguments, **options):
        configs.append(config)
        return simulate(config, *arguments, **options)

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(candidates, "SCALES", (0.9,))
    monkeypatch.setattr(candidates.Planner, "_try", lambda planner, choice, *_: try_out(planner, choice, math.inf))
    monkeypatch.setattr(candidates, "simulate_in_time", note)
    return configs


def reached(capsys, simulated, source, *options):
    """Return the candidates of a plan that have reached the target, each with its experiment."""
    assert main(["plan", source, "--ranks=4", "--json", *options]) == 0
    found = json.loads(capsys.readouterr().out)["candidates"]
    pairs = [(one, config) for one, config in zip(found, simulated, strict=True) if one["seconds"] is not None]
    assert len(pairs) > 5
    return pairs


def steps_of(config):
    return {key: value for key, value in flat(to_dict(config)).items() if not key.startswith(ENDS)}


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("name", FILES)
def test_the_settings_of_each_candidate_give_its_experiment(name, simulated, capsys):
    Path("e.toml").write_text(f"{EXPERIMENT}{FILES[name]}")
    for candidate, config in reached(capsys, simulated, "e.toml", "--set=seed=4", "--set=simulate.latency_s=0.001"):
        given = decided(read_config("e.toml", candidate["set"]), is_study=True)
        assert steps_of(given) == steps_of(config), candidate["choice"]
        assert given.rounds >= candidate["rounds"]
        assert given.placement.nodes or name != "own graph" or given.method.kind in ("dgd", "allreduce")


@pytest.mark.medium
def test_the_settings_of_a_record_remove_keys_of_the_file(simulated, capsys):
    Path("e.toml").write_text(f"{EXPERIMENT}{FILES['deadlines']}")
    train(read_config("e.toml", ["method.gradient_deadline_s=inf", "data.shards=8"]), out="run")
    for candidate, config in reached(capsys, simulated, "run"):
        given = decided(read_config("e.toml", candidate["set"]), is_study=True)
        assert steps_of(given) == steps_of(config), candidate["choice"]


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize("name", ["deadlines", "averaged", "few rounds"])
def test_a_simulation_with_the_printed_settings_reaches_the_gap(name, capsys):
    Path("e.toml").write_text(f"{EXPERIMENT}{FILES[name]}\ninject = {{kind = 'slow', ranks = [1], factor = 3}}")
    assert main(["plan", "e.toml", "--ranks=4", "--gap=0.01"]) == 0
    settings = shlex.split(capsys.readouterr().out.splitlines()[-1])[1:]
    assert main(["simulate", "e.toml", "--ranks=4", "--time", "--out=run", "--set=record.optimum=true", *settings]) == 0
    run = read_run(Path("run"))
    errors = run.history["loss"] - run.run["result"]["loss_optimum"]
    assert errors.min() <= 0.01 * errors[0]


@pytest.mark.medium
def test_a_method_that_the_file_refuses_is_not_recommended(capsys):
    Path("e.toml").write_text(f"{EXPERIMENT}rounds = 30\nmodel.l2 = 0.0\nmodel.standard_errors = 'classical'")
    assert main(["plan", "e.toml", "--ranks=4", "--json"]) == 0
    for candidate in json.loads(capsys.readouterr().out)["candidates"]:
        assert (candidate["seconds"] is not None) == (candidate["choice"] == "lbfgs")
