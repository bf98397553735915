"""Fit a workload with one tool at ever smaller tolerances, and print a line of JSON for each fit.

The arguments are workload, tool, solver, the lowest loss, and the seconds after which a fit ends this process. Further
arguments are the tolerances to use instead. Only ``fit`` is timed: the rows are in the tool's memory before, and a fit
of a few rows has loaded its code.
"""

import contextlib
import json
import math
import os
import re
import signal
import sys
import tempfile
import time
import warnings
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np

from benchmarks.workload_data import load, objective

Fit = Callable[[float], tuple[Any, Any]]
GAPS = 1e-3, 1e-6
MAX_ITERATIONS = 10_000
N_CORES = 2
INTERCEPT_SCALING = 4.0
"""Value of the constant column for tools that penalise the intercept. With 1 they would miss the smaller gap."""


def in_one_process(tool: str, solver: str, x: Any, y: Any) -> Fit:
    """Return the fit of a tool with scikit-learn's interface."""
    module, name, options = {
        "goco": ("goco_mpi", "LogisticRegression", {}),
        "scikit-learn": ("sklearn.linear_model", "LogisticRegression", {"solver": solver}),
        "Intel": ("sklearnex.linear_model", "LogisticRegression", {"solver": solver}),
        "Snap ML": (
            "snapml",
            "LogisticRegression",
            {"fit_intercept": True, "n_jobs": N_CORES, "dual": solver == "dual"},
        ),
        "glum": ("glum", "GeneralizedLinearRegressor", {"family": "binomial", "alpha": 1 / len(y), "solver": solver}),
    }[tool]
    estimator, settings = getattr(import_module(module), name), dict[str, Any](options)  # type: ignore[call-overload]
    if solver in ("liblinear", "dual", "primal"):
        settings["intercept_scaling"] = INTERCEPT_SCALING

    def fit(tolerance: float) -> tuple[Any, Any]:
        settings["gradient_tol" if tool == "glum" else "tol"] = tolerance
        model = estimator(max_iter=MAX_ITERATIONS, **settings).fit(x, y)
        # Snap ML returns the coefficient of the scaled column as the intercept.
        return model.coef_, model.intercept_ * (INTERCEPT_SCALING if tool == "Snap ML" else 1.0)

    return fit


