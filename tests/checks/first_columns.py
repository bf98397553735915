"""Compare the first column of the report with the columns whose shuffling costs most, on real tables.

``python tests/checks/first_columns.py [SEED]`` draws tables as `first_models.py` does, and runs what ``goco init``
writes. Each column is then shuffled five times, and scikit-learn's metrics give the loss of the predictions.
"""

import contextlib
import io
import itertools
import re
import sys
import tempfile
import warnings
from pathlib import Path

import numpy as np
from first_models import loss, tables

import goco_mpi
from goco_mpi.cli.main import main as goco

N_TABLES = 15


def printed(*words):
    with contextlib.redirect_stdout(io.StringIO()) as text, contextlib.redirect_stderr(io.StringIO()):
        goco(list(map(str, words)))
    return text.getvalue()


def model_and_first_column(x, y):
    with tempfile.TemporaryDirectory() as folder:
        source, experiment, out = (Path(folder, name) for name in ("rows.parquet", "e.toml", "run"))
        x.assign(y=y).to_parquet(source)
        kind = "logistic" if y.dtype == int else "least_squares"
        experiment.write_text(printed("init", source, "--target", "y", "--model", kind))
        printed("run", experiment, "--out", out)
        return goco_mpi.load_model(out), re.search(r"\bx\d+", printed("report", out).partition("intercept")[2])[0]


def costs(model, x, y, rng):
    def loss_of(rows):
        return loss(y, model.predict_proba(rows)[:, 1] if y.dtype == int else model.predict(rows))

    def shuffled(name):
        return np.mean([loss_of(x.assign(**{name: rng.permutation(x[name].to_numpy())})) for _ in range(5)])

    return {name: shuffled(name) - loss_of(x) for name in model.feature_names_in_}


def main(seed="0"):
    """Print the place of each first column, and how often it is one of the first two."""
    warnings.simplefilter("ignore")
    rng, places = np.random.default_rng(int(seed)), []
    for name, x, y in list(itertools.islice(tables(rng), N_TABLES)):
        model, first = model_and_first_column(x, y)
        found = costs(model, x, y, rng)
        places.append(1 + sorted(found, key=found.get, reverse=True).index(first))
        print(name, x.shape, f"{first} has place {places[-1]}", flush=True)
    print(f"{sum(place <= 2 for place in places)} of {len(places)} are among the first two")


if __name__ == "__main__":
    main(*sys.argv[1:])
