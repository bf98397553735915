"""A model as an object on real ranks: its history, its status, and a rank that is slow by a multiple of its time."""

import numpy as np
import pytest
from study_models import SCORED, Points, assert_scores_of_ranks

import goco_mpi
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.mpi.output import StatusFile
from goco_mpi.run.gossip import driver

pytestmark = pytest.mark.variants("all")


@pytest.mark.mpi(min_size=2)
def test_a_run_records_the_test_loss_and_the_scores_of_ranks(session):
    result = goco_mpi.train(SCORED, model=Points())
    if session.root:
        assert_scores_of_ranks(result)


@pytest.mark.mpi(min_size=2)
def test_all_ranks_share_the_rows_of_the_history(session):
    model = Points(40_000)
    goco_mpi.train({"method": {"learning_rate": 0.1, "batch_size": 1}}, model=model)
    assert max(session.gather(model.n_scored)) < 1.3 * (2 * 40_000 + 10 * 4096) / session.size


@pytest.mark.mpi(min_size=2)
def test_the_status_has_the_scores_during_the_run(session, tmp_path, monkeypatch):
    notes, update = [], StatusFile.update
    monkeypatch.setattr(
        StatusFile, "update", lambda *both, **numbers: (notes.append(numbers), update(*both, **numbers))
    )
    goco_mpi.train(SCORED, model=Points(), out=session.from_root(lambda: tmp_path / "out"))
    assert sum(session.gather(notes[-1]["test_rows"])) == 10
    assert notes[-1]["scores"] > 0.0


@pytest.mark.parametrize(("rank", "work_s", "expected_s"), [(1, 0.0, 0.6), (0, 0.0, 0.2), (1, 0.1, 0.3)])
def test_a_slow_rank_takes_a_multiple_of_its_real_time(monkeypatch, rank, work_s, expected_s):
    clock = np.zeros(1)
    monkeypatch.setattr(driver.time, "perf_counter", lambda: float(clock[0]))
    monkeypatch.setattr(driver.time, "sleep", lambda seconds: np.add(clock, max(seconds, 1e-9), out=clock))
    delay = driver.Sleep(StragglerModel(Injection(kind="slow", ranks=(1,), factor=3.0, work_s=work_s), 2), rank)
    delay.begin(0)
    for part in (0.5, 1.0):
        clock += 0.1
        list(delay.fill(part))
    assert clock[0] == pytest.approx(expected_s, abs=1e-6)
