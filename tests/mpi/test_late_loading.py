"""Runs and fits that begin without a rank that reads slowly, or lack the memory for their rows."""

import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from goco_mpi import LogisticRegression, LogisticRegressionCV, train
from goco_mpi.cli.main import main
from goco_mpi.data import parsed_source, readers, slow_readers
from goco_mpi.data.files import text_files
from goco_mpi.data.load import HeldRows
from goco_mpi.data.readers.tables import TableSource
from goco_mpi.data.samples import Samples
from goco_mpi.errors import InputError
from goco_mpi.mpi import large_messages, shared_tasks
from goco_mpi.mpi.standby.fit_ranks import FitRanks
from goco_mpi.record import memory

pytestmark = pytest.mark.mpi(min_size=2)


@pytest.fixture
def table(session, tmp_path, monkeypatch):
    """Write a table of many small blocks, and return its experiment."""
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 600)
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)

    def write(unlabelled=()):
        path, rng = session.comm.bcast(tmp_path) / "table.csv", np.random.default_rng(0)
        lines = ["x,kind,label"]
        for row, x in enumerate(rng.normal(3.0, 2.0, 900)):
            lines.append(f"{x:.3f},k{rng.integers(40)},{'' if row in unlabelled else int(x + rng.logistic() > 3.0)}")
        session.from_root(lambda: path.write_text("\n".join(lines)))
        data = {"source": str(path), "target": "label", "standardize": True, "test_fraction": 0.2}
        return {"data": data, "model": {"kind": "logistic"}, "record": {"every": 2}}

    return write


def slow_reader(monkeypatch, slow, joins=False):
    """Let a rank read nothing before the others have ended, unless it joins. Return whether it has read, by attempt."""
    read_until, has_read = HeldRows.read_until, []

    def read(rows, has_ended):
        if rows.unread:
            while not joins and not has_ended():
                time.sleep(0.001)
            read_until(rows, lambda: not joins)
            has_read.append(not rows.unread)

    monkeypatch.setattr(slow_readers, "_probe", lambda source, group: 100.0 if group.rank == slow else 1.0)
    monkeypatch.setattr(HeldRows, "read_until", read)
    return has_read


ENTRIES = {
    "run": lambda experiment, out: train(experiment, out=out).x,
    "fit": lambda experiment, out: LogisticRegression().fit(experiment["data"]["source"], "label").coef_,
    "recorded fit": lambda experiment, out: (
        LogisticRegressionCV(Cs=[1e-4, 1.0, 1e4], cv=2, class_weight="balanced", standardize=True, out=out)
        .fit(experiment["data"]["source"], "label")
        .coef_
    ),
}


@pytest.mark.variants("all")
@pytest.mark.parametrize(("slow", "joins"), [(0, False), (1, True)])
@pytest.mark.parametrize("entry", ENTRIES)
def test_training_ends_without_a_slow_reader(session, table, tmp_path, monkeypatch, entry, slow, joins):
    experiment, out = table(), session.comm.bcast(tmp_path) / "out"
    expected = ENTRIES[entry](experiment, None)
    has_read, reads = slow_reader(monkeypatch, slow, joins), []
    read = Samples.read
    monkeypatch.setattr(Samples, "read", lambda *given, **named: (read(*given, **named), reads.append(1))[0])
    np.testing.assert_array_equal(ENTRIES[entry](experiment, out), expected)
    assert set(has_read) == ({joins} if session.rank == slow else set())
    assert bool(reads) == (joins or session.rank != slow)


@pytest.mark.parametrize("entry", ["run", "fit"])
def test_rows_beyond_the_memory_are_refused_before_they_are_read(table, monkeypatch, entry):
    monkeypatch.setattr(memory, "MIN_CHECKED_BYTES", 10_000)
    monkeypatch.setattr(memory, "node_bytes", lambda: 10_000)
    monkeypatch.delattr(Samples, "read")
    with pytest.raises(InputError, match=r"table\.csv' needs at least .* of memory in the job"):
        ENTRIES[entry](table(), None)


def test_no_rank_leaves_a_fit_while_another_reads(session, table, monkeypatch):
    experiment, read_until, together, calls = table(), HeldRows.read_until, FitRanks.together, []

    def read(rows, has_ended):  # the late rank reads when the others have ended
        while rows.unread and not has_ended():
            time.sleep(0.001)
        read_until(rows, lambda: False)
        calls.append("read")

    slow_reader(monkeypatch, 1)
    monkeypatch.setattr(HeldRows, "read_until", read)
    monkeypatch.setattr(FitRanks, "together", lambda *given: (together(*given), calls.append("meeting")))
    found = ENTRIES["fit"](experiment, None)
    Path(experiment["data"]["source"]).unlink(missing_ok=True)
    assert calls[-2:] == ["read", "meeting"]
    assert len(set(session.gather(found.tobytes()))) == 1


