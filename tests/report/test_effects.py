"""The deviations by which a report ranks the coefficients."""

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp

from goco_mpi import Ridge
from goco_mpi.cli.main import main
from goco_mpi.data import standardize
from goco_mpi.linear.objectives import WeightedRows


@pytest.mark.parametrize("layout", [np.asarray, sp.csr_array])
@pytest.mark.parametrize(("n_entries", "error"), [(10**6, 1e-6), (4000, 0.1)])
def test_deviations_of_sorted_and_periodic_rows_are_right(layout, n_entries, error, monkeypatch):
    monkeypatch.setattr(standardize, "SAMPLED_ENTRIES", n_entries)
    k = np.arange(10_000.0)
    x = np.c_[1e12 + k, k % 10 == 3, k > 9000, 0 * k]
    rows = WeightedRows(layout(x), k, np.ones(len(k)))
    parts = [(rows, slice(0, 700)), (rows, np.arange(700, len(k)))]
    np.testing.assert_allclose(standardize.sampled_deviations(parts, 4, lambda own: [own]), x.std(axis=0), rtol=error)


def test_directory_without_deviations_lists_numbers_first(tmp_path, capsys):
    area, noise = np.random.default_rng(0).normal(size=(2, 200))
    frame = pd.DataFrame({"floor_space": 1e6 * area, "street": [f"s{k % 40}" for k in range(200)]})
    Ridge(out=tmp_path / "fit").fit(frame, area + noise)
    with np.load(file := tmp_path / "fit" / "preparation.npz") as arrays:
        others = {name: arrays[name] for name in arrays if name != "deviations"}
    np.savez(file, **others)
    assert main(["report", str(tmp_path / "fit")]) == 0
    assert "floor_space" in capsys.readouterr().out.partition("street=")[0]
