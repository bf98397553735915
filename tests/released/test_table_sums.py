"""A stored run on a table is resumed with its checksum, or with its size if the checksum cannot be repeated."""

import json

import numpy as np
import pandas as pd
import pytest
from experiment_tables import plain

from goco_mpi import InputError, LogisticRegression, train
from goco_mpi.data.files import text_files
from goco_mpi.data.tables import csv_files, parquet_files
from goco_mpi.linear import checksums


def experiment(tmp_path, n_columns):
    rng, path = np.random.default_rng(0), tmp_path / "t.csv"
    table = "w" + pd.DataFrame(rng.integers(5000, size=(2000, n_columns))).astype(str).add_prefix("c")
    table.assign(x=rng.normal(size=2000), target=rng.integers(2, size=2000)).to_csv(path, index=False)
    return plain({"data": {"source": str(path)}, "model": {"kind": "logistic"}})


@pytest.mark.variants("all")
@pytest.mark.parametrize("is_earlier", [True, False])
def test_a_narrow_table_is_resumed_with_the_checksum_of_its_run(tmp_path, monkeypatch, is_earlier):
    keys, out, asked = experiment(tmp_path, 2) | {"checkpoint": {"every": 1}}, tmp_path / "run", set()

    def of_release(rows, expands_tables, of_rows=checksums.of_rows):
        asked.add(expands_tables)
        return of_rows(rows, is_earlier)

    with monkeypatch.context() as patch:
        patch.setattr(checksums, "of_rows", of_release)
        assert train(keys | {"rounds": 4}, out=out).status == 0
    assert asked == {False}
    for path in [out / "run.json", *tmp_path.rglob("complete.json")] if is_earlier else ():
        document = json.loads(path.read_text())
        del document["data"]["expands_tables"]
        path.write_text(json.dumps(document))
    (tmp_path / "t.csv").touch()
    assert train(keys, out=out, resume=True).success


def write(table, path):
    table.to_csv(path, index=False) if path.suffix == ".csv" else table.to_parquet(path)


def random_table(has_gaps):
    rng = np.random.default_rng(0)
    table = pd.DataFrame(rng.normal(size=(700, 13))).add_prefix("c")
    return table.mask(rng.random(table.shape) < (0.1 if has_gaps else 0.0)).assign(target=rng.integers(2, size=700))


def stopped_run(tmp_path, monkeypatch, kind, rules, has_gaps=True, is_large=True):
    """Return the experiment and the table of a run with the blocks and the record of a release with these rules."""
    write(table := random_table(has_gaps), path := tmp_path / f"t.{kind}")
    keys = plain({"data": {"source": str(path)}, "model": {"kind": "logistic"}, "checkpoint": {"every": 1}})
    if is_large:
        monkeypatch.setattr(text_files, "BLOCK_BYTES", 1000)
        monkeypatch.setattr(parquet_files, "PART_BYTES", 10_000)
    with monkeypatch.context() as patch:
        if rules <= 5:
            patch.setattr(csv_files.CsvFiles, "large_block_bytes", property(lambda files: files.block_bytes))
        if rules <= 4:
            patch.setattr(parquet_files, "PART_BYTES", 1 << 40)
        train(keys | {"rounds": 2}, out=tmp_path / "run")
    for record in [tmp_path / "run/run.json", *tmp_path.rglob("complete.json")]:
        document = json.loads(record.read_text())
        del (
            document["config"]["data"]["reader_options"],
            document["config"]["decided"],
            document["data"]["other_blocks"],
        )
        document["config"]["edition"] = 4
        document["config"]["data"]["table_rules"], document["data"]["files"] = rules, None
        record.write_text(json.dumps(document))
    return keys, table


@pytest.mark.variants("all")
@pytest.mark.parametrize(("kind", "rules"), [("csv", 5), ("parquet", 4)])
def test_means_of_other_blocks_are_accepted_once(tmp_path, monkeypatch, capsys, kind, rules):
    (keys, table), path, out = stopped_run(tmp_path, monkeypatch, kind, rules), tmp_path / f"t.{kind}", tmp_path / "run"
    write(table[1:], path)
    with pytest.raises(InputError, match=r"700 rows\. Got 699"):
        train(keys, out=out, resume=True)
    write(table, path)
    train(keys | {"rounds": 4}, out=out, resume=True)
    assert "Only the numbers of rows and parameters were compared" in capsys.readouterr().err
    write(table[::-1], path)
    with pytest.raises(InputError, match="other values"):
        train(keys, out=out, resume=True)
    write(table, path)
    assert train(keys, out=out, resume=True).success


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("kind", "rules", "has_gaps", "is_large"),
    [
        *[("csv", 6, True, True), ("csv", 5, False, True), ("csv", 5, True, False)],
        *[("parquet", 5, True, True), ("parquet", 4, True, False)],
    ],
)
def test_a_checksum_that_can_be_repeated_is_compared(tmp_path, monkeypatch, capsys, kind, rules, has_gaps, is_large):
    keys, table = stopped_run(tmp_path, monkeypatch, kind, rules, has_gaps, is_large)
    write(table[::-1], tmp_path / f"t.{kind}")
    with pytest.raises(InputError, match="other values"):
        train(keys, out=tmp_path / "run", resume=True)
    write(table, tmp_path / f"t.{kind}")
    assert train(keys, out=tmp_path / "run", resume=True).success
    assert "checksum" not in capsys.readouterr().err


@pytest.mark.variants("all")
@pytest.mark.parametrize("has_gaps", [True, False])
def test_a_fit_without_sums_accepts_only_means_of_other_blocks(tmp_path, monkeypatch, capsys, has_gaps):
    write(table := random_table(has_gaps), path := tmp_path / "t.csv")
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1000)
    with monkeypatch.context() as patch:
        patch.setattr(csv_files.CsvFiles, "large_block_bytes", property(lambda files: files.block_bytes))
        first = LogisticRegression(out=tmp_path / "fit").fit(path, "target")
    record = json.loads((tmp_path / "fit/fit.json").read_text())
    del record["reader_options"], record["sketch"], record["pattern"]
    (tmp_path / "fit/fit.json").write_text(json.dumps(record))
    if not has_gaps:
        write(table[::-1], path)
        with pytest.raises(ValueError, match="has another fit"):
            LogisticRegression(out=tmp_path / "fit").fit(path, "target")
        write(table, path)
    again = LogisticRegression(out=tmp_path / "fit").fit(path, "target")
    np.testing.assert_allclose(again.coef_, first.coef_, rtol=1e-4, atol=1e-6)
    assert ("Only the numbers of rows and features" in capsys.readouterr().err) == has_gaps
