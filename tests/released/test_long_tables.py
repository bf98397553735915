"""Stored runs on more than 65,536 rows keep their test rows and shards, which their files do not list."""

import shutil
import zlib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from goco_command import goco
from released_files import WITH_EDITIONS, unpack
from resumed_runs import resumed_in

from goco_mpi import load_model, parse_config, train
from goco_mpi.data.split import split
from goco_mpi.record.run_directory import read_run

DRAWS = {
    **{f"{n_rows} rows": (n_rows, 0, "iid") for n_rows in (65_536, 65_537, 131_072)},
    **{kind: (300_001, 5, kind) for kind in ("iid", "in_order", "by_label", "dirichlet")},
}


def write_long_table() -> None:
    """Write the table of ``files-long-edition-1.tar.xz``. The numbers of this generator never change."""
    random, n_rows = np.random.RandomState(0), 70_000
    age, shop = random.randint(18, 80, size=n_rows), random.randint(4, size=n_rows)
    left = age + 10 * shop > random.randint(130, size=n_rows)
    pd.DataFrame({"age": age, "shop": [f"s{k}" for k in shop], "left": left * 1}).to_csv("long.csv", index=False)


@pytest.mark.variants("all")
@pytest.mark.parametrize("was_killed", [False, True], ids=["stopped", "killed"])
def test_an_unfinished_first_edition_keeps_its_test_rows(
    was_killed: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unpack(Path(__file__).with_name("files-long-edition-1.tar.xz"), tmp_path)
    monkeypatch.chdir(tmp_path)
    write_long_table()
    assert "unfinished" in goco("report", "unfinished")
    if was_killed:
        shutil.rmtree("unfinished")
    result = train("long.toml", out="unfinished", resume=True)
    assert result.success and resumed_in("unfinished") > 0
    # Other test rows change both by a thousandth or more.
    assert result.test_score == pytest.approx(read_run(Path("whole")).run["result"]["test_score"], abs=1e-4)
    rows = pd.read_csv("long.csv", nrows=200)
    np.testing.assert_allclose(*(load_model(run).predict_proba(rows) for run in ("unfinished", "whole")), atol=1e-5)


@pytest.mark.parametrize("name", DRAWS)
def test_later_editions_keep_their_test_rows_and_shards(name: str) -> None:
    n_rows, seed, partition = DRAWS[name]
    config = parse_config({"data": {"partition": partition, "shards": 7, "test_fraction": 0.15}})
    numbers = np.arange(n_rows, dtype="<i8")
    rows = split(config.data, n_rows, seed, numbers % 3.0)
    parts = [rows.test_rows(slice(0, rows.n_test)), *map(rows.shard_rows, range(7))]
    assert [zlib.crc32(numbers[part]) for part in parts] == WITH_EDITIONS.expected["many rows"][name]["checksums"]
