"""Simulations, sweeps and reports with a model of the user."""

import csv
import json
import re
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import own_models
import pytest
from own_models import goco

from goco_mpi import read_config
from goco_mpi.config.layout import lay_out
from goco_mpi.config.scaling import scaled
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.errors import InputError
from goco_mpi.run.gossip.driver import TimedGradientWork
from goco_mpi.run.gossip.gossip_engine import healthy_pause_s
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

GOSSIP = ("goco", "dgd", "choco", "chebyshev", "exact_diffusion", "push_pull", "push_sum", "qg_momentum")
ALL_ROWS = "method.batch_size=400"


def experiment(directory, *keys):
    return read_config(directory / "e.toml", keys, quiet=True)


def mean_loss(params, rows=slice(400)):
    train = own_models.table()[rows]
    return np.mean(np.logaddexp(0.0, (1.0 - 2.0 * train[:, -1]) * (train[:, :-1] @ params)))


@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", [*GOSSIP, "allreduce", "sgc"])
def test_each_method_trains_an_own_model_on_sorted_batches(tmp_path, kind):
    own_models.write(tmp_path)
    stages = "method.warmup_rounds=5", "method.decay_at=[400, 500]", "method.decay_factor=0.2"
    outcome = simulate_experiment(experiment(tmp_path, f"method.kind={kind}", "rounds=600", *stages), 3)
    assert np.abs(outcome.params - own_models.optimum()).max() < 0.08
    assert outcome.history[-1]["loss"] == pytest.approx(mean_loss(outcome.params))
    assert outcome.test_score == own_models.accuracy(outcome.params)


@pytest.mark.parametrize("keys", [["method.kind=allreduce"], ["method.kind=goco", "topology.kind=complete"]])
def test_unequal_shards_give_the_optimum_of_scikit_learn(tmp_path, keys):
    own_models.write(tmp_path)
    config = experiment(tmp_path, *keys, ALL_ROWS, "data.partition=dirichlet:0.3", "rounds=600")
    np.testing.assert_allclose(simulate_in_time(config, 3).outcome.params, own_models.optimum(), atol=1e-5)


def test_batches_weigh_unequal_shards_by_their_rows(tmp_path):
    own_models.write(tmp_path, in_gradient="return np.full(4, weights.sum())")
    config = experiment(tmp_path, "method.kind=allreduce", "data.partition=dirichlet:0.3", "rounds=1")
    np.testing.assert_allclose(simulate_experiment(config, 3).params, -0.5)


def test_each_gradient_has_a_new_seed_without_batches(tmp_path):
    own_models.write(tmp_path, in_gradient="print(seed)")
    (tmp_path / "e.toml").write_text(own_models.EXPERIMENT.replace(", batch_size = 16", ""))
    lines = goco(tmp_path, "simulate", "e.toml", "--ranks", 3, "--quiet").split()
    assert len(set(lines)) >= 3 * 60


def test_sampled_loss_is_recorded_and_printed_as_such(tmp_path):
    replaced = (
        "        z = self.features[rows] @ x\n",
        "        self.rows = rows\n        z = self.features[rows] @ x\n",
    )
    own_models.write(tmp_path, "model.loss_rows = 50; model.state = lambda x: {'rows': model.rows}", replaced=replaced)
    assert " on 50 of the rows" in goco(tmp_path, "simulate", "e.toml", "--ranks", 3, "--out", "out")
    result, rows = (
        json.loads((tmp_path / "out/run.json").read_text())["result"],
        np.load(tmp_path / "out/state.npz")["rows"],
    )
    assert result["loss_rows"] == len(set(rows)) == 50
    assert result["loss"] == pytest.approx(mean_loss(np.load(tmp_path / "out/params.npy").mean(axis=0), rows))


@pytest.mark.medium
def test_sweep_takes_the_model_beside_its_base_experiment(tmp_path, monkeypatch):
    own_models.write(tmp_path)
    monkeypatch.chdir(tmp_path)
    Path("studies").mkdir()
    Path("studies/net.py").write_text("raise NotImplementedError")
    Path("studies/s.toml").write_text('base = "../e.toml"\ngrid.seed = [0]')
    (member,) = read_sweep(Path("studies/s.toml")).members
    assert member.config.model.file_and_function[0].samefile("net.py")


def test_sweep_repeats_only_the_runs_of_an_edited_model(tmp_path):
    own_models.write(tmp_path, "import width_of_net")
    (tmp_path / "width_of_net.py").write_text("")
    (tmp_path / "s.toml").write_text(
        'mode = "time"\nranks = 3\nbase = "e.toml"\ngrid.model.arguments.dropout = [0.0, 0.5]'
    )

    def runs():
        goco(tmp_path, "sweep", "s.toml", "--out", "out", "--jobs", 1)
        with (tmp_path / "out/results.csv").open() as file:
            return {row["run"]: row["loss"] for row in csv.DictReader(file)}

    first = runs()
    assert len(set(first.values())) == 2
    assert runs() == first
    np.save(tmp_path / "rows.npy", own_models.table() * [1, 2, 1, 1, 1])
    assert "its data differ" in goco(tmp_path, "sweep", "s.toml", "--out", "out", code=2)
    (tmp_path / "width_of_net.py").write_text("WIDTH = 2")
    assert not runs().keys() & first.keys()
    goco(tmp_path, "report", "out", "--figure", "f.svg", "--test-score")
    assert "test accuracy" in (tmp_path / "f.svg").read_text()


