"""A resumed run has the history of its earlier jobs, as far as they have recorded it, and never that of another run."""

import json
import shutil

import pytest

from goco_mpi import train
from goco_mpi.record import checkpoint_files
from goco_mpi.record.run_directory import read_run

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
        experiment = {"data": {"source": "digits"}, "method": METHODS[kind], "checkpoint": {"every": 2}, "edition": 2}
        tables = {**experiment, "rounds": rounds, "record": {"every": 1}, **tables}
        return train(tables, out=out or self.out, resume=not force, force=force)

    def crash(self, rounds, **options):
        """Run a job that leaves its checkpoints, and the record that was there before."""
        kept = self.out.with_name("kept")
        self.on_root(lambda: self.out.exists() and shutil.copytree(self.out, kept))
        self.run(rounds, **options)
        self.on_root(lambda: (shutil.rmtree(self.out), kept.exists() and kept.rename(self.out)))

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


def test_rows_of_crashed_jobs_are_marked_as_missing(jobs):
    jobs.run(2)
    jobs.crash(6)
    jobs.crash(10)
    jobs.run(12)
    assert rounds_of(jobs.run(14)) == [0, 1, 2, 10, 11, 12, 13, 14]
    assert read_run(jobs.out).run["result"]["rows_missing_before"] == [10]


def test_rows_of_a_replaced_run_are_not_taken(jobs):
    jobs.run(8)
    jobs.crash(4, force=True)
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
    assert rounds_of(jobs.run(10)) == [0, 1, 2, 3, 8, 9, 10]


def test_the_keys_of_the_record_may_change(jobs):
    jobs.run(2, "goco")
    found = jobs.run(4, "goco", record={"every": 1, "rank_loss": True, "optimum": True})
    assert [row["rank_loss"] is None for row in found.history] == [True, True, False, False, False]
    assert read_run(jobs.out).history["suboptimality"][0] == 1.0
    assert not any("rank_loss" in row for row in jobs.run(6, "goco").history)
