"""A run continues with its own rows, wherever they are, and with no others."""

import json
import os
import shutil

import h5py
import msgspec
import numpy as np
import pytest
import scipy.sparse as sp
import unequal_nodes
from experiment_tables import plain
from resumed_runs import resumed_in

from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.data import readers, standardize
from goco_mpi.data.files import text_files
from goco_mpi.data.tables.encoding import Encoding
from goco_mpi.errors import InputError
from goco_mpi.run import same_data, training

pytestmark = pytest.mark.mpi(min_size=1)
RNG = np.random.default_rng(0)
X, Y = RNG.integers(0, 9, (150, 4)).astype(float), RNG.integers(0, 2, 150)


def write(kind, folder, x=X, y=Y, words=("no", "yes", "k")):
    """Write the rows, and return their table ``[data]``."""
    folder.mkdir(exist_ok=True)
    path = folder / f"rows.{kind}"
    if kind == "npy":
        np.save(path, x)
        np.save(folder / "y.npy", y)
        return {"source": str(path), "target": str(folder / "y.npy")}
    if kind == "npz":
        csr = sp.csr_array(x)
        np.savez(path, data=csr.data, indices=csr.indices, indptr=csr.indptr, shape=csr.shape, targets=y)
        return {"source": str(path)}
    lines = [f"{a},{b},{c or ''},{words[2]}{d:g},{words[label]}" for (a, b, c, d), label in zip(x, y, strict=True)]
    (folder / "rows.csv").write_text("\n".join(["a,b,c,d,label", *lines]))
    if kind == "store":
        options = ["--shards", "6", "--target", "label", "--force", "--quiet"]
        assert main(["shard", str(folder / "rows.csv"), str(path), *options]) == 0
        return {"source": str(path)}
    return {"source": str(path), "target": "label"}


@pytest.fixture
def folder(session, tmp_path):
    return session.comm.bcast(tmp_path)


def resume(folder, data, rounds):
    tables = {
        "data": {**data, "standardize": True},
        "model": {"kind": "logistic", "search": False, "refit": False},
        "checkpoint": {"every": 2},
    }
    return train({"rounds": rounds, **tables}, out=folder / "run", resume=True)


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["csv", "npy", "npz", "store"])
def test_other_rows_are_refused_and_a_copy_is_not(kind, session, folder):
    data = session.from_root(lambda: write(kind, folder / "first"))
    first = resume(folder, data, 2)
    one_cell, one_label = X.copy(), Y.copy()
    one_cell[-1, 0] += 1e-9
    one_label[3] ^= 1
    others = [(one_cell, Y), (X, one_label), (X[::-1], Y[::-1]), (X[:, [1, 0, 2, 3]], Y), (-X, Y), (X[1:], Y[1:])]
    others += [(X, Y, ("no", "yes!", "k")), (X, Y, ("no", "yes", "q"))] * (kind == "csv")
    record = (folder / "run" / "run.json").read_bytes()
    for place, other in enumerate(others):
        session.from_root(lambda other=other: write(kind, folder / "first", *other))
        with pytest.raises(InputError, match="same data as when the run began: 150 rows"):
            resume(folder, data, rounds=2 + place % 2)  # finished, and unfinished
    assert (folder / "run" / "run.json").read_bytes() == record
    session.from_root(lambda: shutil.rmtree(folder / "first"))
    copy = session.from_root(lambda: write(kind, folder / "copy"))
    np.testing.assert_array_equal(resume(folder, copy, 2).x, first.x)
    found = resume(folder, copy, 4)
    assert resumed_in(folder / "run") == 2 and found.fun < first.fun


@pytest.mark.medium
def test_every_row_counts_whichever_rank_reads_it(session, folder, monkeypatch):
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 400)
    data = session.from_root(lambda: write("csv", folder))
    expected = resume(folder, data, 2).x  # rank 0 alone reads
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    for slow in (None, 0, session.size - 1):
        unequal_nodes.pretend_slow_reader(monkeypatch, slow)
        session.from_root(lambda: write("csv", folder))
        np.testing.assert_array_equal(resume(folder, data, 2).x, expected)
        for row in (0, 1, 2, 147, 148, 149)[slow is None :: 2]:
            session.from_root(lambda row=row: write("csv", folder, y=Y ^ (np.arange(150) == row)))
            with pytest.raises(InputError, match="other values"):
                resume(folder, data, 2)


