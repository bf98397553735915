"""``method.tolerance = "auto"`` on any number of ranks: a large classifier searches roughly, and ends precisely."""

import functools
import json
from collections import Counter
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
from sklearn.datasets import dump_svmlight_file
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss
from sklearn.preprocessing import OneHotEncoder

import goco_mpi as goco
from goco_mpi.cli.experiment_commands import print_result
from goco_mpi.cli.main import main
from goco_mpi.data import readers
from goco_mpi.linear.paths import short_search
from goco_mpi.mpi.process.start import MPI
from goco_mpi.pieces.sums import Computation, Sum
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = [pytest.mark.medium, pytest.mark.mpi(min_size=1)]

N_ROWS = 12_000
EXACT = {"method": {"tolerance": 1e-7}}


def clicks(n_values=2000, n_classes=2):
    rng = np.random.default_rng(0)
    codes = (n_values ** rng.random((N_ROWS, 3))).astype(int)
    scores = 0.5 * rng.standard_normal((n_values, 3))[codes, range(3)].sum(axis=1) + rng.logistic(size=N_ROWS)
    frame = pd.DataFrame(codes, columns=["site", "user", "item"]).map("v{}".format)
    return frame.assign(label=np.digitize(scores, np.linspace(0.5, 1.5, n_classes - 1)))


@pytest.fixture
def experiment(session, tmp_path, monkeypatch):
    """A function that writes a table, which counts as large, and returns an experiment with a search."""
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr("goco_mpi.pieces.slices.MIN_SLICED", 1000)
    for module in "precision", "paths.plan", "refit":
        monkeypatch.setattr(f"goco_mpi.linear.{module}.MANY_ROWS", 5000)
    monkeypatch.chdir(session.comm.bcast(tmp_path))

    def written(frame, kind="logistic", **model):
        session.from_root(lambda: frame.to_csv("clicks.csv", index=False))
        data = {"source": "clicks.csv", "target": "label", "test_fraction": 0.2}
        return {"data": data, "model": {"kind": kind, "search": True, **model}}

    return written


def features_of(frame):
    words = OneHotEncoder().fit_transform(frame[["site", "user", "item"]])
    return sp.hstack([sp.csr_matrix(frame.filter(["amount"]).to_numpy(float)), words], "csr")


def optimum(frame, l2):
    """Return scikit-learn's model of all rows."""
    return LogisticRegression(C=1.0 / (l2 * len(frame)), solver="newton-cg", tol=1e-10).fit(
        features_of(frame), frame.label
    )


def least_objective(frame, l2):
    model = optimum(frame, l2)
    return log_loss(frame.label, model.predict_proba(features_of(frame))) + 0.5 * l2 * (model.coef_**2).sum()


def is_between(path):
    """Return whether the chosen penalty is none of those that were tried, which shows an approximate search."""
    return path["chosen"] not in path["values"][0]


def sums_of(tables):
    """Return the result of a run on one rank, and how often it takes each sum before the fit to all rows."""
    sums, answer = Counter(), Computation.answer

    def counted(computation, value):
        if isinstance(computation.request, Sum) and "test scores" not in sums:
            sums[computation.request.name] += 1
        answer(computation, value)

    with mock.patch.object(Computation, "answer", counted):
        return goco.train(tables, comm=MPI.COMM_SELF), sums


@pytest.mark.variants("all")
@pytest.mark.parametrize(("kind", "n_classes"), [("logistic", 2), ("softmax", 3)])
def test_a_large_classifier_searches_in_fewer_sums(experiment, kind, n_classes):
    tables = experiment(frame := clicks(n_classes=n_classes), kind)
    result, (alone, sums) = goco.train(tables), sums_of(tables)
    exact, all_sums = sums_of(tables | EXACT)
    assert result.success and result.path["chosen"] == pytest.approx(alone.path["chosen"], rel=0.1)
    assert result.fun == pytest.approx(least_objective(frame, result.path["chosen"]), rel=1e-6)
    assert exact.path["chosen"] / 3 < result.path["chosen"] < exact.path["chosen"] * 3
    assert sums["hessian"] == 1 and "counts" not in sums and sums["gradient"] < all_sums["gradient"]


