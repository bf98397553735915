"""A run on a wide table is replayed with its bits, and large text is read in larger blocks."""

import numpy as np
import pandas as pd
import pytest
from experiment_tables import plain

from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files import text_files
from goco_mpi.data.readers import open_source
from goco_mpi.linear.objectives import positions
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay


def experiment(tmp_path, n_columns):
    rng, path = np.random.default_rng(0), tmp_path / "t.csv"
    table = "w" + pd.DataFrame(rng.integers(5000, size=(2000, n_columns))).astype(str).add_prefix("c")
    table.assign(x=rng.normal(size=2000), target=rng.integers(2, size=2000)).to_csv(path, index=False)
    return plain({"data": {"source": str(path)}, "model": {"kind": "logistic"}})


@pytest.mark.parametrize("n_columns", [2, 12])
def test_a_replay_has_the_bits_of_its_run(tmp_path, n_columns):
    train(experiment(tmp_path, n_columns), out=tmp_path / "run")
    assert not replay(read_run(tmp_path / "run")).differences.any()


def test_a_long_column_is_replayed_with_the_bits_of_its_run(tmp_path, monkeypatch):
    monkeypatch.setattr(positions, "smallest_type", lambda _: np.dtype(np.int32))
    train(experiment(tmp_path, 12), out=tmp_path / "run")
    assert not replay(read_run(tmp_path / "run")).differences.any()


def test_large_text_is_read_in_larger_blocks(tmp_path, monkeypatch):
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1000)
    table = pd.DataFrame(np.random.default_rng(0).integers(10**7, size=(1300, 13))).add_prefix("c")
    table.to_csv(path := tmp_path / "t.csv", index=False)
    with open_source(DataConfig(source=str(path), target="c0"), 0) as source:
        assert len(source.blocks) == pytest.approx(path.stat().st_size / 2000, abs=2)
        np.testing.assert_array_equal(source.features(0, len(table)), table.iloc[:, 1:])


def test_larger_blocks_leave_the_predictions_as_they_are(tmp_path, monkeypatch, capsys):
    def predicted():
        assert main(["predict", str(tmp_path / "run"), str(tmp_path / "t.csv"), "--probabilities"]) == 0
        return capsys.readouterr().out

    def fetch(self, block, fetch=text_files.TextFiles.fetch):
        sizes.add(self.block_bytes)
        return fetch(self, block)

    train(experiment(tmp_path, 12), out=tmp_path / "run")
    whole, sizes = predicted(), set()
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1400)
    monkeypatch.setattr(text_files.TextFiles, "fetch", fetch)
    assert predicted() == whole and sizes == {2800}