def test_a_finished_run_reads_only_files_that_changed(session, folder, monkeypatch):
    monkeypatch.setattr(same_data, "COARSEST_TIME_S", -1.0)
    data = session.from_root(lambda: write("npy", folder / "data"))
    expected = resume(folder, data, 2).x
    with monkeypatch.context() as patch:
        patch.delattr(training, "load")
        np.testing.assert_array_equal(resume(folder, data, 2).x, expected)

    def change_and_keep_times():
        before = (folder / "data" / "y.npy").stat()
        np.save(data["target"], 1 - Y)
        os.utime(data["target"], ns=(before.st_atime_ns, before.st_mtime_ns))

    session.from_root(change_and_keep_times)
    with pytest.raises(InputError, match="other values"):
        resume(folder, data, 2)
    session.from_root(lambda: shutil.rmtree(folder / "data"))
    np.testing.assert_array_equal(resume(folder, data, 2).x, expected)


def test_a_change_behind_a_link_in_hdf5_is_found(session, folder, monkeypatch):
    monkeypatch.setattr(same_data, "COARSEST_TIME_S", -1.0)

    def write_file(name, **datasets):
        with h5py.File(folder / name, "w") as file:
            file.update(datasets)

    session.from_root(lambda: write_file("y.h5", y=Y))
    session.from_root(lambda: write_file("rows.h5", features=X, targets=h5py.ExternalLink("y.h5", "y")))
    resume(folder, data := {"source": str(folder / "rows.h5")}, 2)
    session.from_root(lambda: write_file("y.h5", y=1 - Y))
    with pytest.raises(InputError, match="other values"):
        resume(folder, data, 2)


def test_a_killed_run_on_new_rows_resumes_beside_a_result(session, folder):
    data = session.from_root(lambda: write("npy", folder))
    resume(folder, data, 4)

    def start_again_with_other_rows():
        shutil.move(folder / "run", folder / "result")
        shutil.rmtree(folder / "run.checkpoints")
        write("npy", folder, y=1 - Y)

    session.from_root(start_again_with_other_rows)
    resume(folder, data, 2)
    session.from_root(lambda: shutil.copytree(folder / "result", folder / "run", dirs_exist_ok=True))
    assert resume(folder, data, 4).history[0]["round"] == 2


def earlier_encoding(encoding):
    """Return the encoding as the stores had it when their checksum was taken."""
    always, if_set = ("name", "kind", "date_format", "mean"), ("has_gaps", "words")
    columns = [
        {key: getattr(column, key) for key in always + if_set if key in always or getattr(column, key)}
        for column in encoding.columns
    ]
    content = {"columns": columns, "decimal": ".", "missing": [], "spellings": [], "unnamed": []}
    return np.frombuffer(msgspec.json.encode(content), np.uint8)


@pytest.mark.parametrize(
    ("kind", "stored"), [("csv", "d6ad03080ac9124c"), ("npz", "d3ffd76b1f8f128d"), ("store", "886b70cf65950699")]
)
def test_stored_checksums_stay_valid(kind, stored, tmp_path, monkeypatch):
    """Other values would make the directories of users refuse their own data."""
    from mpi4py import MPI

    monkeypatch.setattr(Encoding, "to_array", earlier_encoding)  # the checksum of a store covers this file
    data = write(kind, tmp_path) | {"standardize": True}
    experiment, run = plain({"rounds": 1, "data": data, "model": {"kind": "logistic"}}), tmp_path / "run"
    with monkeypatch.context() as earlier_version:  # it divided the columns of a sparse table by their size
        earlier_version.setattr(standardize, "by_deviation", lambda first, *_, **__: first)
        train(experiment, out=run, comm=MPI.COMM_SELF)
    record = (run / "run.json").read_text()
    assert json.loads(record)["data"]["checksum"] == stored
    monkeypatch.setattr(same_data, "stamp_of_files", lambda config: None)
    train(experiment, out=run, comm=MPI.COMM_SELF, resume=True)
    assert (run / "run.json").read_text() == record


def test_earlier_run_resumes_with_the_key_for_its_reading(session, folder):
    def write_codes():
        (folder / "t.csv").write_text("zip,x,y\n" + "".join(f"{n % 7:05},{n % 5},{n % 2}\n" for n in range(99)))

    def make_earlier():
        for path in [folder / "run" / "run.json", *folder.glob("run.checkpoints/*/complete.json")]:
            document = json.loads(path.read_text())
            for key in "first_year", "numbers", "reader_options":
                del document["config"]["data"][key]
            document["data"]["files"] = None
            path.write_text(json.dumps(document))

    data = {"source": str(folder / "t.csv"), "target": "y"}
    session.from_root(write_codes)
    resume(folder, data | {"numbers": ["zip"]}, 2)
    session.from_root(make_earlier)
    resume(folder, data | {"numbers": ["zip"]}, 4)
    assert resumed_in(folder / "run") == 2
