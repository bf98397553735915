"""The status files of a running job."""

import os
from pathlib import Path

import pytest

from goco_mpi.record import status_files

VALUES = {"host": "n\u00f6de7", "state": "running", "round": 12, "suspects": list(range(40))}


def test_writes_per_second_are_limited() -> None:
    for n_ranks in (1, 8, 100, 1000, 10_000):
        assert status_files.period_s(n_ranks) >= status_files.PERIOD_S
        assert n_ranks / status_files.period_s(n_ranks) <= status_files.WRITES_PER_S


def test_status_contains_latest_values_of_each_rank(tmp_path: Path) -> None:
    directory = status_files.directory_of(tmp_path / "new" / "run")
    assert status_files.read(directory) is None
    status_files.begin(directory, {"n_ranks": 3, "rounds": 50})
    for rank in (0, 2):
        status_files.write(directory, rank, {**VALUES, "round": rank})
    status_files.write(directory, 2, {**VALUES, "round": 40})
    (directory / "rank1").write_text("half")
    found = status_files.read(directory)
    assert found is not None
    assert (found.job["n_ranks"], found.job["rounds"]) == (3, 50)
    assert {rank: one.values for rank, one in found.ranks.items()} == {
        0: {**VALUES, "round": 0},
        2: {**VALUES, "round": 40},
    }
    os.utime(directory / "rank0", (1000.0, 1000.0))
    found = status_files.read(directory)
    assert found is not None
    assert found.ranks[0].time_s == 1000.0


def test_new_job_removes_status_of_earlier_job(tmp_path: Path) -> None:
    directory = tmp_path / "run.status"
    status_files.begin(directory, {"n_ranks": 3})
    status_files.write(directory, 1, VALUES)
    (directory / ".rank2.0123456789ab").write_text("half")  # of a rank that was killed while it wrote
    status_files.begin(directory, {"n_ranks": 2})
    found = status_files.read(directory)
    assert found is not None
    assert found.ranks == {}
    status_files.end(directory)
    status_files.end(directory)
    assert list(tmp_path.iterdir()) == []
    assert status_files.read(directory) is None


def test_other_files_are_not_deleted(tmp_path: Path) -> None:
    directory = tmp_path / "run.status"
    directory.mkdir()
    (directory / "thesis.tex").write_text("years of work")
    status_files.begin(directory, {"n_ranks": 2})
    status_files.write(directory, 1, VALUES)
    status_files.end(directory)
    assert [path.name for path in directory.iterdir()] == ["thesis.tex"]


def test_missing_directory_is_not_created(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        status_files.write(tmp_path / "run.status", 0, VALUES)
    assert list(tmp_path.iterdir()) == []


def test_unwritable_directory_is_ignored(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    status_files.begin(tmp_path / "file" / "run.status", {"n_ranks": 2})
    status_files.end(tmp_path / "file" / "run.status")
    assert (tmp_path / "file").read_text() == ""


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"schema_version": 99, "n_ranks": 1}', '{"schema_version": 1}'])
def test_invalid_job_file_is_ignored(tmp_path: Path, text: str) -> None:
    (tmp_path / "job").write_text(text)
    assert status_files.read(tmp_path) is None
