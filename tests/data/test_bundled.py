"""The small data sets are those of scikit-learn, however they are read."""

import numpy as np
import pytest
from sklearn import datasets

from goco_mpi.data.readers import bundled


@pytest.mark.parametrize("name", bundled.FILES)
def test_a_file_has_what_scikit_learn_loads(name: str) -> None:
    expected = getattr(datasets, f"load_{name}")(return_X_y=True)
    for found, array in zip(bundled._read_file(name), expected, strict=True):
        np.testing.assert_array_equal(found, array, strict=True)


def test_scikit_learn_loads_a_file_that_has_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(bundled.FILES, "digits", ("moved.csv", 0))
    assert bundled._load.__wrapped__("digits")[0].shape == (1797, 64)
