"""Data that cannot be used are refused in one sentence, the same from Python and from the command line."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import h5py
import numpy as np
import pyarrow as pa
import pyarrow.parquet
import pytest

from goco_mpi import InputError, train
from goco_mpi.cli.main import main

ROWS = np.random.default_rng(0).standard_normal((30, 3))
LABELS = np.arange(30) % 2


def text(content: str, name: str = "data.csv", **data: Any) -> Callable[[Path], dict[str, Any]]:
    """Write a text file."""

    def write(directory: Path) -> dict[str, Any]:
        (directory / name).write_text(content)
        return {"source": name, **data}

    return write


def table(data: dict[str, Any] | None = None, **columns: Any) -> Callable[[Path], dict[str, Any]]:
    """Write a CSV file of two features and others."""
    columns = {"a": range(30), "b": range(30), "target": LABELS, **columns}
    names = [name.rstrip("_") for name in columns]
    lines = [names, *zip(*columns.values(), strict=True)]
    return text("\n".join(",".join(map(str, line)) for line in lines) + "\n", **(data or {}))


def npy(features: Any = ROWS, targets: Any = LABELS, **data: Any) -> Callable[[Path], dict[str, Any]]:
    """Write arrays."""

    def write(directory: Path) -> dict[str, Any]:
        np.save(directory / "x.npy", features)
        np.save(directory / "y.npy", targets)
        return {"source": "x.npy", "target": "y.npy", **data}

    return write


def npz(**arrays: Any) -> Callable[[Path], dict[str, Any]]:
    """Write an archive."""

    def write(directory: Path) -> dict[str, Any]:
        np.savez(directory / "data.npz", **arrays)
        return {"source": "data.npz"}

    return write


def hdf5(**datasets: Any) -> Callable[[Path], dict[str, Any]]:
    """Write an HDF5 file."""

    def write(directory: Path) -> dict[str, Any]:
        with h5py.File(directory / "data.h5", "w") as file:
            for name, values in datasets.items():
                file[name] = values
        return {"source": "data.h5"}

    return write


def parquet(**tables: dict[str, Any]) -> Callable[[Path], dict[str, Any]]:
    """Write a directory of Parquet files."""

    def write(directory: Path) -> dict[str, Any]:
        for name, columns in tables.items():
            path = directory / "parts" / f"{name.replace('__', '/').replace('_', '=')}.parquet"
            path.parent.mkdir(parents=True, exist_ok=True)
            pa.parquet.write_table(pa.table(columns), path)
        return {"source": "parts"}

    return write


SOFTMAX, LOGISTIC, REGRESSION = ({"kind": kind} for kind in ("softmax", "logistic", "least_squares"))
ALL_ROWS = {"skip_unlabelled": False}
GOOD = {"a": [1.0, 2.0], "target": [0, 1]}
CASES: dict[str, tuple[Callable[[Path], dict[str, Any]], dict[str, Any], str]] = {
    "an empty file": (text(""), SOFTMAX, "is empty"),
    "only names": (text("a,target\n"), SOFTMAX, "no line after the names"),
    "no names": (text("1,2,0\n3,4,1\n"), SOFTMAX, "must name its columns in the first line"),
    "a short line": (text("a,b,target\n1,2,0\n3,1\n"), SOFTMAX, "is not a CSV file"),
    "no target": (text("a,b\n1,2\n"), SOFTMAX, "has no such column. It has a, b"),
    "another target": (text("a,b\n1,2\n", target="c"), SOFTMAX, "data.target = 'c'"),
    "only a target": (text("target\n1\n0\n"), SOFTMAX, "no column of features"),
    "equal names": (table(a_=range(30)), SOFTMAX, "Several are called 'a'"),
    "a word among numbers": (table(c=[*range(29), "ca. 3"]), SOFTMAX, "'c' must hold real numbers. Got 'ca. 3'"),
    "a missing label": (table(ALL_ROWS, target=["", *LABELS[1:]]), SOFTMAX, "column 'target' has 1 missing value"),
    "a missing word": (
        table(ALL_ROWS, target=["", "no", "yes"] * 10),
        LOGISTIC,
        "column 'target' has 10 missing values",
    ),
    "an infinite value": (table(c=["inf", *range(29)]), SOFTMAX, "must hold finite numbers"),
    "dates as targets": (table(target=["2024-01-01"] * 30), SOFTMAX, "must hold numbers or words"),
    "one class": (table(target=[1] * 30), LOGISTIC, "needs at least two classes. Got 1"),
    "one word": (table(target=["yes"] * 30), SOFTMAX, "needs at least two classes. Got 1"),
    "three classes": (table(target=[0, 1, 2] * 10), LOGISTIC, "needs two classes. Got 3. Use 'softmax'"),
    "quantities as classes": (table(target=ROWS[:, 0]), SOFTMAX, "these are real numbers. Use 'least_squares'"),
    "too many classes": (table(target=range(30)), SOFTMAX, "needs classes as targets. Got 30"),
    "words as quantities": (table(target=["no", "yes"] * 15), REGRESSION, "needs numbers as targets. Got words"),
    "no file of targets": (npy(target=None), SOFTMAX, "data.target must name the .npy file"),
    "a missing file of targets": (npy(target="z.npy"), SOFTMAX, "There is no file 'z.npy'"),
    "too few targets": (npy(targets=LABELS[1:]), SOFTMAX, "one target per row"),
    "a vector of features": (npy(features=ROWS[:, 0]), SOFTMAX, "2-dimensional array"),
    "complex features": (npy(features=ROWS * 1j), SOFTMAX, "array of real numbers"),
    "features of words": (npy(features=ROWS.astype(str)), SOFTMAX, "array of real numbers"),
    "NaN in an array": (npy(features=np.where(ROWS > 2, np.nan, ROWS)), SOFTMAX, "must hold finite numbers"),
    "no rows": (npy(features=ROWS[:0], targets=LABELS[:0]), SOFTMAX, "is empty"),
    "no columns": (npy(features=ROWS[:, :0]), SOFTMAX, "is empty"),
    "a text as an array": (text("hello", "x.npy", target="x.npy"), SOFTMAX, "is not a .npy file"),
    "arrays of other names": (npz(X=ROWS, y=LABELS), SOFTMAX, "must hold the arrays 'features' and 'targets'"),
    "a text as an archive": (text("hello", "data.npz"), SOFTMAX, "is not an .npz archive"),
    "datasets of other names": (hdf5(X=ROWS, y=LABELS), SOFTMAX, "has no such dataset. It has X, y"),
    "datasets of other lengths": (hdf5(features=ROWS, targets=LABELS[2:]), SOFTMAX, "one target per row"),
    "a text as HDF5": (text("hello", "data.h5"), SOFTMAX, "is not an HDF5 file"),
    "a text as Parquet": (text("hello", "data.parquet"), SOFTMAX, "is not a Parquet file"),
    "files with other columns": (
        parquet(one=GOOD, two={"b": [1.0], "target": [1]}),
        SOFTMAX,
        "the same columns as 'parts/one.parquet'",
    ),
    "columns of lists": (parquet(one={"a": [[1], [2]], "target": [0, 1]}), SOFTMAX, "must hold real numbers"),
    "words in svmlight": (text("yes 1:2\n", "data.svm"), SOFTMAX, "is not an svmlight file"),
    "no colon in svmlight": (text("1 2 3\n", "data.svm"), SOFTMAX, "is not an svmlight file"),
    "a target for svmlight": (text("1 1:2\n", "data.svm", target="y"), SOFTMAX, "data.target is only for"),
    "no such file": (lambda directory: {"source": "nothing.csv"}, SOFTMAX, "There is no file 'nothing.csv'"),
    "an empty directory": (
        lambda directory: {"source": "."},
        SOFTMAX,
        "a directory without Parquet, CSV or svmlight files",
    ),
    "an unknown format": (text("hello world\n", "data"), SOFTMAX, "has no known suffix"),
    "all rows for the test": (npy(test_fraction=0.99), SOFTMAX, "leaves none of 30 samples"),
    "more shards than rows": (npy(shards=60), SOFTMAX, "shards"),
    "values too large": (npy(features=ROWS * 1e300, dtype="float32"), SOFTMAX, "inf as float32"),
}


def written(directory: Path, case: tuple[Callable[[Path], dict[str, Any]], dict[str, Any], str]) -> dict[str, Any]:
    write, model, _ = case
    return {"data": {key: value for key, value in write(directory).items() if value is not None}, "model": model}


def as_toml(tables: dict[str, Any]) -> str:
    lines = []
    for name, keys in tables.items():
        lines += [f"[{name}]", *(f"{key} = {json.dumps(value)}" for key, value in keys.items())]
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("name", CASES)
def test_bad_data_are_refused_in_one_sentence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    tables = written(tmp_path, CASES[name])
    with pytest.raises(InputError) as refused:
        train(tables)
    message = str(refused.value)
    assert CASES[name][2] in message
    Path("experiment.toml").write_text(as_toml(tables))
    assert main(["run", "experiment.toml", "--quiet"]) == 2
    assert capsys.readouterr() == ("", f"goco: {message}\n")


def test_constant_columns_are_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for model in (LOGISTIC, REGRESSION):
        result = train(written(tmp_path, (table(c=[7] * 30), model, "")))
        assert result.success
