"""A resumed run has the history of its earlier jobs, also if they crashed, and never that of another run."""

import json
import os
import shutil
from unittest import mock

import numpy as np
import pytest
from experiment_tables import plain

from goco_mpi import train
from goco_mpi.record import checkpoint_files
from goco_mpi.record.run_directory import read_run
from goco_mpi.run.checkpoint.checkpoint_writer import CheckpointWriter

pytestmark = pytest.mark.mpi(min_size=2)
METHODS = {
    "goco": {"kind": "goco", "late_gradients": "wait", "message_deadline_s": float("inf")},
    "allreduce": {"kind": "allreduce"},
    "lbfgs": {"kind": "lbfgs"},
}


class Jobs:
    """Runs the jobs of one run directory."""

    def __init__(self, session, out):
        self.session, self.out = session, out

    def run(self, rounds, kind="allreduce", out=None, force=False, **tables):
        experiment = plain({"method": METHODS[kind], "checkpoint": {"every": 2}})
        tables = {**experiment, "rounds": rounds, "record": {"every": 1}, **tables}
        return train(tables, out=out or self.out, resume=not force, force=force)

    def crash(self, rounds, **options):
        """Run a job that leaves its checkpoints and its snapshots, and the record that was there before."""
        kept = self.out.with_name("kept")
        self.on_root(lambda: self.out.exists() and shutil.copytree(self.out, kept))
        with mock.patch.object(CheckpointWriter, "clean_up"):
            self.run(rounds, **options)
        self.on_root(lambda: (shutil.rmtree(self.out), kept.exists() and kept.rename(self.out)))

    def snapshot_files(self):
        self.session.barrier()
        return self.session.from_root(lambda: sorted(checkpoint_files.directory_of(self.out).glob("*.snapshots")))

    def cut_snapshots(self, ranks, part):
        """Keep only the first part of the files of some ranks."""
        files = self.snapshot_files()[ranks]
        self.on_root(lambda: [os.truncate(file, int(part * file.stat().st_size)) for file in files])

    def on_root(self, function):
        self.session.barrier()
        self.session.from_root(function)

    def change_record(self, change):
        def edit():
            run = read_run(self.out).run
            change(run)
            (self.out / "run.json").write_text(json.dumps(run))

        self.on_root(edit)


@pytest.fixture
def jobs(session, tmp_path):
    return Jobs(session, session.comm.bcast(tmp_path) / "run")


def rounds_of(result):
    return [row["round"] for row in result.history]


@pytest.mark.parametrize("kind", list(METHODS))
def test_three_jobs_have_the_history_of_one(jobs, kind):
    whole = jobs.run(12, kind, out=jobs.out.with_name("whole"))
    *_, last = [jobs.run(rounds, kind) for rounds in (6, 8, 12)]
    record = read_run(jobs.out)
    assert rounds_of(last) == record.history["round"].tolist() == rounds_of(whole)
    assert record.history["loss"] == pytest.approx([row["loss"] for row in whole.history], rel=1e-9)
    assert record.history["wall_s"].tolist() == sorted(record.history["wall_s"])
    assert "rows_missing_before" not in record.run["result"]
    assert jobs.run(12, kind).history == last.history


@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", list(METHODS))
def test_crashed_jobs_keep_their_rows(jobs, kind):
    whole = jobs.run(12, kind, out=jobs.out.with_name("whole"))
    jobs.crash(5, kind=kind)
    jobs.crash(8, kind=kind)
    found = jobs.run(12, kind)
    assert rounds_of(found) == rounds_of(whole)
    for name in ("loss", "test_score", "consensus_distance"):
        values, expected = (np.array([row[name] for row in run.history], float) for run in (found, whole))
        np.testing.assert_allclose(values, expected, rtol=1e-9, atol=1e-14)
    for name in ("wall_s", "bytes_sent", "shard_gradients"):
        assert [row[name] for row in found.history] == sorted(row[name] for row in found.history)
    assert "rows_missing_before" not in read_run(jobs.out).run["result"]
    assert not jobs.snapshot_files()


def test_rows_of_a_crashed_job_follow_the_recorded_ones(jobs):
    jobs.run(4)
    jobs.crash(8)
    assert rounds_of(jobs.run(10)) == list(range(11))
    assert "rows_missing_before" not in read_run(jobs.out).run["result"]


@pytest.mark.variants("all")
@pytest.mark.parametrize("part", [0.0, 0.5])
@pytest.mark.parametrize("kind", ["allreduce", "lbfgs"])
def test_other_ranks_replace_damaged_snapshots(jobs, kind, part):
    whole = jobs.run(12, kind, out=jobs.out.with_name("whole"))
    jobs.crash(8, kind=kind)
    jobs.cut_snapshots(slice(1), part)
    found = jobs.run(12, kind)
    assert rounds_of(found) == rounds_of(whole)
    assert [row["loss"] for row in found.history] == pytest.approx([row["loss"] for row in whole.history], rel=1e-9)