@pytest.mark.medium
@pytest.mark.parametrize(("slow", "joins", "rounds"), [(0, False, 100), (1, False, 4), (1, True, 100)])
def test_a_late_rank_does_not_change_the_result(session, table, tmp_path, monkeypatch, slow, joins, rounds):
    experiment, out = table() | {"rounds": rounds}, session.comm.bcast(tmp_path) / "run"
    expected = train(experiment)
    late = slow_reader(monkeypatch, slow, joins)
    found = train(experiment, out=out)
    assert late == [joins] * (session.rank == slow)
    assert found.status == expected.status
    np.testing.assert_array_equal(found.x, expected.x)
    for name in ("round", "loss", "test_score"):
        assert [row[name] for row in found.history] == pytest.approx([row[name] for row in expected.history])
    if session.root:
        assert main(["replay", str(out)]) == main(["report", str(out)]) == 0


def test_a_rank_that_joins_late_computes_the_same_pieces(session, table, monkeypatch):
    experiment = table()
    expected = train(experiment)
    monkeypatch.setattr(slow_readers, "_probe", lambda source, group: 100.0 * (group.rank == 1))

    def after_round(round_, x):  # rank 0 stands still, so that the shards that it shares with rank 1 need that rank
        if (session.rank, round_) == (0, 1):
            session.comm.recv(source=1)
        elif (session.rank, round_) == (1, 4):
            session.comm.send(None, 0)

    np.testing.assert_array_equal(train(experiment, callback=after_round).x, expected.x)


def test_a_late_rank_neither_sends_nor_receives_rows(session, table, monkeypatch):
    experiment, parse, receive = table(), TableSource.parse, parsed_source.ParsedSource.receive
    parsed, groups = [], []
    monkeypatch.setattr(TableSource, "parse", lambda *given: (parsed.append(given[1]), parse(*given))[1])
    monkeypatch.setattr(TableSource, "receive", lambda *given: (groups.append(given[2].size), receive(*given))[1])
    slow_reader(monkeypatch, 1)
    assert train(experiment).success
    assert groups == [session.size - 1] * (session.rank != 1)
    of_ranks = session.gather(parsed)
    of_others = [block for rank, blocks in enumerate(of_ranks) if rank != 1 for block in blocks]
    assert sorted(of_others) == sorted({*of_others, *of_ranks[1]})  # each block once, also those of the late rank


def test_the_only_holder_of_a_shard_is_never_late(table, monkeypatch):
    monkeypatch.setattr(slow_readers, "_probe", lambda source, group: 100.0 * (group.rank == 1))
    monkeypatch.delattr(HeldRows, "read_until")
    assert train(table() | {"placement": {"replication": 1}}).success


@pytest.mark.medium
def test_parsing_in_shared_tasks_finds_the_same_rows(table, monkeypatch):
    expected = train(table())
    monkeypatch.setattr(parsed_source, "TASK_BYTES", 100)
    np.testing.assert_array_equal(train(table()).x, expected.x)
    with pytest.raises(InputError, match="2 missing values in 900 rows, the first in row 280 "):
        train(table(unlabelled=(280, 890)))


def test_no_rank_waits_between_importing_arrow_and_parsing(table, monkeypatch):
    experiment, calls = table(), []

    def note(module, name):
        function = getattr(module, name)

        def noted(*arguments):
            calls.append(arguments[0] if name == "_reader" else name)
            return function(*arguments)

        monkeypatch.setattr(module, name, noted)

    note(readers, "_reader")
    note(large_messages, "all_values")
    note(shared_tasks, "share_tasks")
    monkeypatch.setattr(parsed_source, "TASK_BYTES", 100)
    train(experiment)
    assert calls[calls.index("share_tasks") - 1] == "tables:TableSource"


def test_a_slow_first_read_makes_a_rank_late(session, monkeypatch, capsys):
    experiment = {"data": {"source": "synthetic_regression", "standardize": True}, "model": {"kind": "least_squares"}}
    expected = train(experiment)
    clock = iter([0.0, 10.0 if session.rank == 1 else 1.0])
    monkeypatch.setattr(slow_readers, "time", SimpleNamespace(perf_counter=clock.__next__))
    monkeypatch.setattr(slow_readers, "MIN_PROBE_BYTES", 1)
    monkeypatch.setattr(slow_readers, "notify", print)
    np.testing.assert_array_equal(train(experiment).x, expected.x)
    assert ("slow to read: rank 1." in capsys.readouterr().out) == session.root
