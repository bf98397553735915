"""An untidy table gives the model of its true values in any order, form and cut, or a message with the cause.

For more tables: ``GOCO_TABLE_SEEDS=500 mpiexec -n 3 python -m pytest --only-mpi tests/run/test_untidy_tables.py``.
"""

import os
import warnings

import numpy as np
import pytest
from resumption import common_directory
from untidy_tables import FILES, FRAMES, Table

from goco_mpi import InputError, Ridge
from goco_mpi.config.schema import DataConfig
from goco_mpi.data import readers
from goco_mpi.data.files import text_files
from goco_mpi.data.new_samples import NewSamples
from goco_mpi.data.tables import csv_files, evidence, frames, parquet_files
from goco_mpi.linear.preparation import Preparation

FIRST, N_SEEDS = int(os.environ.get("GOCO_TABLE_FIRST_SEED", "0")), int(os.environ.get("GOCO_TABLE_SEEDS", "4"))
N_ORDERS = 2
"""Orders and cuts of each form."""


@pytest.fixture(autouse=True)
def small_samples(monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 2000)
    monkeypatch.setattr(csv_files, "FIRST_BYTES", 300)
    monkeypatch.setattr(parquet_files, "FIRST_ROWS", 8)
    monkeypatch.setattr(frames, "FIRST_ROWS", 8)
    monkeypatch.setattr(frames, "BLOCK_ROWS", 64)


def true_predictions(table):
    """Return those of a ridge regression with an intercept, by least squares."""
    features = table.features() - table.features().mean(axis=0)
    stacked = np.vstack([features, np.eye(features.shape[1])])
    targets = np.append(table.y - table.y.mean(), np.zeros(features.shape[1]))
    return features @ np.linalg.lstsq(stacked, targets, rcond=None)[0] + table.y.mean()


def predictions(table, form, parts, comm, folder):
    """Return the predictions for all rows in their original order, from a model of these parts."""
    if form in FRAMES:
        own = np.array_split(np.concatenate(parts), comm.size)[comm.rank]
        model = Ridge(comm=comm, distributed=True).fit(table.frame(form, own), table.y[own])
        return model.predict(table.frame(form, np.arange(table.n_rows)))
    source = {"source": folder, "missing": table.marks} if table.marks else folder
    model = Ridge(comm=comm).fit(source, "y")
    samples = NewSamples(
        DataConfig(source=str(folder)), Preparation(encoding=model.encoding_.to_array()), len(model.coef_)
    )
    found = (
        np.concatenate([start()().features @ model.coef_ for _, lane in samples.lanes() for _, start in lane])
        + model.intercept_
    )
    return found[np.argsort(np.concatenate(parts))]


def outcome(capsys, *arguments):
    """Return the predictions or None, and all messages."""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        try:
            found, said = predictions(*arguments), ""
        except (InputError, ValueError) as error:
            found, said = None, str(error)
    return found, "\n".join([said, capsys.readouterr().err, *(str(one.message) for one in caught)])


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
def test_order_form_cut_and_ranks_change_no_prediction(session, capsys, monkeypatch):
    world, faults, n_right = session.comm.plain, [], 0
    comms = [world.Split(world.rank < size, world.rank) for size in (1, 2, 3)]
    for seed in range(FIRST, FIRST + N_SEEDS):
        table, rng = Table(seed), np.random.default_rng([seed, 1])
        monkeypatch.setattr(evidence, "MAX_WORDS", 1024 if table.serials or seed % 2 else 32)
        expected = true_predictions(table)
        with common_directory(session) as directory:
            for form in (*FILES, str(rng.choice(FRAMES))):
                outcomes = []
                for number in range(N_ORDERS):
                    size, folder = rng.integers(1, 4), directory / f"{form} {number}"
                    cuts = np.sort(rng.choice(np.arange(1, table.n_rows), rng.integers(5), replace=False))
                    parts = np.split(table.order(rng), cuts)
                    if world.rank == 0 and form in FILES:
                        table.write(folder, form, parts)
                    session.barrier()
                    if world.rank < size:
                        outcomes.append(outcome(capsys, table, form, parts, comms[size - 1], folder))
                if world.rank == 0:
                    faults += [f"seed {seed}, {form}: {fault}" for fault in faults_in(outcomes, table, form, expected)]
                    n_right += sum(is_same(found, expected) for found, _ in outcomes)
    with capsys.disabled():
        if world.rank == 0 and "GOCO_TABLE_SEEDS" in os.environ:
            print(f"{n_right} of {4 * N_ORDERS * N_SEEDS} fits gave the true model; {len(faults)} faults")
    faults, n_right = world.bcast((faults, n_right))
    assert not faults, "\n".join(faults)
    assert n_right > 2 * N_ORDERS * N_SEEDS


def is_same(one, other):
    return one is other or (one is not None and other is not None and np.allclose(one, other, rtol=0, atol=1e-4))


def faults_in(outcomes, table, form, expected):
    causes = [(name, column.causes[form]) for name, column in table.columns.items() if form in column.causes]
    for found, said in outcomes:
        is_explained = any(repr(name) in line and cause in line for name, cause in causes for line in said.splitlines())
        if not is_same(found, expected) and not is_explained:
            yield f"{'refused' if found is None else 'other predictions'} with {list(table.columns)}: {said.strip()!r}"
    if not all(is_same(found, outcomes[0][0]) for found, _ in outcomes):
        yield f"the order, the cut or the ranks matter: {[said.strip() for _, said in outcomes]}"
