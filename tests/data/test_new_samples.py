"""Offsets of a table, and the targets, weights and offsets of new rows."""

from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from reader_groups import run_on_ranks

from goco_mpi.config.schema import DataConfig
from goco_mpi.data import readers
from goco_mpi.data.files import text_files
from goco_mpi.data.new_samples import NewSamples
from goco_mpi.data.parsed_source import CellError
from goco_mpi.data.tables.frames import offsets_of
from goco_mpi.errors import InputError
from goco_mpi.linear.preparation import Preparation

POLICIES = "x,years,base,w,y\n1,2,0.5,3,1\n2,0,0,1,0\n3,1,-1,2,4\n"
KEYS = {"source": "t.csv", "target": "y", "exposure": "years", "offset": "base", "weights": "w"}
OFFSETS = [np.log(2) + 0.5, -np.inf, -1.0]


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def trained(text, **keys):
    Path("t.csv").write_text(text)
    return readers.open_source(DataConfig(**keys), 0)


def new_rows(source, path, labels=None, labelled=True, **keys):
    prepared = Preparation(labels, encoding=source and source.stored_encoding)
    samples = NewSamples(DataConfig(source=path, **keys), prepared, source.n_features if source else 1, (), labelled)
    (rows,) = [start()() for _, lane in samples.lanes() for _, start in lane]
    return rows


def test_all_ranks_get_the_offsets_of_exposed_rows(monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 8)
    assert trained(POLICIES, **KEYS).feature_names == ("x",)
    for source in run_on_ranks(3, lambda group: readers.open_source(DataConfig(**KEYS), 0, group)):
        assert source.values("offsets", 0, source.n_samples).tolist() == OFFSETS[::2]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("4,,0,1,0", "exposure in column 'years' .* missing value"),
        ("4,-1,0,1,0", "not negative. Got -1.0"),
        ("4,0,0,1,2", "unless the target is 0. Got 0"),
        ("4,1,inf,1,0", "offset in column 'base' .* Got inf"),
    ],
)
def test_a_wrong_offset_is_refused_with_its_place(line, cause):
    with pytest.raises(InputError, match=f"'t.csv'.*{cause} in row 3 "):
        trained(POLICIES + line, **KEYS)


def test_new_rows_have_offsets_and_on_request_targets():
    source = trained(POLICIES, **KEYS)
    assert new_rows(source, "t.csv", labelled=False).offsets.tolist() == OFFSETS
    assert offsets_of(pd.read_csv("t.csv"), source.encoding).tolist() == OFFSETS
    rows = new_rows(source, "t.csv")
    assert (rows.targets.tolist(), rows.weights.tolist(), rows.n_skipped) == ([1, 4], [3, 2], 1)
    Path("new.csv").write_text("x,base\n1,2\n")
    with pytest.raises(InputError, match="'years', which is the exposure"):
        new_rows(source, "new.csv")


def test_labels_become_positions_in_every_format():
    source = trained("x,target\n1,b\n2,NA\n3,01\n4,b\n", source="t.csv", categories=("target",))
    assert new_rows(source, "t.csv", source.words).targets.tolist() == [2, 1, 0, 2]
    pd.DataFrame({"x": [1], "target": [1]}).to_parquet("t.parquet")
    assert new_rows(source, "t.parquet", source.words).targets.tolist() == [0]
    Path("t.svm").write_text("7 1:1\n-1 1:2\n")
    np.savez("t.npz", features=[[1.0], [2.0]], targets=[7, -1])
    for path in ("t.svm", "t.npz"):
        assert new_rows(None, path, np.array([-1.0, 7.0])).targets.tolist() == [1, 0]
        with pytest.raises((InputError, CellError), match="Got '-1'"):
            new_rows(None, path, np.array([0.0, 7.0]))