@pytest.mark.medium
@pytest.mark.parametrize("scaling", ["weak", "strong"])
def test_report_names_the_kind_of_scaling(tmp_path, scaling):
    own_models.write(tmp_path)
    (tmp_path / "s.toml").write_text(f'mode = "time"\nscaling = "{scaling}"\nbase = "e.toml"\ngrid.ranks = [2, 4, 5]')
    goco(tmp_path, "sweep", "s.toml", "--out", "out", "--jobs", 1)
    printed = goco(tmp_path, "report", "out", "--scaling")
    assert f"{scaling.capitalize()} scaling" in printed
    assert ("From 5 ranks on, the shards have fewer rows" in printed) == (scaling == "weak")  # 400 rows in 30 shards


@pytest.mark.parametrize("n_ranks", [2, 16, 64])
def test_strong_scaling_of_batches_needs_a_number_of_shards(tmp_path, n_ranks):
    own_models.write(tmp_path)
    assert "data.shards" not in scaled(experiment(tmp_path), "strong", n_ranks)
    (tmp_path / "e.toml").write_text(own_models.EXPERIMENT.replace(", shards = 6", ""))
    with pytest.raises(InputError, match=r"needs data\.shards"):
        scaled(experiment(tmp_path), "strong", n_ranks)


@pytest.mark.parametrize(("late", "n_pauses", "shards"), [("drop", 1, None), ("partial", 1, 1), ("partial", 3, 3)])
def test_real_rank_pauses_only_after_each_call_and_its_injected_time(tmp_path, late, n_pauses, shards):
    own_models.write(tmp_path)
    layout = lay_out(experiment(tmp_path, "inject.kind=slow", "inject.ranks=[0]", "inject.work_s=0.004"), 3)
    work = TimedGradientWork(0, OwnProblem(layout.config).local_objective(layout, 0), layout.stragglers, late)
    work.start(np.zeros(4), 0, 0)
    assert all(work.compute_block() for _ in range(n_pauses))
    if shards is None:
        assert not work.compute_block()
    else:
        assert len(work.cut().shards) == shards


@pytest.mark.medium
def test_commands_without_training_answer_for_an_own_model(tmp_path):
    own_models.write(tmp_path)
    checked = goco(tmp_path, "check", "e.toml", "--ranks", 3)
    assert "400 samples for training, 101 for the test" in checked
    assert "net.py:build, 4 parameters" in checked
    assert "goco sweep" in goco(tmp_path, "plan", "e.toml", code=2)
    assert "docs/own-model.md" in goco(tmp_path, "init", "rows.npy", "--model", "net.py:build", code=2)
    (work := tmp_path / "work").mkdir()
    (work / "e.toml").write_text(own_models.EXPERIMENT.replace("net.py", str(tmp_path / "net.py")))
    (work / "goco.sif").touch()
    script = goco(work, "jobscript", "slurm", "e.toml", "--nodes", 2, "--container", "goco.sif")
    assert re.search(rf"{re.escape(str(tmp_path))}(?!/)", script), script  # the container sees the model's directory


@pytest.mark.parametrize(("factor", "late", "n_calls"), [(10, "drop", 1), (25, "reuse", 1), (12, "partial", 4)])
@pytest.mark.parametrize("work_s", [1e-6, 0.1])
def test_slow_rank_sends_nothing_while_the_model_computes(tmp_path, factor, late, n_calls, work_s):
    own_models.write(tmp_path)
    slow = "inject.kind=slow", "inject.ranks=[0]", f"inject.factor={factor}", f"inject.work_s={work_s}", "rounds=300"
    rank = simulate_in_time(experiment(tmp_path, *slow, f"method.late_gradients={late}"), 3).outcome.ranks[0]
    assert rank["gradients"] == 300 // factor
    assert rank["rounds"] <= (n_calls + 1) * (rank["gradients"] + 1)  # one exchange after each call, and one at the end


@pytest.mark.parametrize("kind", ["slow", "delays"])
@pytest.mark.parametrize("share_cores", [False, True])
def test_injected_slowness_keeps_the_allowance_for_pauses(tmp_path, kind, share_cores):
    own_models.write(tmp_path)
    session = SimpleNamespace(share_cores=share_cores, ranks_on_node=1, size=3)
    keys = f"inject.kind={kind}", "inject.probability=0.2", "inject.delay_s=0.1", "inject.work_s=0.01"
    calm, injected = (healthy_pause_s(session, experiment(tmp_path, *own)) for own in ((), keys))
    assert injected == calm > 0.0
