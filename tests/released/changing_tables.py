"""Untidy tables, most of which the releases read in different ways."""

import datetime
import json
from pathlib import Path

import numpy as np
import pandas as pd

N_ROWS, N_LONG = 120, 60_000
"""The rows of a long table exceed the first MiB, by which commit 3e35bb6 has chosen the kinds of the columns."""


def cycle(*values, n_rows=N_ROWS):
    return [values[row % len(values)] for row in range(n_rows)]


def days(form, first="2024-03-01", step=1):
    return cycle(*(pd.Timestamp(first) + pd.to_timedelta(np.arange(20) * step, "D")).strftime(form))


def late(first, last):
    return cycle(*first, n_rows=N_LONG - 9000) + cycle(*last, n_rows=9000)


# The name of the file; its column "c" or its labels "y"; keys of [data]; options of the writer.
TABLES = {
    "months.csv": {"c": cycle("2024-01", "2024-02", "2024-03", "2024-11")},
    "month names.parquet": {"c": cycle("Mar 2024", "Apr 2024", "Jan 2025")},
    "sas days.csv": {"c": days("%d%b%Y")},
    "fractions of seconds.csv": {"c": days("%d.%m.%Y 10:00:01.25")},
    "two forms.csv": {"c": days("%Y-%m-%d")[:110] + days("%d.%m.%Y")[:10]},
    "births.csv": {"c": days("%d/%m/%y", "1950-03-20", 800)},
    "codes.csv": {"c": cycle("01067", "10115", "04109", "80331")},
    "hours.csv": {"c": cycle("07", "7", "12", "23")},
    "long codes.csv": {"c": cycle(*(str(10**17 + k * k * k) for k in range(9)))},
    "hashed codes.csv": {"c": cycle(*(f"{k:04}" for k in range(17))), "keys": {"max_categories": 8}},
    "amounts.parquet": {"c": [str(300 + 7 * (row % 110)) for row in range(N_ROWS)]},
    "digits and marks.parquet": {"c": cycle("10", "25", "?", "31")},
    "text NA.parquet": {"c": cycle("EU", "NA", "None", None, "AS")},
    "decimal commas.parquet": {"c": cycle("1,5", "2,25", "3,5", "0,5")},
    "named index.parquet": {"index": pd.Index(np.arange(N_ROWS) ** 2 % 17, name="number")},
    "filtered index.parquet": {"index": pd.Index(np.arange(N_ROWS) ** 2)},
    "spark times.parquet": {
        "c": np.array(cycle("2020-01-01", "2021-05-01", "9999-12-31", "2019-02-02"), "datetime64[us]"),
        "options": {"use_deprecated_int96_timestamps": True, "store_schema": False},
    },
    "marked days.csv": {
        "c": cycle("2020-01-01 10:00", "2021-05-01 11:00", "2099-12-31 00:00", "2019-02-02 09:00"),
        "keys": {"missing": ["2099-12-31"]},
    },
    "marked codes.csv": {"c": cycle(1.0, 2.0, -999.0, None), "keys": {"missing": ["-999"], "categories": ["c"]}},
    "marked float32.parquet": {"c": np.float32(cycle(1, 2, -9.9, 4)), "keys": {"missing": ["-9.9"]}},
    "semicolons.csv": {"c": cycle("a", "b", "NA", ""), "options": {"sep": ";", "decimal": ","}},
    "repeated header.csv": {"x": cycle("u", "v", "x"), "c": cycle("a", "b", "c", "a"), "y": cycle("y", "n")},
    "padded labels.csv": {"y": cycle("042", "0042", "7", "9")},
    "label None.csv": {"y": cycle("1", "2", "None")},
    "label question.csv": {"y": cycle("1", "2", "?")},
    "label more.csv": {"y": [*cycle("1", "2", n_rows=N_ROWS - 1), "more"]},
    "spaced labels.csv": {"y": cycle("yes", " yes", "no", "maybe")},
    "empty label.parquet": {"y": cycle("a", "", "b")},
    "days as labels.csv": {"y": cycle("14MAR2024", "15MAR2024", "16MAR2024")},
    "named classes.csv": {"y": cycle("EU", "NA", "AS", "AF"), "keys": {"categories": ["y"], "skip_unlabelled": True}},
    "categorical codes.parquet": {"c": pd.Categorical(cycle(10, 20, 40, 30)), "keys": {"skip_unlabelled": True}},
    "text partitions.parquet": {
        "c": cycle("10", "20", "40", "30"),
        "keys": {"skip_unlabelled": True},
        "options": {"partition_cols": ["c"], "basename_template": "part-{i}.parquet"},
    },
    "quarters.parquet": {"c": pd.PeriodIndex(cycle("2024Q1", "2024Q2", "2023Q4", "2025Q1"), freq="Q")},
    "times of day.parquet": {"c": cycle(*map(datetime.time, range(4)))},
    "escaped quotes.csv": {"c": cycle(r'"5\" nail"', "a", "b", "c"), "options": {"quotechar": "'"}},
    "float32 bins.parquet": {"c": np.float32(cycle(0.1, 0.299, 0.3, 0.7)), "keys": {"bins": ["c"]}},
    "float32 edges.parquet": {"c": np.float32(cycle(0.1, 0.2, 0.3, 0.7)), "keys": {"bins": {"c": [0.1, 0.3, 9]}}},
    "signs.csv": {"c": cycle(*(f"${k},250.50" for k in range(1, 20))), "keys": {"loose_forms": True}},
    "zones.csv": {"c": days("%d.%m.%Y 10:00 CET")[:60] + days("%d.%m.%Y")[:60], "keys": {"dates": ["c"]}},
    "stray quotes.csv": {"c": ['"a', "b", 'c"', *cycle("a", "b")[3:]], "options": {"quotechar": "'"}},
    "late zeros.csv": {"c": late(["10115", "80331"], ["01067", "04109"])},
    "late numbers.csv": {"c": late(["1", "2", "more"], map(str, range(40)))},
    "late words.csv": {"c": late(["1", "2", "3"], ["4", "more"])},
    "late fractions.parquet": {"c": late(["1", "2", "3"], ["1.5", "2.5"])},
}


