"""Loading the shards of a run, against a bare read of the same files; svmlight against scikit-learn.

One process loads all shards from the system's cache, and times are processor time: work is compared, not a disk. goco's
part is everything from opening the source to having the rows to train on. A bare read adds no column of ones, does not
look for NaN and verifies no checksum.
"""

import itertools
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from importlib.util import find_spec
from pathlib import Path

import numpy as np

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig, replace
from goco_mpi.data.load import load_rows
from goco_mpi.data.problem import local_objective
from goco_mpi.data.readers import open_source
from goco_mpi.data.run_samples import divide
from goco_mpi.pieces.ranks import Ranks

N_SHARDS = 8


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each format."""
    for kind, at_most in (("store", 2.5), ("npy", 2.5), ("hdf5", 3.5)):
        if kind != "hdf5" or find_spec("h5py"):
            yield figure(f"{kind} / bare read", load(setup.repeats, kind, 20_000, 500), at_most=at_most)
    yield figure("svmlight like a9a / scikit-learn", load(setup.repeats, "svmlight", 32_561, 123), at_most=2.5)


def load(repeats: int, kind: str, n_rows: int, n_features: int) -> list[float]:
    """Return goco's time / that of a bare read or scikit-learn, measured in turn after a warm-up.

    Parameters
    ----------
    repeats : int
    kind : {'store', 'npy', 'hdf5', 'svmlight'}
        The first three dense, the last with 14 ones a row.
    n_rows, n_features : int
    """
    with tempfile.TemporaryDirectory(prefix="goco-bench-") as directory:
        source, targets = WRITERS[kind](Path(directory), n_rows, n_features)
        config = _config(source, targets)

        def reference_s() -> float:
            return _scikit_learn_s(source) if kind == "svmlight" else _bare_s(Path(directory))

        return [_goco_s(config) / reference_s() for _ in range(repeats + 1)][1:]


def _config(source: Path, targets: Path | None) -> RunConfig:
    data = {"source": str(source), "shards": N_SHARDS, "partition": "in_order", "test_fraction": 0.0}
    if targets is not None:
        data["target"] = str(targets)
    model = {"kind": "least_squares", "search": False, "scaled_penalty": False}
    method = {"preconditioned": False}
    return parse_config({"data": data, "model": model, "method": method, "topology": {"kind": "complete"}})


def _goco_s(config: RunConfig) -> float:
    layout = lay_out(config, 1)
    start = time.process_time()
    with open_source(config.data, config.seed) as source:
        local = local_objective(load_rows(source, Ranks(), layout.placement, partial(divide, layout.config)), layout, 0)
    seconds = time.process_time() - start
    assert local.n_rows == source.n_samples
    return seconds


def _bare_s(directory: Path) -> float:
    """Return the seconds of reading all files into arrays of their size."""
    files = [file for file in directory.rglob("*") if file.is_file()]
    start = time.process_time()
    for file in files:
        content = np.empty(file.stat().st_size, np.uint8)
        descriptor = os.open(file, os.O_RDONLY)
        try:
            done = 0
            while done < len(content):
                done += os.preadv(descriptor, [content[done:].data], done)
        finally:
            os.close(descriptor)
    return time.process_time() - start


def _scikit_learn_s(file: Path) -> float:
    from sklearn.datasets import load_svmlight_file

    start = time.process_time()
    load_svmlight_file(str(file))
    return time.process_time() - start


def _write_npy(directory: Path, n_rows: int, n_features: int) -> tuple[Path, Path | None]:
    features, targets = directory / "features.npy", directory / "targets.npy"
    rng = np.random.default_rng(0)
    np.save(features, rng.standard_normal((n_rows, n_features)))
    np.save(targets, rng.standard_normal(n_rows))
    return features, targets


def _write_store(directory: Path, n_rows: int, n_features: int) -> tuple[Path, Path | None]:
    from goco_mpi.data.store_writer import make_store

    data = _config(Path("synthetic_regression"), None).data
    data = replace(data, synthetic=replace(data.synthetic, n_samples=n_rows, n_features=n_features))
    make_store(data, 0, directory / "store", force=False, origin={})
    return directory / "store", None


def _write_hdf5(directory: Path, n_rows: int, n_features: int) -> tuple[Path, Path | None]:
    import h5py

    rng = np.random.default_rng(0)
    with h5py.File(directory / "data.h5", "w") as file:
        file["features"] = rng.standard_normal((n_rows, n_features))
        file["targets"] = rng.standard_normal(n_rows)
    return directory / "data.h5", None


def _write_svmlight(directory: Path, n_rows: int, n_features: int) -> tuple[Path, Path | None]:
    rng = np.random.default_rng(0)
    groups = np.linspace(0, n_features, 15).astype(int)
    columns = np.stack([rng.integers(*bounds, n_rows) + 1 for bounds in itertools.pairwise(groups)], axis=1)
    with (directory / "data.svm").open("w") as file:
        for label, row in zip(rng.choice([-1, 1], n_rows), columns, strict=True):
            file.write(f"{label:+d} {' '.join(f'{column}:1' for column in row)}\n")
    return directory / "data.svm", None


WRITERS: dict[str, Callable[[Path, int, int], tuple[Path, Path | None]]] = {
    "store": _write_store,
    "npy": _write_npy,
    "hdf5": _write_hdf5,
    "svmlight": _write_svmlight,
}
