"""A table for bins and pairs, and the same columns as pandas makes them for scikit-learn."""

import numpy as np
import pandas as pd
from sklearn.compose import make_column_transformer
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import OneHotEncoder

KEYS = {"bins": {"size": 5, "age": [17, 64.5]}, "pairs": [["shop", "color"], ["size", "shop"], ["color", "height"]]}


def sales(n_rows=1500, seed=0):
    """Return rows that are sorted by size, with gaps. Only other seeds than 0 have red things in shop s0."""
    rng = np.random.default_rng(seed)
    frame = pd.DataFrame({"size": np.sort(rng.lognormal(size=n_rows)), "age": rng.integers(90, size=n_rows) * 1.0})
    frame = frame.assign(shop=rng.choice(["s0", "s1", "s2", "s3"], n_rows), height=rng.normal(size=n_rows))
    frame["color"] = np.where((frame.shop == "s0") & (seed == 0), "blue", rng.choice(["red", "blue", "tan"], n_rows))
    frame["y"] = np.sin(frame["size"]) + (frame.shop == "s1") * (frame.color == "red") + rng.normal(size=n_rows)
    return frame.assign(age=frame.age.mask(frame.age == 30), color=frame.color.mask(frame.height > 2))


def by_pandas(frame, edges=None):
    """Return the columns of KEYS: with the quantiles of these rows, or with given edges."""

    def cut(name, n_bins):
        if edges is None and name != "age":
            return pd.qcut(frame[name], n_bins, labels=False)
        return pd.cut(frame[name], [-np.inf, *(KEYS["bins"] if name == "age" else edges)[name], np.inf], labels=False)

    words = frame[["shop", "color"]].assign(size=cut("size", 5), age=cut("age", 3), height=cut("height", 8))
    words = words.map(lambda cell: "gap" if pd.isna(cell) else cell if isinstance(cell, str) else f"{cell:.0f}")
    return words.assign(**{f"{a} & {b}": words[a] + "|" + words[b] for a, b in KEYS["pairs"]}, height=frame.height)


def with_one_hot(model):
    names = ["shop", "color", "size", "age", *(" & ".join(pair) for pair in KEYS["pairs"])]
    columns = (OneHotEncoder(handle_unknown="ignore", sparse_output=False), names)
    return make_pipeline(make_column_transformer(columns, remainder="passthrough"), model)
