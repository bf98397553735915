"""Estimators on real ranks: the same coefficients as in one process, also with slow ranks."""

import time
from pathlib import Path

import model_samples
import numpy as np
import pandas as pd
import pytest
import scipy.sparse as sp
import sklearn.decomposition
import sklearn.linear_model
import sklearn.preprocessing
from sklearn.datasets import load_breast_cancer, load_iris
from sklearn.exceptions import ConvergenceWarning
from sklearn.pipeline import make_pipeline

import goco_mpi
from goco_mpi import PCA, LogisticRegression, Ridge
from goco_mpi.config.schema import DataConfig, replace
from goco_mpi.data.store_writer import make_store
from goco_mpi.estimators import fit_input
from goco_mpi.exact_sums.fit_ranks import FitRanks
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.sums import Computation
from goco_mpi.record import fit_directory

TIMEOUT_S = 60.0


def expected(features: np.ndarray, labels: np.ndarray, weights: np.ndarray | None = None) -> np.ndarray:
    model = sklearn.linear_model.LogisticRegression(solver="newton-cholesky", tol=1e-10)
    return np.asarray(model.fit(features, labels, sample_weight=weights).coef_)


def check(session: Session, found: np.ndarray, wanted: np.ndarray) -> None:
    np.testing.assert_allclose(found, wanted, rtol=0, atol=1e-6 * np.abs(wanted).max())
    assert len(set(session.comm.allgather(found.tobytes()))) == 1


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("name", model_samples.CASES)
def test_a_slow_rank_does_not_change_the_coefficients(session: Session, monkeypatch, name: str) -> None:
    def slowly(computation: Computation, *arguments: object) -> float:
        began = time.perf_counter()
        value = compute(computation, *arguments)
        time.sleep(1e-3 + 9 * (time.perf_counter() - began))  # ten times slower
        return value

    compute = Computation.term
    if session.rank == session.size - 1:
        monkeypatch.setattr(Computation, "term", slowly)
    model = model_samples.fitted(name)
    model_samples.check_same(model, model_samples.expected(name))
    assert len(set(session.comm.allgather(model.coef_.tobytes()))) == 1


@pytest.mark.mpi(min_size=1)
def test_rows_of_all_ranks_count_with_distributed(session: Session) -> None:
    features, labels = load_iris(return_X_y=True)
    own = slice(session.rank, None, session.size)
    words = np.array(["a", "b", "c"])[labels]
    model = LogisticRegression(tol=1e-10, distributed=True, class_weight="balanced").fit(features[own], words[own])
    check(session, model.coef_, expected(features, labels))  # all classes have as many rows
    assert model.classes_.tolist() == ["a", "b", "c"]
    found = PCA(n_components=2, distributed=True).fit(features[own])
    wanted = sklearn.decomposition.PCA(n_components=2, svd_solver="full").fit(features)
    np.testing.assert_allclose(np.abs(found.components_), np.abs(wanted.components_), atol=1e-10)
    np.testing.assert_allclose(found.explained_variance_ratio_, wanted.explained_variance_ratio_, rtol=1e-10)


@pytest.mark.mpi(min_size=3)
def test_the_next_fit_does_not_wait_for_a_stopped_rank(session: Session, monkeypatch, tmp_path: Path) -> None:
    directory = Path(session.comm.bcast(str(tmp_path)))
    stopped = session.size - 1

    def stopping(computation: Computation, *arguments: object) -> float:
        end = time.monotonic() + TIMEOUT_S
        while len(list(directory.iterdir())) < stopped and time.monotonic() < end:
            time.sleep(0.001)
        return compute(computation, *arguments)

    compute = Computation.term
    if session.rank == stopped:
        monkeypatch.setattr(Computation, "term", stopping)
    began = time.monotonic()
    features, labels = load_breast_cancer(return_X_y=True)
    models = [Ridge(alpha=alpha).fit(features, labels) for alpha in (1.0, 2.0, 3.0)]
    if session.rank != stopped:
        (directory / str(session.rank)).touch()
    for model in models:
        assert len(set(session.comm.allgather(model.coef_.tobytes()))) == 1
    assert time.monotonic() - began < TIMEOUT_S


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", ["csv", "npy", "store"])
def test_each_rank_reads_its_part_of_a_file(session: Session, tmp_path: Path, kind: str) -> None:
    directory = Path(session.comm.bcast(str(tmp_path)))
    features, labels = load_iris(return_X_y=True)
    source, target = directory / f"data.{kind}", "target"
    if kind == "npy":
        target = str(directory / "targets.npy")
    if session.rank == 0:
        if kind == "csv":
            lines = ["a,b,c,d,target", *(",".join(map(str, row)) for row in np.column_stack([features, labels]))]
            source.write_text("\n".join(lines) + "\n")
        else:
            np.save(directory / "data.npy", features)
            np.save(directory / "targets.npy", labels)
        if kind == "store":
            arrays = DataConfig(source=str(directory / "data.npy"), target=str(directory / "targets.npy"))
            make_store(replace(arrays, test_fraction=0.0), 0, source, False, {})
    session.barrier()
    model = LogisticRegression(tol=1e-10).fit(source, None if kind == "store" else target)
    check(session, model.coef_, expected(features, labels))
    session.barrier()


