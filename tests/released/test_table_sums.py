"""A run on a wide table is replayed with the order of additions that made it."""

import numpy as np
import pandas as pd
import pytest

from goco_mpi import train
from goco_mpi.data import run_samples
from goco_mpi.linear.objectives import table_tiles
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay


@pytest.mark.parametrize("is_earlier", [True, False])
@pytest.mark.parametrize("n_columns", [2, 12])
def test_a_replay_has_the_bits_of_its_run(tmp_path, monkeypatch, n_columns, is_earlier):
    rng, path = np.random.default_rng(0), tmp_path / "t.csv"
    table = "w" + pd.DataFrame(rng.integers(5000, size=(2000, n_columns))).astype(str).add_prefix("c")
    table.assign(x=rng.normal(size=2000), target=rng.integers(2, size=2000)).to_csv(path, index=False)
    with monkeypatch.context() as patch:
        if is_earlier:  # a stored run would only have these bits on its own kind of processor
            patch.setattr(table_tiles, "supports", lambda *_: False)
            patch.setattr(run_samples, "may_be_compact", lambda _: n_columns == 12)
        train({"edition": 2, "data": {"source": str(path)}, "model": {"kind": "logistic"}}, out=tmp_path / "run")
    run = read_run(tmp_path / "run")
    if is_earlier:
        del run.run["environment"]["table_tiles"]
    assert not replay(run).differences.any()
