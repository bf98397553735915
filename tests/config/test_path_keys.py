"""The table ``[path]`` of an experiment, its folds, and what the commands show of it."""

import numpy as np
import pytest
from sklearn.base import clone
from sklearn.datasets import load_iris
from sklearn.model_selection import KFold

from goco_mpi import InputError, LogisticRegressionCV, load_model, parse_config
from goco_mpi.cli.main import main
from goco_mpi.config.schema import to_dict
from goco_mpi.estimators.fit_run import FitRun
from goco_mpi.linear.paths.folds import SpreadFolds

X, Y = load_iris(return_X_y=True)


@pytest.mark.parametrize(
    ("tables", "message"),
    [
        ({"path": {"folds": 3}}, "path.folds goes with path.penalty"),
        ({"data": {"groups": "a", "time": "b"}}, "data.groups does not go with data.time"),
        ({"path": {"penalty": "l3"}}, "path.penalty"),
        ({"path": {"penalty": "l2", "values": [1.0, -1.0]}}, "path.values"),
        ({"path": {"penalty": "l2", "values": [1.0], "count": 3}}, "does not go with path.values"),
        ({"path": {"penalty": "l2", "held_out": 0.1}}, "needs path.folds = 1"),
        ({"path": {"penalty": "l2"}, "method": {"kind": "goco"}}, "needs method.kind = 'lbfgs'"),
        ({"path": {"penalty": "l1"}, "stop": {"target_loss": 0.1}}, "stop.target_loss does not go"),
    ],
)
def test_invalid_path_is_refused_with_its_key(tables, message):
    with pytest.raises(InputError, match=message):
        parse_config(tables)


def test_path_has_rounds_for_each_of_its_fits():
    config = parse_config({"path": {"penalty": "l1", "values": [1, 0.1], "folds": 3}, "model": {"l1": 5.0}})
    assert (config.rounds, config.model.l1, config.model.l2) == (7 * 200 + 230, 0.0, 0.0)  # 230 for the refit
    assert parse_config(to_dict(config)) == config


@pytest.mark.parametrize("period", [1, 2, 5, 7, 10, 24])
def test_folds_divide_each_phase_of_periodic_rows_evenly(period):
    held = np.array(
        [SpreadFolds(5, seed=period).counts(fold, range(10**12, 10**12 + 1000 * period))[1] for fold in range(5)]
    )
    assert (held.sum(axis=0) == 1).all()
    assert np.abs(held.reshape(5, 1000, period).sum(axis=1) - 200).max() <= 10


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:The best C")
def test_fit_interrupted_at_each_checkpoint_gives_equal_bits(tmp_path, monkeypatch, capsys):
    def interrupted(run, *arguments):
        observe(run, *arguments)
        if run.n_iterations:
            raise KeyboardInterrupt

    model, observe, out = LogisticRegressionCV(Cs=[0.1, 30.0, 1e3], cv=2), FitRun.observe, tmp_path / "fit"
    monkeypatch.setattr(FitRun, "observe", interrupted)
    monkeypatch.setattr("os.fsync", lambda file: None)
    found, wanted, n_starts = None, clone(model).fit(X[:, :2], Y), 0
    while found is None and n_starts < 300:
        try:
            found = clone(model).set_params(out=out).fit(X[:, :2], Y)
        except KeyboardInterrupt:
            n_starts += 1
    assert n_starts >= wanted.n_iter_.sum()
    assert found.path_ == wanted.path_ and found.coef_.tobytes() == wanted.coef_.tobytes()
    assert clone(found).fit(X[:, :2], Y).path_ == wanted.path_  # a fit that has ended
    np.testing.assert_array_equal(load_model(out).coef_, wanted.coef_)
    with pytest.raises(ValueError, match="has another fit, with cv = 2 folds"):
        clone(found).set_params(cv=KFold(2)).fit(X[:, :2], Y)

    assert main(["report", str(out), "--html", str(tmp_path / "page.html")]) == 0
    sentence = f"chose C = {wanted.C_[0]:g} among 3: log loss {-wanted.scores_[0].mean(axis=0).max():.5g} on 2 folds"
    assert sentence in capsys.readouterr().out
    page = (tmp_path / "page.html").read_text()
    assert sentence in page and "<svg" in page.partition('id="penalty"')[2].partition("</section>")[0]
