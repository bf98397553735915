"""Load data on several ranks, each with its own shards, and compare with one process that has all data."""

import gc
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from experiment_tables import changed
from resumption import common_directory
from test_against_simulator import assert_equals_simulation, experiment

from goco_mpi import train
from goco_mpi.config.reading import parse_config
from goco_mpi.data.problem import load_problem
from goco_mpi.data.readers import open_source
from goco_mpi.data.store_writer import make_store
from goco_mpi.errors import InputError
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.mpi.session import Session
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment
from goco_mpi.simulate.replay_run import replay

GENERATED = {
    "synthetic_regression": "least_squares",
    "synthetic_classification": "softmax",
    "synthetic_sparse": "logistic",
}


def generated(size: int, source: str, **tables: Any) -> dict[str, Any]:
    synthetic = {"n_samples": 700, "n_features": 9, "n_classes": 2, "heterogeneity": 0.5}
    data = {"source": source, "partition": "in_order", "test_fraction": 0.3, "synthetic": synthetic}
    return changed(experiment(size, data=data, model={"kind": GENERATED[source]}), **tables)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("partition", ["in_order", "by_label", "dirichlet"])
@pytest.mark.parametrize("source", GENERATED)
def test_runs_on_distributed_data_match_the_simulator(source: str, partition: str, session: Session) -> None:
    data = {"partition": partition, "synthetic": {"heterogeneity": 0.5 if partition == "in_order" else 0.0}}
    raw = generated(session.size, source, data=data)
    with open_source(parse_config(raw).data, 3) as opened:
        assert not opened.on_root
    assert_equals_simulation(raw)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("source", ["breast_cancer", "synthetic_sparse"])
def test_the_distributed_optimum_is_that_of_all_samples(source: str, session: Session) -> None:
    raw = experiment(session.size, rounds=5, record={"optimum": True})
    if source != "breast_cancer":
        raw = generated(session.size, source, rounds=5, record={"optimum": True})
    config = parse_config(raw)
    outcome = train_experiment(session, config, Control())
    if outcome is not None:
        assert outcome.loss_optimum == pytest.approx(load_problem(config).optimum(), rel=1e-12)


@pytest.mark.mpi(min_size=1)
def test_a_run_on_distributed_data_can_be_replayed(session: Session) -> None:
    config = parse_config(generated(session.size, "synthetic_sparse", inject={"kind": "none"}))
    with common_directory(session) as directory:
        outcome = train_experiment(session, config, Control())
        if outcome is not None:
            write_run(directory / "run", config, {}, outcome, force=False)
            found = replay(read_run(directory / "run"))
            assert found.agrees, found.differences


@pytest.mark.mpi(min_size=1)
def test_the_record_has_bytes_and_memory_of_each_rank(session: Session) -> None:
    with common_directory(session) as directory:
        file = directory / "data.npz"
        if session.rank == 0:
            rng = np.random.default_rng(0)
            np.savez_compressed(file, features=rng.standard_normal((900, 4)), targets=rng.standard_normal(900))
        session.barrier()
        raw = experiment(session.size, rounds=3, data={"source": str(file)}, model={"kind": "least_squares"})
        outcome = train_experiment(session, parse_config(raw), Control())
        if outcome is None:
            return
        # Rank 0 reads a compressed file, and sends the shards.
        read = [row["bytes_read"] for row in outcome.ranks]
        assert 0.8 * file.stat().st_size < read[0] < 1.5 * file.stat().st_size
        assert read[1:] == [0] * (session.size - 1)
        for row in outcome.ranks:
            assert 0.0 < row["load_s"] < 60.0
            assert 10.0 < row["peak_mib"] < 2000.0
        write_run(directory / "run", parse_config(raw), {}, outcome, force=False)
        columns = read_run(directory / "run").ranks
        assert [row["bytes_read"] for row in columns] == read
        assert all(row["peak_mib"] > 10.0 and row["load_s"] > 0.0 for row in columns)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", ["npy", "store"])
def test_a_rank_only_reads_the_bytes_of_its_shards(kind: str, session: Session) -> None:
    rng = np.random.default_rng(0)
    n, width, shards = 9600, 16, 12  # the shards are larger than the gaps that a reader also reads to save calls
    with common_directory(session) as directory:
        if session.rank == 0:
            np.save(directory / "features.npy", rng.standard_normal((n, width)))
            np.save(directory / "targets.npy", rng.standard_normal(n))
        session.barrier()
        data = {"source": str(directory / "features.npy"), "target": str(directory / "targets.npy")}
        data |= {"shards": shards, "partition": "in_order", "test_fraction": 0.0}
        if kind == "store":
            if session.rank == 0:
                make_store(parse_config({"data": data}).data, 0, directory / "store", force=False, origin={})
            session.barrier()
            data = {"source": str(directory / "store"), **{key: data[key] for key in list(data)[2:]}}
        raw = experiment(session.size, rounds=3, data=data, model={"kind": "least_squares"})
        outcome = train_experiment(session, parse_config(raw), Control())
        for row in [] if outcome is None else outcome.ranks:
            mine = row["rows"] * (width + 1) * 8
            assert session.size <= 2 or row["rows"] < n
            # A rank also reads headers, and rank 0 reads the manifest of a store.
            assert mine <= row["bytes_read"] <= mine + 4096
        if kind == "store":
            session.barrier()
            if session.rank == 0:
                with (directory / "store" / "features.npy").open("r+b") as file:
                    file.seek(-100, 2)  # in the last shard, which only some ranks read
                    file.write(b"\x00" * 8)
            session.barrier()
            with pytest.raises(InputError, match=r"checksum of features.npy in shard 11") as caught:
                train_experiment(session, parse_config(raw), Control())
            assert caught.value.agreed


@pytest.mark.mpi(min_size=1)
def test_invalid_data_raise_the_same_error_on_all_ranks(session: Session) -> None:
    for data, words in (
        ({"synthetic": {"n_samples": 10}, "test_fraction": 0.0, "shards": 11}, "data.shards must be at most"),
        ({"source": str(Path("nowhere.svm"))}, "There is no file 'nowhere.svm'"),
    ):
        with pytest.raises(InputError, match=words) as caught:
            train_experiment(
                session, parse_config(generated(session.size, "synthetic_regression", data=data)), Control()
            )
        assert caught.value.agreed
        assert len(set(session.comm.allgather(str(caught.value)))) == 1


@pytest.mark.parametrize("path", [{}, {"penalty": "l2", "count": 2, "folds": 2}])
def test_a_run_frees_its_rows_without_the_garbage_collector(path):
    def n_rows_objects():
        return sum(type(one) is WeightedRows for one in gc.get_objects())

    gc.collect()
    gc.disable()
    try:
        before = n_rows_objects()
        train({"data": {"source": "breast_cancer"}, "model": {"kind": "logistic"}, "path": path})
        assert n_rows_objects() == before
    finally:
        gc.enable()
