"""Momentum on all graphs, the published methods, the settings in effect, and the columns of a study's history."""

import runpy
from pathlib import Path

import numpy as np
import own_models
import pytest
from study_models import SCORED, Points, assert_scores_of_ranks

import goco_mpi
from goco_mpi.errors import InputError
from goco_mpi.record.run_directory import read_run

pytestmark = pytest.mark.variants("all")
EXAMPLE = Path(__file__).parents[2] / "examples" / "published_ring.py"


def heavy_ball(optimum, rate, beta, n_rounds):
    x, step = np.zeros(2), 0.0
    for t in range(n_rounds):
        step = min(beta, t / (t + 3)) * step - rate * (x - optimum)
        x = x + step
    return x


@pytest.mark.parametrize(
    ("kind", "topology"),
    [
        ("goco", {"kind": "torus"}),
        ("goco", {"kind": "hypercube"}),
        ("goco", {"kind": "one_peer"}),
        ("goco", {"kind": "schedule", "schedule": [[[k, (k + 1) % 16, 0.5] for k in range(16)], []]}),
        ("choco", {"kind": "ring"}),
    ],
)
def test_the_mean_of_the_ranks_has_the_given_momentum(kind, topology):
    model, method = Points(), {"kind": kind, "learning_rate": 0.002, "momentum": 0.9}
    result = goco_mpi.simulate({"rounds": 60, "method": method, "topology": topology}, 16, model=model)
    np.testing.assert_allclose(result.x, heavy_ball(model.points.mean(axis=0), 0.002, 0.9, 60), rtol=1e-3)
    assert np.ptp(result.stacked_params, axis=0).max() < 0.5


def test_a_run_prints_and_records_the_settings_in_effect(tmp_path):
    own_models.write(tmp_path)
    keys = own_models.settings("topology.kind=torus", "method.momentum=0.9", "data.shards=16", "rounds=2")
    printed = own_models.goco(tmp_path, "simulate", "e.toml", "--ranks", 16, *keys)
    scale = round((1 + 0.9 / 2.8) / 1.6, 3)  # the torus has the eigenvalue -0.6
    expected = {"shards": 16, "replicas": 2, "rows_per_gradient": 32, "max_age": 2, "momentum": 0.9}
    assert read_run(tmp_path / "runs/e").run["result"]["in_effect"] == expected | {"mixing_scale": scale}
    assert f"max_age = 2, momentum = 0.9, mixing_scale = {scale}" in printed


@pytest.mark.parametrize(("kind", "heterogeneity"), [("d2", 0.0), ("d2", 10.0), ("gradient_tracking", 0.0)])
def test_published_methods_need_the_published_rounds(kind, heterogeneity):
    example = runpy.run_path(str(EXAMPLE))
    published = example["PUBLISHED"][kind][heterogeneity][1]
    assert example["rounds_needed"](kind, heterogeneity, seed=1) == pytest.approx(published, rel=0.1)


@pytest.mark.parametrize("kind", ["d2", "gradient_tracking"])
def test_published_methods_reach_the_optimum_on_a_torus(kind):
    model, keys = Points(), {"rounds": 150, "topology": {"kind": "torus"}, "data": {"partition": "by_label"}}
    result = goco_mpi.simulate(keys | {"method": {"kind": kind, "learning_rate": 0.3}}, 16, model=model)
    np.testing.assert_allclose(result.stacked_params, np.tile(model.points.mean(axis=0), (16, 1)), atol=1e-4)


def test_a_model_without_an_optimizer_needs_a_learning_rate():
    with pytest.raises(InputError, match=r"Set method\.learning_rate"):
        goco_mpi.simulate({}, 2, model=Points())


def test_a_column_of_the_model_divides_the_rows():
    model, keys = Points(), {"rounds": 1, "method": {"kind": "dgd", "learning_rate": 0.1}}
    goco_mpi.simulate(keys | {"data": {"partition": "column:speaker", "shards": 4}}, 4, model=model)
    assert {tuple(range(first, 32, 4)) for first in range(4)} <= model.batches
    with pytest.raises(InputError, match=r"one value for each of the 32 training rows. Got the columns \['speaker'\]"):
        goco_mpi.simulate(keys | {"data": {"partition": "column:site"}}, 4, model=model)


@pytest.mark.parametrize("has_time", [False, True])
def test_a_simulation_records_the_test_loss_and_the_scores_of_ranks(tmp_path, has_time):
    assert_scores_of_ranks(goco_mpi.simulate(SCORED, 4, model=Points(), time=has_time, out=tmp_path / "out"))


def test_only_the_ends_of_a_history_take_all_rows():
    model = Points(40_000)
    result = goco_mpi.simulate({"method": {"learning_rate": 0.1, "batch_size": 1}}, 2, model=model)
    assert model.n_scored < 2 * 40_000 + 10 * 4096
    assert result.fun == pytest.approx(np.square(result.x - model.points).sum(axis=1).mean() / 2)


def test_a_model_may_ask_for_all_rows_in_each_loss():
    model = Points(40_000)
    model.loss_rows = None
    result = goco_mpi.simulate({"method": {"learning_rate": 0.1, "batch_size": 1}}, 2, model=model)
    assert model.n_scored >= len(result.history) * 40_000


@pytest.mark.parametrize(
    ("keys", "model", "words"),
    [({"model": {"arguments": {"n_rows": 8}}}, Points(), "need a function"), ({}, "net.py:build", "Name a file in")],
)
def test_a_model_object_is_not_mixed_up_with_a_file(keys, model, words):
    with pytest.raises(goco_mpi.InputError, match=words):
        goco_mpi.simulate(keys | {"method": {"learning_rate": 0.1}}, 2, model=model)
