"""Common parts of the tests of whole runs: two problems, and checks of the result."""

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from goco_mpi.config.schema import RunConfig
from goco_mpi.core.rounds import RankRounds
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.simulate.replay_run import replay

INF = float("inf")
LEAST_SQUARES: dict[str, Any] = {
    "data": {
        "source": "synthetic",
        "partition": "in_order",
        "shards": 8,
        "synthetic": {"heterogeneity": 0.5, "n_samples": 1600, "n_features": 20},
    },
    "model": {"kind": "least_squares", "l2": 1e-3},
}
LOGISTIC: dict[str, Any] = {
    "data": {"source": "breast_cancer", "partition": "by_label", "standardize": True, "shards": 8},
    "model": {"kind": "logistic", "l2": 1e-2},
}
MANY_ROUNDS = 20_000
"""The ``rounds`` of a run that an observer ends."""


class EndOnSlowRank(Observer):
    """Ends a run when a slow rank has reached a round and has five gradients.

    On a busy machine that rank could miss all of a short run, as the others do not wait for it.
    """

    def __init__(self, slow: int, n_rounds: int) -> None:
        self._slow, self._n_rounds = slow, n_rounds

    def after_round(self, rank: RankRounds) -> None:
        is_far = rank.round >= self._n_rounds and rank.gradient_counts.gradients >= 5
        if rank.context.worker == self._slow and is_far:
            rank.stop("callback")


def assert_ends_as_simulated(outcome: Outcome, expected: Outcome, history: bool = True) -> None:
    """Check the parameters to 1e-12 of the largest one, and with ``history`` the rows of the history."""
    scale = np.abs(expected.stacked_params).max()
    assert scale > 1e-2
    np.testing.assert_allclose(outcome.stacked_params, expected.stacked_params, rtol=0, atol=1e-12 * scale)
    assert outcome.step_size == expected.step_size
    for mine, theirs in zip(outcome.history, expected.history, strict=True) if history else ():
        assert mine["round"] == theirs["round"]
        assert mine["loss"] == pytest.approx(theirs["loss"], rel=1e-10)
        assert mine["consensus_distance"] == pytest.approx(theirs["consensus_distance"], rel=1e-8, abs=1e-11)


def assert_replays(session: Session, config: RunConfig, outcome: Outcome | None, directory: Path) -> None:
    """Write the record of a run on rank 0, and replay it. Collective."""
    environment = session.environment()
    if outcome is None:
        return
    write_run(directory / "run", config, environment, outcome, force=False)
    found = replay(read_run(directory / "run"))
    assert found.agrees, found.differences
    assert np.abs(outcome.stacked_params).max() > 1e-3