def with_outliers(size, share=0.001, offset=0.0, filled=1.0):
    """Return clicks with a number that matters. Some rows with a click have a far larger one."""
    rng, frame = np.random.default_rng(1), clicks()
    usual = rng.standard_normal(N_ROWS) + frame.label
    amounts = usual.mask((rng.random(N_ROWS) < share) & (frame.label == 1), size)
    return frame.assign(amount=offset + amounts * (rng.random(N_ROWS) < filled))


@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", [{}, {"share": 0.005}, {"offset": 100.0}, {"share": 0.003, "filled": 0.3}], ids=str)
def test_outliers_do_not_end_a_fit_early(experiment, kind):
    result = goco.train(experiment(frame := with_outliers(99_999.0, **kind), scaled_penalty=False))
    assert result.success and is_between(result.path)
    assert result.fun == pytest.approx(least_objective(frame, result.path["chosen"]), rel=1e-6)
    tame = goco.train(experiment(with_outliers(12.0, **kind), scaled_penalty=False) | EXACT)  # they have no loss either
    assert min(result.path["losses"][0][0]) == pytest.approx(min(tame.path["losses"][0][0]), rel=3e-3)


def nested_clicks():
    """Return a table on which the solver is slow, as each column refines the next one."""
    rng = np.random.default_rng(1)
    sites = pd.Series(rng.integers(2400, size=N_ROWS))
    scores = 2.0 * rng.normal(size=240)[sites // 10] + 0.3 * rng.normal(size=2400)[sites] + rng.logistic(size=N_ROWS)
    nested = pd.DataFrame({"site": sites, "user": sites // 2, "item": sites // 10}).map("v{}".format)
    return nested.assign(label=(scores > 0.0).astype(int))


def test_saved_coefficients_are_within_a_tenth_of_their_errors(experiment):
    path = goco.train(experiment(frame := nested_clicks()), out="run").path
    x, model, expected = features_of(frame), goco.load_model("run"), optimum(frame, path["chosen"])
    names = OneHotEncoder().fit(frame[["site", "user", "item"]]).get_feature_names_out()
    found = pd.Series(model.coef_[0], model.encoding_.feature_names())[[name.replace("_", "=") for name in names]]
    curvatures = x.T @ expected.predict_proba(x).prod(axis=1) + path["chosen"] * N_ROWS  # at least 1 / variance
    assert is_between(path) and (np.abs(found - expected.coef_[0]) * np.sqrt(curvatures)).max() < 0.1


def test_slow_fits_and_the_one_with_the_test_score_go_on_for_longer(experiment):
    tables = experiment(nested_clicks())
    with mock.patch.object(short_search, "minimize", wraps=short_search.minimize) as fits:
        rough = goco.train(tables)
    np.testing.assert_allclose(rough.path["losses"], goco.train(tables | EXACT).path["losses"], rtol=0.03**2)
    assert [call.args[2] for call in fits.call_args_list] == [0.03] * rough.path["fits"] + [0.01]


@pytest.mark.variants("all")
@pytest.mark.parametrize("form", ["sparse file", "standardized", "many numbers"])
def test_only_a_table_of_categories_is_approximate(session, experiment, monkeypatch, form):
    tables = experiment(frame := with_outliers(12.0))
    if form == "sparse file":
        session.from_root(lambda: dump_svmlight_file(features_of(frame), frame.label, "clicks.svm"))
        tables["data"] = {"source": "clicks.svm", "test_fraction": 0.2}
    elif form == "standardized":
        tables["data"]["standardize"] = True
    else:
        monkeypatch.setattr("goco_mpi.linear.precision.MAX_NUMBERS", 0)
    assert not is_between(goco.train(tables).path)


def test_a_tolerance_of_the_user_gives_the_optimum(experiment):
    tables = experiment(frame := clicks()) | EXACT
    result = goco.train(tables)
    assert result.fun == pytest.approx(least_objective(frame, result.path["chosen"]), rel=1e-10)


def test_a_run_with_standard_errors_reaches_the_optimum(experiment):
    tables = experiment(clicks(20), standard_errors="classical", l2=0.0)
    result, exact = goco.train(tables), goco.train(tables | EXACT)
    assert result.x.tobytes() == exact.x.tobytes()
    del tables["model"]["standard_errors"]
    assert goco.train(tables).nit < goco.train(tables | EXACT).nit


@pytest.mark.variants("all")
@pytest.mark.parametrize("model", [{"kind": "least_squares"}, {"l2": 1e-3}], ids=["regression", "no search"])
def test_other_models_keep_the_digits_of_their_coefficients(experiment, model):
    tables = experiment(clicks(), **model)
    given = tables | {"method": {"tolerance": 4e-4}}  # 0.04 over the root of the rows
    assert goco.train(tables).x.tobytes() == goco.train(given).x.tobytes()


def test_the_penalty_is_the_minimum_of_a_parabola_and_is_reported_so(session, experiment, capsys):
    path = goco.train(experiment(clicks()), out="run").path
    place = path["best"][1]
    values, (low, best, high) = (row[place - 1 : place + 2] for row in (path["values"][0], path["losses"][0][0]))
    steps = 0.5 * (low - high) / (low - 2.0 * best + high)
    assert path["chosen"] == pytest.approx(values[1] * (values[2] / values[1]) ** steps, rel=0.06)
    if session.root:
        assert main(["report", "run", "--html", "page.html"]) == 0
        said = f"= {path['chosen']:g} between {path['fits']} values. The best of them, {values[1]:g}, had "
        said += f"log loss {best:.5g} on"
        assert said in (printed := capsys.readouterr().out) and "For precise coefficients" not in printed
        assert (replayed := replay(read_run(Path("run")))).agrees and replayed.tolerance < 1e-9
    session.barrier()


@pytest.mark.variants("all")
def test_each_summary_names_the_approximate_coefficients_of_a_stored_run(session, experiment, capsys):
    """Up to release 0.6.0 the last fit was rough, too."""
    goco.train(experiment(clicks()), out="run")
    if session.root:
        record = json.loads(Path("run/run.json").read_text())
        record["result"]["path"]["is_approximate"] = True
        Path("run/run.json").write_text(json.dumps(record))
        for show in (lambda: print_result(Path("run")), lambda: main(["report", "run", "run"])):
            capsys.readouterr()
            show()
            assert "For precise coefficients" in capsys.readouterr().out
        main(["report", "run", "--coefficients=table.csv"])
        assert "For precise coefficients" in capsys.readouterr().err
    session.barrier()


@pytest.mark.mpi(min_size=2)
def test_a_frozen_rank_changes_no_bit(session, experiment):
    whole = goco.train(tables := experiment(with_outliers(50.0)))
    for first in range(4, whole.nit - 6, 7):
        result = goco.train(tables | {"inject": {"freezes": [[first % session.size, first, first + 5]]}})
        assert result.x.tobytes() == whole.x.tobytes() and result.path == whole.path


@pytest.mark.mpi(min_size=4)
def test_slices_take_the_steps_of_whole_vectors(experiment):
    def unchanged(state, problem, watch):
        yield from ()
        return state

    sliced = goco.train(tables := experiment(with_outliers(50.0)))
    with mock.patch("goco_mpi.linear.solvers.solver.in_slices", unchanged):
        whole = goco.train(tables)
    np.testing.assert_allclose(sliced.path["losses"], whole.path["losses"], rtol=1e-9)
    assert sliced.nit == whole.nit and sliced.fun == pytest.approx(whole.fun, rel=1e-9)


def test_a_run_that_is_stopped_in_any_round_resumes(session, experiment):
    tables = experiment(frame := clicks()) | {"checkpoint": {"every": 2}}
    whole, least = goco.train(tables, out="whole"), functools.cache(functools.partial(least_objective, frame))
    for rounds in range(2, whole.nit - 1, 3):
        assert goco.train(tables | {"rounds": rounds}, out=f"run{rounds}").status == 0
        result = goco.train(tables, out=f"run{rounds}", resume=True)
        assert result.success and result.path["chosen"] == pytest.approx(whole.path["chosen"], rel=0.2)
        assert result.fun == pytest.approx(least(result.path["chosen"]), rel=1e-6)
        assert session.rank or replay(read_run(Path(f"run{rounds}"))).agrees
    session.barrier()