NEWTON = {"solver": "newton-cholesky", "tol": 1e-11}
ESTIMATORS = {
    "LogisticRegression": {"class_weight": "balanced", **NEWTON},
    "LinearRegression": {},
    "Ridge": {},
    "Lasso": {"alpha": 0.05, "tol": 1e-12},
    "ElasticNet": {"alpha": 0.05, "tol": 1e-12},
    "PoissonRegressor": NEWTON,
    "GammaRegressor": NEWTON,
    "TweedieRegressor": {"power": 1.5, **NEWTON},
    "PCA": {"n_components": 2},
    "StandardScaler": {"with_mean": False},
}
ORIGINALS = vars(sklearn.linear_model) | vars(sklearn.decomposition) | vars(sklearn.preprocessing)


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("name", ESTIMATORS)
def test_ranks_with_few_rows_or_none_train_along(session, name):
    x, y = load_iris(return_X_y=True)
    y = np.array(["a", "bb", "ccc"])[y] if name == "LogisticRegression" else y + 1
    wanted = ORIGINALS[name](**ESTIMATORS[name]).fit(x, y)
    attribute = {"PCA": "components_", "StandardScaler": "scale_"}.get(name, "coef_")
    own = {1: slice(3, None), 2: slice(3)}.get(session.size - session.rank, slice(0))  # three rows of one class
    frame = pd.DataFrame(x, columns=list("abcd"))[own], y[own]
    for rows in ((x[own], y[own]), (sp.csr_array(x[own]), y[own]), frame if len(y[own]) else ([], [])):
        model = getattr(goco_mpi, name)(distributed=True, **ESTIMATORS[name]).fit(*rows)
        check(session, getattr(model, attribute), getattr(wanted, attribute))
        assert (model.predict if attribute == "coef_" else model.transform)(rows[0]).shape[0] == len(rows[1])


@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize("name", ESTIMATORS)
def test_columns_in_another_order_are_refused(session, monkeypatch, name):
    x, y = load_iris(return_X_y=True)
    ended = []
    monkeypatch.setattr(FitRanks, "end_job", lambda sums, error: ended.append(error))
    for columns in (list("abcd"), range(4)):
        table = pd.DataFrame(x, columns=columns).iloc[:, [0, 2, 1, 3] if session.rank == 1 else slice(None)]
        with pytest.raises(ValueError, match=r"Rank 0 has '[b1]' as column 1, rank 1 has '[c2]'"):
            getattr(goco_mpi, name)(distributed=True).fit(table, y + 1)

    def check_and_leave(*arguments):  # a rank that passes would be ended by one that does not
        check_same(*arguments)
        raise ValueError("ended by another rank")

    check_same = fit_input.check_same
    monkeypatch.setattr(fit_input, "check_same", check_and_leave)
    with pytest.raises(ValueError, match=r"columns in one order|another rank"):
        getattr(goco_mpi, name)().fit(table.to_numpy(), y + 1)
    assert any(session.comm.allgather(len(ended)))


@pytest.mark.mpi(min_size=2)
def test_a_pipeline_scales_sorted_rows_over_all_ranks(session):
    x, y = load_iris(return_X_y=True, as_frame=True)
    own = np.array_split(np.arange(150), session.size)[session.rank]
    own = np.array_split(np.arange(150), session.size - 1)[session.rank - 1] if session.rank else own[:0]
    names = "StandardScaler", "PCA", "Ridge"
    found = make_pipeline(*(getattr(goco_mpi, name)(distributed=True) for name in names)).set_output(transform="pandas")
    wanted = make_pipeline(*(ORIGINALS[name]() for name in names)).fit(x, y)
    check(session, found.fit(x.iloc[own], y[own]).predict(x), wanted.predict(x))


@pytest.mark.mpi(min_size=2)
def test_a_rank_without_rows_learns_the_categories(session):
    table, y = pd.DataFrame({"size": [1.0, 2.0, 4.0, 3.0] * 5, "town": list("aabb") * 5}), np.arange(20.0) % 4
    model = Ridge(distributed=True).fit(*((table, y) if session.rank == 1 else (pd.DataFrame(), [])))
    plain = pd.get_dummies(table)
    check(session, model.predict(table), ORIGINALS["Ridge"]().fit(plain, y).predict(plain))


@pytest.mark.mpi(min_size=2)
def test_wide_components_survive_ranks_that_choose_other_signs(session, monkeypatch):
    x = np.random.default_rng(0).standard_normal((40, 1100)) / np.arange(1, 1101) + 3.0
    wanted, eigh = ORIGINALS["PCA"](2, svd_solver="full").fit(x), np.linalg.eigh
    if session.rank > 1:  # it does not hold the first piece
        monkeypatch.setattr(np.linalg, "eigh", lambda a: (eigh(a)[0], eigh(a)[1] * (-1.0) ** np.arange(len(a))))
    found = PCA(2, distributed=True).fit(x[session.rank - 1 :: session.size - 1] if session.rank else x[:0])
    np.testing.assert_allclose(found.components_, wanted.components_, atol=1e-8)


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
def test_ranks_continue_a_fit_and_one_prints(session, tmp_path, capsys):
    out, rows = Path(session.comm.bcast(str(tmp_path))) / "fit", load_iris(return_X_y=True)
    with pytest.warns(ConvergenceWarning):
        LogisticRegression(out=out, max_iter=3).fit(*rows)
    found = LogisticRegression(out=out, verbose=1).fit(*rows)
    printed = capsys.readouterr().out
    assert printed == "" if session.rank else "iteration 5:" in printed and "iteration 2:" not in printed
    assert len(fit_directory.read(out).ranks) == session.size
    assert found.coef_.tobytes() == LogisticRegression().fit(*rows).coef_.tobytes()
    with pytest.raises(ValueError, match="has another fit"):
        LogisticRegression(out=out, C=2.0).fit(*rows)
