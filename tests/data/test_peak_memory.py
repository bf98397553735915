"""The estimates of memory, beside the arrays of loaded rows and beside a real run."""

import sys

import pytest
from experiment_tables import plain_config
from measured_memory import compare, is_close

from benchmarks.peer_programs.job_tables import write_clicks
from goco_mpi.data import readers
from goco_mpi.data.problem import load_problem
from goco_mpi.linear.objectives.features import nbytes
from goco_mpi.linear.objectives.matrix import Matrix, with_csr_sums


@pytest.mark.medium
@pytest.mark.variants(3)
@pytest.mark.parametrize("keys", [{"reader_options": ["csr_rows"]}, {}, {"max_categories": 256}])
def test_the_choice_of_copies_knows_the_size_of_rows(tmp_path, monkeypatch, keys):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    write_clicks(path := tmp_path / "t.csv", 10_000, 0, "target")
    config = plain_config({"data": {"source": str(path), "test_fraction": 0.0, **keys}})
    rows = load_problem(config).train
    is_csr = "reader_options" in keys
    stored = nbytes(rows.features) if is_csr else rows.features.numbers.nbytes + rows.features.positions.nbytes
    expected = stored + Matrix(with_csr_sums(rows.features)).tiles.n_bytes  # as with an L1 penalty
    assert readers.shared_bytes(config.data, 0, config) == pytest.approx(expected, rel=0.15)


@pytest.mark.medium
@pytest.mark.skipif(sys.platform != "linux", reason="the constants are those of Linux")
@pytest.mark.parametrize("case", ["clicks", "npy"])
def test_check_predicts_the_peak_memory_within_a_third(tmp_path, mpiexec, case):
    assert is_close(*compare(case, 1, 150_000, tmp_path, mpiexec))
