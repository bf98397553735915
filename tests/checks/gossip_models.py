"""Compare the first model of GOCO on real tables with that of the default method.

``python tests/checks/gossip_models.py [SEED]`` draws the tables of ``first_models.py``. It runs the experiments that
``goco init`` writes, GOCO on 8 ranks, and prints the loss of GOCO on new rows over that of the default method.
"""

import itertools
import json
import subprocess
import sys
import tempfile
import warnings
from pathlib import Path
from typing import Any

import numpy as np
from first_models import loss, tables

import goco_mpi
from goco_mpi.errors import POOR_RESULT

N_TABLES, N_RANKS, MARGIN = 20, 8, 0.01
GOCO = sys.executable, "-m", "goco_mpi"
MPIEXEC = Path(sys.executable).with_name("mpiexec")


def trained(x: Any, y: Any, method: str) -> tuple[Any, dict[str, Any]]:
    """Return the model of a method, and the result in its record."""
    with tempfile.TemporaryDirectory() as folder:

        def output(*command: Any) -> bytes:
            return subprocess.run(list(map(str, command)), cwd=folder, capture_output=True, check=True).stdout

        x.assign(y=y).to_parquet(f"{folder}/rows.parquet")
        kind = "logistic" if y.dtype == int else "least_squares"
        experiment = output(*GOCO, "init", "rows.parquet", "--target", "y", "--model", kind, "--method", method)
        Path(folder, "e.toml").write_bytes(experiment)
        n_ranks = N_RANKS if method == "goco" else 1  # the model of the default method does not depend on it
        try:
            output(MPIEXEC, "-n", n_ranks, *GOCO, "run", "e.toml", "--out", "run")
        except subprocess.CalledProcessError as error:
            if error.returncode != POOR_RESULT:
                raise
        model = goco_mpi.load_model(f"{folder}/run", allow_failed=True)
        return model, json.loads(Path(folder, "run", "run.json").read_text())["result"]


def loss_of(model: Any, x: Any, y: Any) -> float:
    """Return the loss of a model on some rows."""
    x = x[list(model.feature_names_in_)]
    return loss(y, model.predict_proba(x)[:, 1] if y.dtype == int else model.predict(x))


def main(seed: str = "0") -> None:
    """Print the ratios and the verdicts, and how often GOCO is not worse by more than `MARGIN`."""
    warnings.simplefilter("ignore")
    rng, n_within = np.random.default_rng(int(seed)), 0
    for name, x, y in itertools.islice(tables(rng), N_TABLES):
        is_new = rng.random(len(y)) < 0.3
        (gossip, result), (default, _) = (trained(x[~is_new], y[~is_new], method) for method in ("goco", "lbfgs"))
        ratio = loss_of(gossip, x[is_new], y[is_new]) / loss_of(default, x[is_new], y[is_new])
        n_within += ratio <= 1.0 + MARGIN
        verdict = "converged" if result["converged"] else "not converged"
        print(name, x.shape, f"{ratio:.4f}, {verdict} after {max(result['rounds'])} rounds", flush=True)
    print(f"{n_within} of {N_TABLES} within {MARGIN:.0%}")


if __name__ == "__main__":
    main(*sys.argv[1:])
