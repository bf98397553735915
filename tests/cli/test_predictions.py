"""Ranks predict for the parts of large row groups, and for compressed files, in turns."""

import argparse
import itertools

import numpy as np
import pandas as pd
import pytest

from goco_mpi import train
from goco_mpi.cli import model_pass
from goco_mpi.cli.model_pass import ModelPass
from goco_mpi.data.files import text_files
from goco_mpi.data.tables import parquet_files

pytestmark = pytest.mark.mpi(min_size=2)
N = 1200


class FirstColumn(list):
    begin, take = list.clear, list.extend

    def compute(self, rows):
        return rows.features[:, 0].tolist()


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("groups_per_rank", [0, 2])
def test_a_rank_decodes_only_its_own_row_groups(session, tmp_path, monkeypatch, groups_per_rank):
    folder, n_groups = session.comm.bcast(tmp_path), max(groups_per_rank * session.size, 1)
    table = pd.DataFrame({"x": np.arange(N) + 0.5, "target": np.arange(N) / 7})
    session.from_root(lambda: table.to_parquet(folder / "t.parquet", row_group_size=N // n_groups))
    train({"data": {"source": str(folder / "t.parquet")}, "model": {"kind": "least_squares"}}, out=folder / "run")
    monkeypatch.setattr(parquet_files, "PART_CELLS", 50)
    monkeypatch.setattr(parquet_files, "MIN_PART_ROWS", 1)
    parts, started = parquet_files.ParquetFiles._parts, []
    monkeypatch.setattr(parquet_files.ParquetFiles, "_parts", lambda *given: (started.append(1), parts(*given))[1])
    options = argparse.Namespace(
        run=folder / "run", data=str(folder / "t.parquet"), set=[], command="predict", allow_failed=False
    )
    ModelPass(options, "predicting").run(session, found := FirstColumn())
    assert found == table.x.tolist() * session.root
    assert len(started) == max(groups_per_rank, 1)


@pytest.mark.medium
def test_a_small_stream_is_unpacked_by_one_rank(session, tmp_path, monkeypatch):
    def write():
        (folder / "parts").mkdir()
        for number, (start, stop) in enumerate(itertools.pairwise([0, 10, 1000, 1000, 1060, 1070, N])):
            table[start:stop].to_csv(folder / "parts" / f"{number}.csv{'' if number == 4 else '.gz'}", index=False)

    folder, table = session.comm.bcast(tmp_path), pd.DataFrame({"x": np.arange(N) + 0.5, "target": np.arange(N) / 7})
    session.from_root(write)
    train({"data": {"source": str(folder / "parts")}, "model": {"kind": "least_squares"}}, out=folder / "run")
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 100)
    monkeypatch.setattr(model_pass, "STREAM_BYTES", (folder / "parts" / "1.csv.gz").stat().st_size)
    blocks, started = text_files.TextFiles._blocks, []
    monkeypatch.setattr(text_files.TextFiles, "_blocks", lambda *given: (started.append(given[1]), blocks(*given))[1])
    options = argparse.Namespace(
        run=folder / "run", data=str(folder / "parts"), set=[], command="predict", allow_failed=False
    )
    ModelPass(options, "predicting").run(session, found := FirstColumn())
    assert sorted(session.comm.allreduce(started)) == [0, 1, 1, 2, 3, 5]
    assert found == table.x.tolist() * session.root
