"""Each run of the archives without ``expected.json`` is reported, loads, and has a replay that is refused."""

from pathlib import Path

import numpy as np
import pytest
from goco_command import goco
from released_files import check_replay, stored_model, unpack

RUNS = {
    "edition-3": {"finished": 883.576229},
    "edition-4": {"whole": 5.51470484, "stopped": 5.99376203},
    "endings-0.4.0": {"wide/out": 22.9653617},
    "frozen-0.4.0": {"frozen_rank": 623.500674},
    "rates-2": {"exact_logistic": 11.5098243, "exact_softmax": 2.61803881, "push_pull": 357.391143},
    "rates-3": {
        "exact_logistic": 11.5683865,
        "exact_softmax": 2.63156906,
        "momentum": 260.79538,
        "push_pull": 357.391143,
    },
    "rates-4": {"push_pull": 157.581541, "slow_rank": 584.376933},
    "rates-5": {"frozen_rank": 623.723607},
    "solver-5": {"finished": 5.0975198},
    "solver-6": {"finished": 5.0975198},
}
"""The norm of the coefficients that 0.6.0 has loaded from each run."""


@pytest.mark.filterwarnings("ignore:.*is unfinished")
@pytest.mark.parametrize("archive", RUNS)
def test_stored_runs_open(archive: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    unpack(Path(__file__).with_name(f"files-{archive}.tar.xz"), tmp_path)
    for name, norm in RUNS[archive].items():
        run = tmp_path / name
        monkeypatch.chdir(run.parent)
        assert run.name.replace("_", " ") in goco("report", run.name)
        assert np.linalg.norm(stored_model(run).coef_) == pytest.approx(norm, rel=1e-8)
        assert not check_replay(run)
