"""Calls on frames and files that the releases answer differently. They write their files into the current directory.

To record the results of a release, run it once with the Python in which that commit is installed::

    python tests/released/differing_calls.py > tests/released/calls-3e35bb6.json
"""

import contextlib
import io
import json
import tempfile
import warnings
from functools import partial
from pathlib import Path

import numpy as np
import pandas as pd

from goco_mpi import InputError, LinearRegression, LogisticRegression, Ridge
from goco_mpi.cli.main import main

STARS = np.arange(30) % 3
SIZES = pd.DataFrame({"size": (np.sin(np.arange(30.0)) + 4 * STARS).round(3)})
FRAME, Y = SIZES.assign(stars=pd.Categorical(STARS)), SIZES["size"].to_numpy() + STARS**2
REFUSED = "refused"


def with_labels(labels, name="t.csv"):
    table = SIZES.assign(target=np.array(labels)[STARS])
    table.to_csv(name, index=False) if name.endswith(".csv") else table.to_parquet(name)
    return name


def classes(*arguments):
    return repr(LogisticRegression().fit(with_labels(*arguments), "target").classes_.tolist())


def printed(labels):
    Path("e.toml").write_text(f'data.source = "{with_labels(labels)}"\nmodel.kind = "logistic"\nmethod.kind = "lbfgs"')
    SIZES[:3].to_csv("new.csv", index=False)
    assert main(["run", "e.toml", "--quiet", "--force"]) == 0
    with contextlib.redirect_stdout(io.StringIO()) as output:
        assert main(["predict", "runs/e", "new.csv"]) == 0
    return output.getvalue()


def features_with_index():
    SIZES.assign(target=Y).set_axis(pd.Index(np.arange(30) ** 2, name="number")).to_parquet("t.parquet")
    return Ridge().fit("t.parquet", "target").feature_names_in_.tolist()


def predicted_of_array():
    model = Ridge().fit(FRAME, Y)
    return bool(np.allclose(model.predict(np.asarray(FRAME, float)), model.predict(FRAME)))


def type_of_probabilities():
    rows = SIZES.to_numpy(np.float32)
    return LogisticRegression().fit(rows, STARS).predict_proba(rows).dtype.name


CALLS = {
    "coefficients of categories": lambda: Ridge().fit(FRAME, Y).coef_.round(4).tolist(),
    "array of categories": predicted_of_array,
    **{f"class {mark}": partial(classes, [mark, "EU", "AS"]) for mark in ("NA", "N/A", "null", "nan", "None")},
    "class NA in Parquet": partial(classes, ["NA", "EU", "AS"], "t.parquet"),
    "empty label": partial(classes, ["", "EU", "AS"]),
    "empty label in Parquet": partial(classes, ["", "EU", "AS"], "t.parquet"),
    **{f"{mark} among numbers": partial(classes, [mark, "1", "2"]) for mark in ("NA", "None")},
    "classes of booleans": partial(classes, ["False", "True", "True"]),
    "printed booleans": partial(printed, ["False", "True", "True"]),
    "printed decimals": partial(printed, ["0.0", "1.0", "1.0"]),
    "printed zeros": partial(printed, ["00", "01", "01"]),
    "probabilities of float32": type_of_probabilities,
    "target of one column": lambda: list(LinearRegression().fit(SIZES, Y[:, None]).predict(SIZES).shape),
    "named index": features_with_index,
}


def result(name):
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        try:
            return CALLS[name]()
        except InputError, ValueError:
            return REFUSED


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch, contextlib.chdir(scratch):
        lines = [f" {json.dumps(name)}: {json.dumps(result(name))}" for name in CALLS]
    print("{", ",\n".join(lines), "}", sep="\n")
