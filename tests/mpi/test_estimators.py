"""Estimators on real ranks: the same coefficients as in one process, also with slow ranks."""

from __future__ import annotations

import time
from pathlib import Path

import model_samples
import numpy as np
import pytest
import sklearn.decomposition
import sklearn.linear_model
from sklearn.datasets import load_breast_cancer, load_iris

from goco_mpi import PCA, LogisticRegression, Ridge
from goco_mpi.config.schema import DataConfig, replace
from goco_mpi.core.solvers.shard_terms import RowTerms
from goco_mpi.data.store_writer import make_store
from goco_mpi.mpi.session import Session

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
    def slowly(terms: RowTerms, *arguments: object) -> float:
        began = time.perf_counter()
        value = compute(terms, *arguments)
        time.sleep(1e-3 + 9 * (time.perf_counter() - began))  # ten times slower
        return value

    compute = RowTerms.value_and_gradient
    if session.rank == session.size - 1:
        monkeypatch.setattr(RowTerms, "value_and_gradient", slowly)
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

    def stopping(terms: RowTerms, *arguments: object) -> float:
        end = time.monotonic() + TIMEOUT_S
        while len(list(directory.iterdir())) < stopped and time.monotonic() < end:
            time.sleep(0.001)
        return compute(terms, *arguments)

    compute = RowTerms.value_and_gradient
    if session.rank == stopped:
        monkeypatch.setattr(RowTerms, "value_and_gradient", stopping)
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
