"""A run on a wide table is replayed with the order of additions that made it, and resumed with its checksum."""

import json

import numpy as np
import pandas as pd
import pytest

from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.config.schema import DataConfig
from goco_mpi.data import run_samples
from goco_mpi.data.files import text_files
from goco_mpi.data.readers import open_source
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import positions, table_tiles
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay


def experiment(tmp_path, n_columns):
    rng, path = np.random.default_rng(0), tmp_path / "t.csv"
    table = "w" + pd.DataFrame(rng.integers(5000, size=(2000, n_columns))).astype(str).add_prefix("c")
    table.assign(x=rng.normal(size=2000), target=rng.integers(2, size=2000)).to_csv(path, index=False)
    return {"edition": 2, "data": {"source": str(path)}, "model": {"kind": "logistic"}}


@pytest.mark.parametrize("is_earlier", [True, False])
@pytest.mark.parametrize("n_columns", [2, 12])
def test_a_replay_has_the_bits_of_its_run(tmp_path, monkeypatch, n_columns, is_earlier):
    with monkeypatch.context() as patch:
        if is_earlier:  # a stored run would only have these bits on its own kind of processor
            patch.setattr(table_tiles, "supports", lambda *_: False)
            patch.setattr(run_samples, "is_kept_compact", lambda *_: n_columns == 12)
        train(experiment(tmp_path, n_columns), out=tmp_path / "run")
    run = read_run(tmp_path / "run")
    if is_earlier:
        del run.run["environment"]["table_tiles"]
    assert not replay(run).differences.any()


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_earlier", [True, False])
def test_a_long_column_is_replayed_with_the_bits_of_its_run(tmp_path, monkeypatch, is_earlier):
    monkeypatch.setattr(positions, "smallest_type", lambda _: np.dtype(np.int32))
    with monkeypatch.context() as patch:
        if is_earlier:
            patch.setattr(table_tiles, "supports", lambda *_: False)
        train(experiment(tmp_path, 12), out=tmp_path / "run")
    run = read_run(tmp_path / "run")
    if is_earlier:
        del run.run["environment"]["long_table_tiles"]
    assert not replay(run).differences.any()


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_earlier", [True, False])
def test_a_narrow_table_is_resumed_with_the_checksum_of_its_run(tmp_path, monkeypatch, is_earlier):
    keys, out, asked = experiment(tmp_path, 2) | {"checkpoint": {"every": 1}}, tmp_path / "run", set()

    def of_release(rows, expands_tables, of_rows=checksums.of_rows):
        asked.add(expands_tables)
        return of_rows(rows, is_earlier)

    with monkeypatch.context() as patch:
        patch.setattr(checksums, "of_rows", of_release)
        assert not train(keys | {"rounds": 4}, out=out).success
    assert asked == {False}
    for path in [out / "run.json", *tmp_path.rglob("complete.json")] if is_earlier else ():
        document = json.loads(path.read_text())
        del document["data"]["expands_tables"]
        path.write_text(json.dumps(document))
    (tmp_path / "t.csv").touch()
    assert train(keys, out=out, resume=True).success


def test_only_the_newest_rules_read_large_text_in_larger_blocks(tmp_path, monkeypatch):
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1000)
    table = pd.DataFrame(np.random.default_rng(0).integers(10**7, size=(1300, 13))).add_prefix("c")
    table.to_csv(path := tmp_path / "t.csv", index=False)
    for rules, block_bytes in (5, 1000), (6, 2000):
        with open_source(DataConfig(source=str(path), target="c0", table_rules=rules), 0) as source:
            assert len(source.blocks) == pytest.approx(path.stat().st_size / block_bytes, abs=2)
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
