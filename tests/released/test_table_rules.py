"""A stored run reads its table by the rules of the release that made it, without an added key."""

import contextlib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from changing_tables import TABLES, fit
from goco_command import goco
from released_files import Release
from waiting_ranks import wait_for_all_ranks
from write_table_rules import printed

from goco_mpi import load_model, train

ARCHIVES = 0, 1, 2, "2-types", 3, "3-types", 4, 5, "5-bins", 6, "6-quotes", 7
RELEASES = [Release(f"table-rules-{rules}", []) for rules in ARCHIVES]
RUNS = [(rules, name) for rules, release in enumerate(RELEASES) for name in release.runs]


@pytest.fixture(scope="module")
def folders(tmp_path_factory):
    return [release.unpack(tmp_path_factory.mktemp("rules")) for release in RELEASES]


@pytest.mark.parametrize(("rules", "name"), RUNS)
def test_gossip_on_a_table_predicts_and_replays(folders, rules, name, monkeypatch):
    monkeypatch.chdir(folders[rules])
    now, then = printed(f"{name}.gossip", name), RELEASES[rules].expected["runs"][name]["printed"]
    if "y" in TABLES[name]:
        assert now == then
    else:
        np.testing.assert_allclose(np.array(now, float), np.array(then, float), atol=1e-9)
    assert "within" in goco("replay", f"{name}.gossip")


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.variants(4)
@pytest.mark.parametrize(("rules", "name"), RUNS)
def test_a_killed_run_and_a_fit_keep_their_rules(folders, rules, name):
    from mpi4py import MPI

    world, expected, out = MPI.COMM_WORLD, RELEASES[rules].expected["runs"][name], f"{name}.killed"
    with contextlib.chdir(world.bcast(folders[rules])):
        for rounds in 4, 500, 500:  # from the old checkpoint, from a new one, and when it is finished
            result = train(f"{name}.toml", overrides=[f"rounds={rounds}", "checkpoint.every=1"], out=out, resume=True)
        assert result.success
        np.testing.assert_allclose(load_model(out).coef_, expected["coef"], rtol=1e-4, atol=1e-5)
        for _ in range(2 * ("fit" in expected)):
            np.testing.assert_allclose(fit(name, f"{name}.fit").coef_, expected["fit"], rtol=1e-4, atol=1e-5)
        if world.rank == 0:
            assert "within" in goco("replay", out)
        wait_for_all_ranks()


@pytest.mark.parametrize("rules", range(len(RELEASES)))
def test_a_sweep_finds_the_runs_of_each_release(folders, rules, monkeypatch):
    monkeypatch.chdir(folders[rules])
    Path("sweep/results.csv").unlink()
    assert "3 of 3 members" in goco("sweep", "sweep.toml", "--out", "sweep", "--collect")
    assert set(pd.read_csv("sweep/results.csv", dtype=str)["run"]) == {one.name for one in Path("sweep/runs").iterdir()}
