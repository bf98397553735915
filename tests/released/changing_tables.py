"""The calls that have made the fits in ``files-table-rules-*``, on untidy tables that releases read in different ways.

For each table, an archive has the experiment ``NAME.toml``, a finished run ``NAME.gossip``, and the checkpoints of a
killed run ``NAME.killed``. It may have a finished fit ``NAME.fit``, and an unfinished one ``NAME.stopped``.
"""

import tomllib
from pathlib import Path

import pandas as pd

from goco_mpi import LogisticRegression, Ridge


def has_classes(name: str) -> bool:
    return tomllib.loads(Path(f"{name}.toml").read_text())["model"]["kind"] == "softmax"


def fit(name: str, out: str) -> LogisticRegression | Ridge:
    """Fit an estimator with a directory. Parquet files without keys come as frames."""
    data = tomllib.loads(Path(f"{name}.toml").read_text())["data"]
    keys = {key: value for key, value in data.items() if key not in ("source", "target", "standardize")}
    if name == "windows.csv":
        keys["encoding"] = "cp1252"
    model = (LogisticRegression if has_classes(name) else Ridge)(out=out)
    if name.endswith(".csv") or keys:
        return model.fit({"source": name, **keys} if keys else name, "y")
    frame = pd.read_parquet(name)
    return model.fit(frame.drop(columns="y"), frame["y"])