def assert_true_rows(jobs, found):
    true = {row["round"]: row for row in jobs.run(12, out=jobs.out.with_name("whole")).history}
    for name in ("loss", "bytes_sent"):
        expected = [true[round_][name] for round_ in rounds_of(found)]
        assert [row[name] for row in found.history] == pytest.approx(expected, rel=1e-9)


def test_another_interval_gives_no_row_before_the_checkpoint(jobs):
    jobs.crash(7, record={"every": 4})
    found = jobs.run(12, record={"every": 5})
    assert rounds_of(found) == [0, 4, 10, 12]
    assert_true_rows(jobs, found)


def test_a_rank_without_snapshots_adds_no_row(jobs):
    jobs.crash(7, record={"every": 4})
    jobs.cut_snapshots(slice(1), 0.9)
    found = jobs.run(12, record={"every": 4})
    assert rounds_of(found) == [0, 4, 8, 12]
    assert_true_rows(jobs, found)


def test_costs_count_on_if_the_checkpoint_lacks_a_rank(jobs):
    jobs.crash(8, kind="goco")
    jobs.on_root(lambda: [one.unlink() for one in checkpoint_files.directory_of(jobs.out).glob("*/rank00001.npz")])
    found = jobs.run(12, "goco")
    for name in ("bytes_sent", "shard_gradients"):
        assert [row[name] for row in found.history] == sorted(row[name] for row in found.history)


def test_a_rank_without_snapshots_adds_no_later_parameters(jobs):
    whole = jobs.run(12, "goco", out=jobs.out.with_name("whole"))
    jobs.crash(8, kind="goco")
    jobs.cut_snapshots(slice(1), 0.0)
    first = jobs.run(12, "goco").history[0]
    assert (first["round"], first["consensus_distance"]) == (0, 0.0)
    assert first["loss"] == pytest.approx(whole.history[0]["loss"], rel=1e-12)


def test_rows_without_any_snapshots_are_marked_as_missing(jobs):
    jobs.run(2)
    jobs.crash(10)
    jobs.cut_snapshots(slice(None), 0.5)
    jobs.run(12)
    assert rounds_of(jobs.run(14)) == [0, 1, 2, 10, 11, 12, 13, 14]
    assert read_run(jobs.out).run["result"]["rows_missing_before"] == [10]


def test_rows_of_a_replaced_run_are_not_taken(jobs):
    jobs.run(8)
    jobs.crash(4, force=True)
    jobs.cut_snapshots(slice(None), 0.0)
    assert rounds_of(jobs.run(10)) == list(range(4, 11))


def test_rows_after_an_older_checkpoint_are_replaced(jobs):
    jobs.run(8)
    newest = checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(jobs.out))[0]
    jobs.on_root(lambda: checkpoint_files.remove_checkpoint(newest.path))
    assert rounds_of(jobs.run(10)) == list(range(11))
    assert max(read_run(jobs.out).run["result"]["resumed_from"]["rounds"]) < 8


@pytest.mark.parametrize(
    ("result", "rounds"), [({"provisional": True}, range(9)), ({"lost": "shard 1"}, range(4, 9))], ids=str
)
def test_only_evaluated_rows_of_all_shards_are_taken(jobs, result, rounds):
    jobs.run(4)
    jobs.change_record(lambda run: run["result"].update(result))
    assert rounds_of(jobs.run(8)) == list(rounds)


def test_last_row_of_a_provisional_record_is_not_taken_after_a_crash(jobs):
    jobs.run(4)
    jobs.change_record(lambda run: run["result"].update(provisional=True))
    jobs.crash(8)
    jobs.cut_snapshots(slice(None), 0.0)
    assert rounds_of(jobs.run(10)) == [0, 1, 2, 3, 8, 9, 10]


def test_the_keys_of_the_record_may_change(jobs):
    jobs.run(2, "goco")
    found = jobs.run(4, "goco", record={"every": 1, "rank_loss": True, "optimum": True})
    assert [row["rank_loss"] is None for row in found.history] == [True, True, False, False, False]
    record = read_run(jobs.out)
    first, constant, lowest = (record.run["result"][f"loss_{name}"] for name in ("start", "reference", "optimum"))
    assert record.history["suboptimality"][0] == pytest.approx((first - lowest) / (constant - lowest), rel=1e-12)
    assert not any("rank_loss" in row for row in jobs.run(6, "goco").history)
