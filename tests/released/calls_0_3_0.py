"""Calls and experiment files whose results version 0.3.0 has recorded: those of 0.2.0, and further ones."""

import zlib
from functools import partial
from pathlib import Path
from typing import Any

import calls_0_2_0
import numpy as np
import pandas as pd
from calls_0_2_0 import ALPHAS, OF_FILE, Fit, simulated

import goco_mpi
from goco_mpi.data.split import split

CS = {"Cs": [1e-5, 0.03, 100.0], "cv": 2}
FITS = calls_0_2_0.FITS | {
    "leave_one_out_cv": Fit("RidgeCV", "array", ["spent", "visits"], {"alphas": [1e-3, 1.0, 1e4]}),
    "by_group_cv": Fit("LassoCV", "array", "spent", {"alphas": ALPHAS, "cv": 2}, {"groups": "age"}),
    "by_time_cv": Fit("LassoCV", "array", "spent", {"alphas": ALPHAS, "cv": 2}, {"time": "age"}),
    "scorer_cv": Fit("LogisticRegressionCV", "array", "churn", CS | {"scoring": "neg_brier_score"}),
    "path_of_file": calls_0_2_0.PATH_OF_FILE,
}
DIRECTORIES = calls_0_2_0.DIRECTORIES
OF_THREE_RANKS = {
    **DIRECTORIES,
    **{name: FITS[name] for name in ("softmax", "ridge", "csv", "store", "by_time_cv", "scorer_cv")},
    "grouped_of_file": Fit("LogisticRegressionCV", "table", "churn", CS, source=OF_FILE | {"groups": "years"}),
    "distributed": Fit("LogisticRegression", "array", "churn", {"distributed": True}),
    "distributed_cv": Fit("LogisticRegressionCV", "array", "churn", CS | {"distributed": True}),
}
"""The fits whose directories 3 ranks have written."""


def drawn_rows(n_rows: int, seed: int, partition: str) -> dict[str, Any]:
    """Return checksums of the numbers of the test rows, and of those of each shard in their order."""
    config = goco_mpi.parse_config({"data": {"partition": partition, "shards": 7, "test_fraction": 0.15}})
    numbers = np.arange(n_rows, dtype="<i8")
    rows = split(config.data, n_rows, seed, numbers % 3.0, edition=2)
    parts = [rows.test_rows(slice(0, rows.n_test)), *map(rows.shard_rows, range(7))]
    return {"checksums": [zlib.crc32(numbers[part]) for part in parts]}


def of_long_table(*settings: str) -> dict[str, Any]:
    """Return the parameters of two ranks after one round, which depend on each row of their shards."""
    row = np.arange(70_000)
    pd.DataFrame({"x": row % 7, "key": row * 31 % 1000, "target": row * row % 1009}).to_csv("long.csv", index=False)
    Path("long.toml").write_text('edition = 2\nrounds = 1\n[data]\nsource = "long.csv"\ncolumns = ["x"]\n')
    keys = "model.kind=least_squares", "method.kind=dgd", "topology.kind=ring", "data.partition=iid"
    return simulated("long.toml", 5, *keys, *settings)


MANY_ROWS = {
    **{f"{n_rows} rows": partial(drawn_rows, n_rows, 0, "iid") for n_rows in (65_536, 65_537, 131_072)},
    **{kind: partial(drawn_rows, 300_001, 5, kind) for kind in ("iid", "in_order", "by_label", "dirichlet")},
    "table": of_long_table,
    **{f"table by {by}": partial(of_long_table, f"data.{by}=key") for by in ("groups", "time")},
}
"""Edition 2 draws the test rows and shards of more than 65,536 rows in its own way."""
