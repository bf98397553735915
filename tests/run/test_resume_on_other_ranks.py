"""The default method resumes on another number of ranks. Gossip names the command for a new run."""

import json
import os
import shlex
import shutil

import numpy as np
import pytest
from experiment_tables import plain
from mpi4py import MPI
from resumed_runs import resumed_in

from goco_mpi import train
from goco_mpi.errors import InputError
from goco_mpi.record import command
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

WORLD = MPI.COMM_WORLD
pytestmark = [pytest.mark.medium, pytest.mark.mpi(min_size=3), pytest.mark.ranks(3)]


def on_ranks(n_ranks, tables, **options):
    """Train on the first ranks; return the result or the message of the error on all."""
    comm, found = WORLD.Split(WORLD.rank < n_ranks), None
    if WORLD.rank < n_ranks:
        try:
            found = train(tables, comm=comm, **options)
        except InputError as error:
            found = str(error)
    comm.Free()
    return WORLD.bcast(found)


def write_table(path, n_words, changed_row=None):
    rng, n_rows = np.random.default_rng(0), max(203, 3 * n_words)
    x = rng.normal(size=(n_rows, 2))
    y = x @ [1.0, -2.0] + rng.logistic(size=n_rows) > 0.0
    lines = [f"{a:.3f},{b:.3f},w{k % n_words},{int(y[k] != (k == changed_row))}" for k, (a, b) in enumerate(x)]
    if WORLD.rank == 0:
        path.write_text("\n".join(["a,b,word,y", *lines, ""]))


CASES = {
    "dense": (3, {"standardize": True}, {"model": {"kind": "logistic", "l2": 1e-3}}),
    "sparse path": (90, {}, {"path": {"penalty": "l2", "count": 3, "folds": 2}}),
    "compact search": (100, {}, {"model": {"kind": "logistic", "search": True}}),
    "no test rows": (3, {"test_fraction": 0.0}, {}),
}


@pytest.mark.parametrize("sizes", [(3, 2, 1), (2, 1, 3), (1, 3, 2)], ids=str)
@pytest.mark.parametrize("case", CASES)
def test_each_job_may_have_another_number_of_ranks(tmp_path, case, sizes, monkeypatch):
    monkeypatch.setattr("goco_mpi.data.row_size.ALWAYS_TILED_COLUMNS", 100)
    (n_words, data, more), folder = CASES[case], WORLD.bcast(tmp_path)
    source, out = folder / "rows.csv", folder / "run"
    write_table(source, n_words)
    data = {"source": str(source), "target": "y", "categories": ["word"], **data}
    tables = {"data": data, "model": {"kind": "logistic", "search": False}, **more}
    whole = on_ranks(sizes[0], tables)
    for n_ranks, rounds in zip(sizes, (whole.nit // 3, 2 * whole.nit // 3, 1000), strict=True):
        os.utime(source)  # so that the rows are compared
        result = on_ranks(n_ranks, {**tables, "rounds": rounds}, out=out, resume=True)
        assert not isinstance(result, str), result
    assert result.success and resumed_in(out) > 0
    np.testing.assert_allclose(result.x, whole.x, atol=1e-5)
    assert result.history[-1]["test_score"] == pytest.approx(whole.history[-1]["test_score"])
    assert WORLD.rank or replay(read_run(out)).agrees
    record = (out / "run.json").read_bytes()
    np.testing.assert_array_equal(on_ranks(sizes[1], tables, out=out, resume=True).x, result.x)
    assert (out / "run.json").read_bytes() == record


def test_other_ranks_notice_a_change_of_any_row(tmp_path):
    folder = WORLD.bcast(tmp_path)
    data = {"source": str(folder / "rows.csv"), "target": "y", "test_fraction": 0.5}
    tables = {"data": data, "model": {"kind": "logistic", "search": False}}
    write_table(folder / "rows.csv", 3)
    on_ranks(3, {**tables, "rounds": 3}, out=folder / "run")
    for path in () if WORLD.rank else [folder / "run" / "run.json", *folder.glob("*/*/complete.json")]:
        document = json.loads(path.read_text())
        del document["data"]["n_ranks"]  # as in 0.3.0
        path.write_text(json.dumps(document))
    for row in range(0, 203, 40):  # training and test rows
        write_table(folder / "rows.csv", 3, row)
        assert "must have the same data" in on_ranks(2, tables, out=folder / "run", resume=True)
    write_table(folder / "rows.csv", 3)
    assert on_ranks(2, tables, out=folder / "run", resume=True).success


def test_gossip_names_a_warm_start_at_its_newest_mean(tmp_path, monkeypatch):
    out = WORLD.bcast(tmp_path) / "my run"
    tables = plain({"method": {"kind": "goco", "late_gradients": "wait"}, "checkpoint": {"every": 100}})
    on_ranks(3, {**tables, "rounds": 2}, out=out)
    if WORLD.rank == 0:
        shutil.copytree(out, out.parent / "older")
    newest = on_ranks(3, {**tables, "rounds": 30}, out=out, resume=True)
    if WORLD.rank == 0:  # as if the second job had been killed
        shutil.rmtree(out)
        (out.parent / "older").rename(out)
    monkeypatch.setattr(command, "words", ["goco", "run", "a.toml", "--out", str(out), "--set", "seed=0", "--resume"])
    *words, source = shlex.split(on_ranks(2, tables, out=out, resume=True).rpartition(": ")[2])
    assert words == ["goco", "run", "a.toml", "--set", "seed=0", "--resume", "--out", f"{out}-on-2", "--warm-start"]
    warm = on_ranks(2, {**tables, "rounds": 1, "checkpoint": {}}, warm_start=source)
    assert warm.history[0]["loss"] == pytest.approx(newest.fun, rel=1e-2)
