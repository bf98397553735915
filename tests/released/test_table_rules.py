"""Stored runs and fits keep the columns that their release has found in a table, without an added key."""

import contextlib
import json
import pickle
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from changing_tables import fit, has_classes
from goco_command import goco
from released_files import Release, flag_for, stored_model
from waiting_ranks import wait_for_all_ranks

from goco_mpi import load_model, train
from goco_mpi.data.tables.encoding import Encoding

WITH_SWEEPS = "0", "1", "2", "2-types", "3", "3-types", "4", "5", "5-bins", "6", "6-quotes", "7"
RELEASES = {rules: Release(f"table-rules-{rules}", []) for rules in (*WITH_SWEEPS, "1-spark", "7-windows")}
RUNS = [(rules, name) for rules, release in RELEASES.items() for name in release.runs]


def given_keys(name):
    """Return the keys for what earlier releases have guessed."""
    return ["data.encoding=cp1252"] if name == "windows.csv" else []


def printed(run, name):
    keys = ["--set", "data.quotes=unchecked"] if name == "stray quotes.csv" else []  # new rows must not vanish
    keys += [f"--set={key}" for key in given_keys(name)]
    return goco("predict", run, name, *keys, *flag_for(run)).splitlines()[1:21]


@pytest.mark.parametrize(("rules", "name"), RUNS)
def test_a_finished_run_predicts_as_it_did_and_reports(rules, name, tmp_path, monkeypatch):
    monkeypatch.chdir(RELEASES[rules].unpack(tmp_path))
    now, then = printed(f"{name}.gossip", name), RELEASES[rules].expected["runs"][name]["printed"]
    if has_classes(name):
        assert now == then
    else:
        np.testing.assert_allclose(np.array(now, float), np.array(then, float), atol=1e-9)
    assert "loss" in goco("report", f"{name}.gossip")


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("rules", "name", "fields"),
    [
        ("1-spark", "spark times.parquet", (False, "ns", True, False, False)),
        ("3-types", "escaped quotes.csv", (True, "us", False, False, False)),
        ("4", "quarters.parquet", (True, "us", False, True, None)),
    ],
)
def test_a_model_that_is_stored_again_keeps_its_decisions(rules, name, fields, tmp_path):
    found = stored_model(RELEASES[rules].unpack(tmp_path) / f"{name}.gossip").encoding_
    backslashes = dict(found.keys).get("backslashes")
    assert (found.marks_by_value, found.time_unit, found.allows_second_header, found.as_printed, backslashes) == fields
    assert pickle.loads(pickle.dumps(found)) == found == Encoding.from_array(found.to_array())
    assert "rules" not in json.loads(found.to_array().tobytes())


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.variants(4)
@pytest.mark.parametrize(("rules", "name"), RUNS)
def test_a_killed_run_and_a_fit_keep_their_columns(rules, name, tmp_path):
    from mpi4py import MPI

    world, release, out = MPI.COMM_WORLD, RELEASES[rules], f"{name}.killed"
    expected = release.expected["runs"][name]
    with contextlib.chdir(world.bcast(release.unpack(tmp_path) if world.rank == 0 else None)):
        for rounds in 4, 500, 500:  # from the old checkpoint, from a new one, and when it is finished
            keys = [f"rounds={rounds}", "checkpoint.every=1", *given_keys(name)]
            result = train(f"{name}.toml", overrides=keys, out=out, resume=True)
        assert result.success
        model = load_model(out)
        if rules != "0":  # which had only numbers, and no encoding
            assert model.encoding_.feature_names() == stored_model(f"{name}.gossip").encoding_.feature_names()
        np.testing.assert_allclose(model.coef_, expected["coef"], rtol=1e-4, atol=1e-5)
        for directory in filter(release.has, [f"{name}.fit", f"{name}.stopped"] * 2 if "fit" in expected else []):
            np.testing.assert_allclose(fit(name, directory).coef_, expected["fit"], rtol=1e-4, atol=1e-5)
        assert "table_rules" not in Path(out, "run.json").read_text()
        wait_for_all_ranks()


def test_a_file_with_the_old_key_for_quotes_resumes(tmp_path, monkeypatch):
    monkeypatch.chdir(RELEASES["6-quotes"].unpack(tmp_path))
    name = "stray quotes.csv"
    for keys in ["rounds=4", "data.table_rules=6"], ["rounds=6", "data.quotes=unchecked"], []:
        result = train(f"{name}.toml", overrides=[*keys, "checkpoint.every=1"], out=f"{name}.killed", resume=True)
    expected = RELEASES["6-quotes"].expected["runs"][name]["coef"]
    assert result.success
    np.testing.assert_allclose(load_model(f"{name}.killed").coef_, expected, rtol=1e-4, atol=1e-5)


@pytest.mark.parametrize("rules", WITH_SWEEPS)
def test_a_sweep_finds_the_runs_of_each_release(rules, tmp_path, monkeypatch):
    monkeypatch.chdir(RELEASES[rules].unpack(tmp_path))
    Path("sweep/results.csv").unlink()
    assert "3 of 3 members" in goco("sweep", "sweep.toml", "--out", "sweep", "--collect")
    assert set(pd.read_csv("sweep/results.csv", dtype=str)["run"]) == {one.name for one in Path("sweep/runs").iterdir()}