def in_dask(tool: str, solver: str, x: Any, y: Any) -> Fit:
    """Return the fit of dask-ml on two worker processes."""
    array, distributed = import_module("dask.array"), import_module("distributed")
    try:
        client = distributed.default_client()
    except ValueError:
        client = distributed.Client(n_workers=N_CORES, threads_per_worker=1, host="127.0.0.1", dashboard_address=None)
    # Its intercept is a column of ones, which it cannot add to sparse rows itself.
    ones, length = np.ones((len(y), 1)), -(-len(y) // N_CORES)
    if isinstance(x, np.ndarray):
        x = np.hstack([x, ones])
    else:
        x = import_module("sparse").COO(
            import_module("scipy.sparse").hstack([x, INTERCEPT_SCALING * ones], format="csr")
        )
    data = client.persist([array.from_array(x, (length, -1), asarray=False), array.from_array(y, length)])
    distributed.wait(data)
    estimator, last = import_module("dask_ml.linear_model").LogisticRegression, float(x[0, -1])

    def fit(tolerance: float) -> tuple[Any, Any]:
        options = {"fit_intercept": False, "solver_kwargs": {"normalize": False}, "max_iter": MAX_ITERATIONS}
        params = estimator(solver=solver, tol=tolerance * len(y), **options).fit(*data).coef_
        return params[:-1], last * params[-1]

    return fit


def in_spark(tool: str, solver: str, x: Any, y: Any) -> Fit:
    """Return the fit of Spark ML in local mode, on cached rows."""
    arrow, sql, ml = (import_module(name) for name in ("pyarrow", "pyspark.sql", "pyspark.ml"))
    os.environ["SPARK_LOCAL_IP"] = "127.0.0.1"
    settings = {"spark.driver.memory": "10g", "spark.ui.enabled": False, "spark.ui.showConsoleProgress": False}
    spark = sql.SparkSession.builder.master(f"local[{N_CORES}]").config(map=settings).getOrCreate()
    (n_rows, n_columns), is_dense = x.shape, isinstance(x, np.ndarray)
    ends = np.arange(n_rows + 1, dtype=np.int32) * n_columns if is_dense else x.indptr
    fields = {
        "type": np.full(n_rows, is_dense, np.int8),
        "size": np.full(n_rows, n_columns, np.int32),
        "indices": arrow.ListArray.from_arrays(*((0 * ends, ends[:0]) if is_dense else (ends, x.indices))),
        "values": arrow.ListArray.from_arrays(ends, x.ravel() if is_dense else x.data),
    }
    table = arrow.table({"label": 1.0 * y, "features": arrow.StructArray.from_arrays(fields.values(), list(fields))})
    with tempfile.TemporaryDirectory() as folder:
        import_module("pyarrow.parquet").write_table(table, f"{folder}/rows.parquet", 1 << 16, compression="none")
        schema = sql.types.StructType().add("label", "double").add("features", ml.linalg.VectorUDT())
        frame = spark.read.schema(schema).parquet(folder).coalesce(N_CORES).cache()
        frame.count()

    def fit(tolerance: float) -> tuple[Any, Any]:
        options = {"regParam": 1 / n_rows, "standardization": False, "maxIter": MAX_ITERATIONS, "tol": tolerance}
        model = ml.classification.LogisticRegression(**options).fit(frame)
        return model.coefficients.toArray(), model.intercept

    return fit


@contextlib.contextmanager
def counted_sums(tool: str) -> Iterator[list[None]]:
    """Yield a list that gains an entry with each sum of goco's solvers: statistics, Hessians and gradients."""
    if tool != "goco":
        yield []
        return
    from goco_mpi.pieces.sums import Computation, Sum

    def counted(computation: Computation[Any], value: Any) -> None:
        if isinstance(computation.request, Sum) and computation.name == "fit":
            sums.append(None)
        answer(computation, value)

    sums, answer = list[None](), Computation.answer
    with mock.patch.object(Computation, "answer", counted):
        yield sums


def memory_mib(name: str) -> float:
    """Return ``VmRSS`` or its peak ``VmHWM``."""
    return int(re.findall(rf"{name}:\s*(\d+)", Path("/proc/self/status").read_text())[0]) / 1024


def ever_smaller(gaps: list[float]) -> Iterator[float]:
    """Yield tolerances until the smallest gap is reached. The caller appends the gap of each fit to ``gaps``."""
    tolerance, factor = 3e-2, 1.0
    while tolerance > 1e-12:
        yield tolerance
        if (gap := gaps[-1]) <= GAPS[-1]:
            if gap < 0.1 * GAPS[-1] and factor < 1.0:  # a shorter fit may be enough
                yield tolerance / factor ** (1 / 3)
            return
        factor = min(max(0.7 * math.sqrt(max(aim for aim in GAPS if aim < gap) / gap), 0.03), 0.5)
        tolerance *= factor


def main(name: str, tool: str, solver: str, lowest: float, limit_s: float, *tolerances: float) -> None:
    """Print the tolerance, seconds, relative gap and added memory of each fit."""
    warnings.simplefilter("ignore")
    x, y = load(name)
    prepare = {"Spark ML": in_spark, "dask-ml": in_dask}.get(tool, in_one_process)
    few = np.sort(np.argsort(np.ravel(x[::100].sum(axis=0)))[-10:])
    prepare(tool, solver, x[::100][:, few].copy(), y[::100].copy())(1e-2)
    fit, gaps, start = prepare(tool, solver, x, y), list[float](), math.log(y.max() + 1)
    comm = import_module("mpi4py.MPI").COMM_WORLD if tool == "goco" else None
    Path("/proc/self/clear_refs").write_text("5")
    before = memory_mib("VmRSS")
    for tolerance in tolerances or ever_smaller(gaps):
        if comm is not None:
            comm.Barrier()
        signal.setitimer(signal.ITIMER_REAL, limit_s)
        began = time.perf_counter()
        with counted_sums(tool) as sums:
            model = fit(tolerance)
        seconds, memory = time.perf_counter() - began, memory_mib("VmHWM") - before
        signal.setitimer(signal.ITIMER_REAL, 0)
        gaps.append((objective(x, y, *model) - lowest) / (start - lowest))
        if comm is None or comm.rank == 0:
            found = {"tolerance": tolerance, "seconds": seconds, "gap": gaps[-1], "MiB": memory, "sums": len(sums)}
            print(json.dumps(found), flush=True)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], sys.argv[3], *map(float, sys.argv[4:]))