def write_table(name):
    """Write a table, and its experiment as NAME.toml."""
    case, rng = TABLES[name], np.random.default_rng(0)
    given = {column: case[column] for column in "xcy" if column in case}
    n_rows = max([N_ROWS, *map(len, given.values())])
    x, noise = rng.normal(size=(2, n_rows))
    numbers = {"x": x.round(3 if n_rows == N_ROWS else 15), "y": (x + np.arange(n_rows) % 4 + noise).round(3)}
    table = pd.DataFrame(numbers | given, index=case.get("index"))
    if name.endswith(".csv"):
        table.to_csv(name, index=False, **case.get("options", {}))
    else:
        table.to_parquet(name, **case.get("options", {}))
    keys = {"source": name, "target": "y", "standardize": True, **case.get("keys", {})}
    lines = [f"data.{key} = {json.dumps(value, separators=(', ', ' = '))}" for key, value in keys.items()]
    lines += [f'model.kind = "{"softmax" if "y" in case else "least_squares"}"', "model.l2 = 0.01"]
    Path(f"{name}.toml").write_text("\n".join(lines) + "\n")


def fit(name, out):
    """Fit an estimator with a directory. Parquet files without keys come as frames."""
    from goco_mpi import LogisticRegression, Ridge

    model, keys = (LogisticRegression if "y" in TABLES[name] else Ridge)(out=out), TABLES[name].get("keys")
    if name.endswith(".csv") or keys:
        return model.fit({"source": name, **keys} if keys else name, "y")
    frame = pd.read_parquet(name)
    return model.fit(frame.drop(columns="y"), frame["y"])
