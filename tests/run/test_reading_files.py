"""Runs on files of several formats, compared with the simulator."""

import numpy as np
import pytest
from resumption import common_directory
from sample_files import csv, hdf5_chunked, hdf5_csr, npy, npz_csr, parquet, svmlight
from test_against_simulator import assert_equals_simulation, experiment

from goco_mpi.data import readers
from goco_mpi.mpi.session import Session

WRITERS = {write.__name__: write for write in (npy, npz_csr, hdf5_chunked, hdf5_csr, svmlight, parquet, csv)}


@pytest.mark.mpi(min_size=1)
@pytest.mark.ranks(1, 2, 3)
@pytest.mark.parametrize("dtype", ["float64", "float32"])
@pytest.mark.parametrize("write", WRITERS)
def test_runs_on_files_match_the_simulator(
    write: str, dtype: str, session: Session, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    with common_directory(session) as directory:

        def make() -> dict[str, str]:
            rng = np.random.default_rng(0)
            features = rng.standard_normal((240, 7)) * (rng.random((240, 7)) < 0.6)
            features[0, 0] = features[0, -1] = 1.0
            return WRITERS[write](directory, features, (features.sum(axis=1) > 0).astype(float))

        options = session.from_root(make)
        data = {"dtype": dtype, "partition": "iid", "test_fraction": 0.25, **options}
        assert_equals_simulation(experiment(session.size, data=data))
