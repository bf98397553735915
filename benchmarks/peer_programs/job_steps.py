"""One step of a peer in ``file_to_model``. The arguments are the step, a table, its target, and the positive class.

All other files are beside the table. It runs in the environment of the peers.
"""

import importlib
import math
import sys
from pathlib import Path
from typing import Any

import numpy as np

from benchmarks.peer_programs.job_tables import pl, scan

N_SCHEMA_ROWS = 10_000
N_HASHED = 1 << 22
TOLERANCE = 3e-2
"""On a click log, Snap ML's default takes longer, and gives the same held-out log loss."""
STRENGTHS = (300.0, 100.0, 30.0, 10.0, 3.0, 1.0)
"""The L2 penalties to try, as 1 / C."""


def _rows(table: Path, target: str, positive: str) -> tuple[Any, Any, list[str], list[str]]:
    """Return a lazy frame with the types of the training rows, its labels, and its numbers and categories."""
    first = scan(table.with_stem("train"), infer_schema_length=N_SCHEMA_ROWS).collect_schema()
    rows = scan(table, schema={**first, target: pl.String})
    numbers = [name for name, kind in first.items() if kind.is_numeric() and name != target]
    categories = [name for name in first if name not in (*numbers, target)]
    return rows, pl.col(target).cast(pl.String) == positive, numbers, categories


def convert(table: Path, target: str, positive: str, out: str = "") -> None:
    """Write a table in the text format of Vowpal Wabbit, as a stream and on all cores. ``-`` is the standard output."""
    rows, is_positive, numbers, categories = _rows(table, target, positive)
    parts = [pl.when(is_positive).then(pl.lit("1 |")).otherwise(pl.lit("-1 |"))]
    parts += [pl.format(f"n{place}:{{}}", name) for place, name in enumerate(numbers)]
    if words := [pl.format(f"{place}={{}}", name) for place, name in enumerate(categories)]:
        parts.append(pl.concat_str(words, separator="\t", ignore_nulls=True).str.replace_many([*" :|\n"], ["_"] * 4))
    lines = rows.select(pl.concat_str(parts, separator=" ", ignore_nulls=True))
    lines.sink_csv(
        sys.stdout.buffer if out == "-" else table.with_suffix(".vw"), include_header=False, quote_style="never"
    )


def _encoded(table: Path, target: str, positive: str, moments: Any = None) -> tuple[Any, Any, Any]:
    """Return standardized numbers and hashed categories as sparse rows, the labels, and the moments of the numbers."""
    rows, is_positive, numbers, categories = _rows(table, target, positive)
    hashes = [
        (pl.col(name).hash(seed) % N_HASHED).cast(pl.Int32) + len(numbers) for seed, name in enumerate(categories)
    ]
    frame = rows.select(is_positive, pl.col(numbers).cast(pl.Float32), *hashes).collect(engine="streaming")
    shape = len(frame), len(numbers) + len(categories)
    values, columns = np.ones(shape, np.float32), np.empty(shape, np.int32)
    if moments is None:
        moments = np.array([(frame[name].mean() or 0.0, frame[name].std() or 1.0) for name in numbers])
    if numbers:
        scaled = [
            ((pl.col(name) - mean) / scale).fill_null(0) for name, (mean, scale) in zip(numbers, moments, strict=True)
        ]
        values[:, : len(numbers)], columns[:, : len(numbers)] = frame.select(scaled).to_numpy(), range(len(numbers))
    if categories:
        columns[:, len(numbers) :] = frame.select(categories).to_numpy()
    parts = values.ravel(), columns.ravel(), np.arange(len(frame) + 1) * shape[1]
    features = importlib.import_module("scipy.sparse").csr_matrix(parts, (len(frame), len(numbers) + N_HASHED))
    return features, frame[target].cast(pl.Int8).to_numpy(), moments


def _fitted(features: Any, labels: Any, strength: float) -> Any:
    options = {"fit_intercept": True, "dual": True, "tol": TOLERANCE, "n_jobs": pl.thread_pool_size()}
    return importlib.import_module("snapml").LogisticRegression(regularizer=strength, **options).fit(features, labels)


def choose_penalty(table: Path, target: str, positive: str) -> None:
    """Weaken the penalty until the loss of the last tenth of the rows rises, and write the best one."""
    features, labels, _ = _encoded(table, target, positive)
    n_train, best = len(labels) * 9 // 10, (math.inf, 0.0)
    train, signs = (features[:n_train], labels[:n_train]), 1 - 2 * labels[n_train:]
    for strength in STRENGTHS:
        model = _fitted(*train, strength)
        outputs = features[n_train:] @ model.coef_.ravel() + model.intercept_
        if (loss := np.logaddexp(0.0, signs * outputs).mean()) > best[0]:
            break
        best = loss, strength
    table.with_name("penalty.txt").write_text(str(best[1]))


def fit(table: Path, target: str, positive: str) -> None:
    """Read a table with polars, fit it with Snap ML's dual coordinate descent, and save the model."""
    features, labels, moments = _encoded(table, target, positive)
    model = _fitted(features, labels, float(table.with_name("penalty.txt").read_text()))
    np.savez(table.with_name("model.npz"), coef=model.coef_.ravel(), intercept=model.intercept_, moments=moments)


def predict(table: Path, target: str, positive: str) -> None:
    """Print the probabilities of the model that `fit` has saved."""
    with np.load(table.with_name("model.npz")) as model:
        outputs = _encoded(table, target, positive, model["moments"])[0] @ model["coef"] + model["intercept"]
    np.savetxt(sys.stdout, 1.0 / (1.0 + np.exp(-outputs.astype(np.float64))))


if __name__ == "__main__":
    steps = {step.__name__: step for step in (convert, choose_penalty, fit, predict)}
    steps[sys.argv[1]](Path(sys.argv[2]), *sys.argv[3:])
