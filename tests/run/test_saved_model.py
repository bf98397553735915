"""The saved model, applied to the raw training file, has the loss that its run or its fit reports.

The reported loss includes the penalty. The oracle finds that from the predictions too: at the optimum, stretching all
coefficients raises the penalty as much as it lowers the loss of the rows.
"""

import json
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from drawn_tables import POWERS, drawn, total_weight, train, write
from sklearn.metrics import mean_tweedie_deviance

from goco_mpi.cli.main import main
from goco_mpi.data import readers

pytestmark = [pytest.mark.mpi(min_size=1), pytest.mark.filterwarnings("ignore::sklearn.exceptions.ConvergenceWarning")]


def reported_loss(case):
    """Train into the directory ``out``, and return the loss per weight."""
    result = train(case)
    if case.entry.endswith("run"):
        return result.fun
    return json.loads(Path("out/fit.json").read_text())["history"][-1][-1] / total_weight(case)


def loss_of_predictions(case, predictions):
    """Return the loss per weight, with the penalty."""
    table = case.table.assign(
        **{name: case.table.get(name, usual) for name, usual in {"w": 1.0, "o": 0.0, "e": 1.0}.items()}
    )
    predictions, table = (
        np.maximum(predictions, -np.inf if case.kind == "least_squares" else 1e-300)[table.w > 0],
        table[table.w > 0],
    )
    y, offsets = table.y.to_numpy(), (table.o + np.log(table.e)).to_numpy()
    if case.kind in POWERS:
        power, means = POWERS[case.kind], predictions[:, -1]
        loss = mean_tweedie_deviance(y, means, sample_weight=table.w, power=power) / 2
        slopes = (means - y) * (means ** (1 - power) * (np.log(means) - offsets) if power else means - offsets)
    else:
        chances = predictions[:, -(y.max() + 1) :]
        outputs, is_right = np.log(chances), np.eye(y.max() + 1)[y]
        loss = -np.average((outputs * is_right).sum(axis=1), weights=table.w)
        outputs[:, 1] -= offsets
        slopes = ((chances - is_right) * outputs).sum(axis=1)
    degree = {"none": np.inf, "l1": 1}.get(case.penalty, 2)
    return loss - np.average(slopes, weights=table.w) / degree


@pytest.mark.medium
@pytest.mark.variants(12)
@pytest.mark.parametrize("seed", range(300))
def test_the_saved_model_has_the_reported_loss(session, tmp_path, monkeypatch, seed):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.chdir(session.comm.bcast(tmp_path))
    case = drawn(seed)
    session.from_root(lambda: write(case.table, case.data["source"]))
    reported = reported_loss(case)
    flags = [] if case.kind in POWERS else ["--probabilities"]
    assert main(["predict", "out", case.data["source"], "--out", "p.parquet", *flags]) == 0
    session.barrier()
    predictions = pd.read_parquet("p.parquet").to_numpy(float)
    assert loss_of_predictions(case, predictions) == pytest.approx(reported, rel=1e-6), case[:4]
