"""Real ranks whose pieces and steps have rounding errors of their own."""

import numpy as np
import pytest
import sklearn.linear_model
from sklearn.datasets import load_breast_cancer

from goco_mpi import LinearRegression, LogisticRegression, standby_sum, train
from goco_mpi.exact_sums.fit_ranks import FitRanks
from goco_mpi.linear import objectives
from goco_mpi.linear.solvers.step_history import StepHistory
from goco_mpi.record.run_directory import read_run

X, Y = load_breast_cancer(return_X_y=True)


def rounded(values, rank):
    noise = np.random.default_rng(rank).integers(-2, 3, values.shape) * np.finfo(values.dtype).eps
    return (values * (1.0 + noise)).astype(values.dtype)


@pytest.fixture
def sums(session, monkeypatch):
    """Sums of this test alone, as mixed ranks stay mixed for the rest of their job."""
    sums, direction = FitRanks(session.comm.plain), StepHistory.direction
    monkeypatch.setattr("goco_mpi.exact_sums.group_ranks.job_ranks", lambda for_gossip: sums)

    def own_direction(*arguments):
        step, slope = yield from direction(*arguments)
        return rounded(step, session.rank), slope

    monkeypatch.setattr(StepHistory, "direction", own_direction)
    yield sums
    sums.end()


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_rows_that_differ_by_rounding_give_one_model(session, sums):
    wanted = sklearn.linear_model.LogisticRegression(solver="newton-cholesky", tol=1e-10).fit(X, Y)
    for dtype, accuracy in ((np.float64, 1e-6), (np.float32, 1e-4)):
        x = rounded(X.astype(dtype), session.rank)
        models = LogisticRegression().fit(x, Y), LinearRegression().fit(x, Y)
        assert len(set(session.comm.allgather(b"".join(model.coef_.tobytes() for model in models)))) == 1
        np.testing.assert_allclose(models[0].coef_, wanted.coef_, atol=accuracy)
        assert models[1].score(X, Y) == pytest.approx(sklearn.linear_model.LinearRegression().fit(X, Y).score(X, Y))
    assert sums.driver.rules.is_mixed


@pytest.mark.mpi(min_size=2)
def test_a_run_ends_with_one_model_and_records_mixed_ranks(session, sums, tmp_path):
    out = session.comm.bcast(tmp_path) / "run"
    tables = {
        "data": {"source": "breast_cancer"},
        "model": {"kind": "logistic", "l2": 0.01, "refit": False},
        "record": {"optimum": True},
    }
    result = train(tables, out=out)
    assert result.success
    if session.rank == 0:
        assert len({row.tobytes() for row in result.stacked_params}) == 1
        recorded = read_run(out).run["result"]
        assert recorded["mixed_ranks"]
        assert recorded["loss"] - recorded["loss_optimum"] < 1e-10


@pytest.mark.mpi(min_size=2)
def test_a_program_decides_by_the_value_of_one_rank(session):
    with standby_sum(lambda piece, length: np.full(length, piece), range(10)) as total:
        found = [total(total.agree(session.rank + number + 1)).tolist() for number in range(3)]
    assert session.comm.allgather(found) == [found] * session.size
    assert {value for values in found for value in values} == {45.0}


@pytest.mark.mpi(min_size=2)
def test_all_ranks_end_the_search_for_curvatures_together(session, monkeypatch):
    data = {"source": "synthetic", "synthetic": {"n_samples": 200, "n_features": 8}}
    tables = {"rounds": 3, "data": data, "model": {"kind": "least_squares"}, "method": {"kind": "allreduce"}}
    if session.rank == 1:  # alone it would end after the first product, and the others would wait for it
        monkeypatch.setattr("goco_mpi.linear.objectives.extreme_curvatures", ending_at_once)
    result = train(tables)
    assert session.rank or len({row.tobytes() for row in result.stacked_params}) == 1


def ending_at_once(hessian_product, n_params, agreed, original=objectives.extreme_curvatures):
    return original(hessian_product, n_params, lambda is_done: agreed(True))
