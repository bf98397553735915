"""The small data sets that come with scikit-learn."""

import functools
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.readers.array_source import ArraySource

FILES = {
    "digits": ("digits.csv.gz", 0),
    "breast_cancer": ("breast_cancer.csv", 1),
    "diabetes": ("diabetes_data_raw.csv.gz", 0),
}
"""The files in scikit-learn's package, and the number of their header lines."""


def read_bundled(config: DataConfig, seed: int) -> ArraySource:
    """Read digits, breast_cancer or diabetes."""
    samples, targets = _load(config.source)
    return ArraySource(config.source, samples, targets, config.number_type)


@functools.cache
def _load(name: str) -> tuple[NDArray[Any], NDArray[Any]]:
    """Return read-only samples and targets. They are kept, as a sweep uses them for each of its members."""
    samples, targets = _read_file(name) or _load_with_scikit_learn(name)
    for array in (samples, targets):
        array.setflags(write=False)
    return samples, targets


def _read_file(name: str) -> tuple[NDArray[Any], NDArray[Any]] | None:
    """Read a data set without importing scikit-learn, which takes seconds. Return None if there is no such file."""
    package = find_spec("sklearn")
    if package is None or package.origin is None:
        return None
    file, n_header_lines = FILES[name]
    path = Path(package.origin).parent / "datasets" / "data" / file
    if not path.is_file():
        return None
    if name == "diabetes":  # its targets have their own file, and its columns are centred and have the norm 1
        raw = np.loadtxt(path)
        standardized = (raw - raw.mean(axis=0)) / raw.std(axis=0)
        return standardized / len(raw) ** 0.5, np.loadtxt(path.with_name("diabetes_target.csv.gz"))
    table = np.loadtxt(path, delimiter=",", skiprows=n_header_lines)
    return table[:, :-1].copy(), table[:, -1].astype(int)


def _load_with_scikit_learn(name: str) -> tuple[NDArray[Any], NDArray[Any]]:
    from sklearn import datasets

    bunch = getattr(datasets, f"load_{name}")()
    return bunch.data, bunch.target
