"""The values of ``data.source``: names of built-in and synthetic data, and paths."""

import glob
import os
from pathlib import Path

from goco_mpi.errors import InputError

BUNDLED = ("digits", "breast_cancer", "diabetes")
GENERATED = ("synthetic_regression", "synthetic_classification", "synthetic_sparse")
SYNTHETIC = ("synthetic", *GENERATED)
BUILT_IN = (*BUNDLED, *SYNTHETIC)
NO_PATHS = ("", *BUILT_IN)
"""Values of ``data.source`` that are not paths. A model of the user has the empty one."""
NO_TARGET = "\0"
"""Stands in ``data.target`` when an estimator reads only features."""
_OF_DATA = ("*.csv*", "*.tsv*", "*.parq*", "*.pq", "*.*svm*", "part*", "*=*", "manifest.json")
_OF_OUTPUTS = ("run.json", "fit.json", "results.csv", "checkpoints", "*/run.json")
"""Names in a directory of data, and in one that a run, a fit or a sweep has written."""


def check_source(source: str) -> None:
    """Raise an `InputError` if an experiment names no data."""
    if not source:
        raise InputError(
            'data.source is missing. Name your data, as in data = { source = "customers.csv", target = "left" }, or '
            'example data such as "digits".'
        )


def check_not_hidden(source: str, directory: Path) -> None:
    """Raise an `InputError` if the name of built-in data is also that of the user's data in a directory."""
    if source not in BUILT_IN:
        return
    path = directory / source
    is_output = any(any(path.glob(name)) for name in _OF_OUTPUTS)
    if path.is_file() or (not is_output and any(any(path.glob(name)) for name in _OF_DATA)):
        raise InputError(
            f"data.source = {source!r} names both built-in data and {str(path.absolute())!r}. For your data, write "
            f"'./{source}'. For the built-in data, rename yours."
        )


def matches(pattern: str) -> list[str]:
    """Return the paths that a pattern such as ``logs/**/*.csv`` matches; none if it has no wildcard."""
    if "\0" in pattern or not any(mark in pattern for mark in "*?["):
        return []
    return glob.glob(pattern, recursive=True)  # noqa: PTH207 - Path takes no absolute pattern


def split_source(source: str) -> tuple[str, str | None]:
    """Return the path in ``data.source``, and the name behind it: ``file.h5:NAME`` is a dataset in an HDF5 file.

    Examples
    --------
    >>> split_source("no/such/file.h5:train/X")
    ('no/such/file.h5', 'train/X')
    >>> split_source("samples.csv")
    ('samples.csv', None)
    """
    path, separator, name = source.partition(":")
    # os.path: a name that is too long for a file is no error here.
    if not separator or os.path.exists(source):  # noqa: PTH110
        return source, None
    return path, name
