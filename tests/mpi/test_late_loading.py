"""Runs that begin without a rank that reads slowly."""

import time
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest

from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.data import parsed_source, readers
from goco_mpi.data.files import text_files
from goco_mpi.data.samples import Samples
from goco_mpi.errors import InputError
from goco_mpi.mpi import large_messages, shared_tasks
from goco_mpi.mpi.run import late_loading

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


@pytest.mark.medium
@pytest.mark.parametrize(("slow", "joins", "rounds"), [(0, False, 100), (1, False, 4), (1, True, 100)])
def test_a_late_rank_does_not_change_the_result(session, table, tmp_path, monkeypatch, slow, joins, rounds):
    experiment, out = table() | {"rounds": rounds}, session.comm.bcast(tmp_path) / "run"
    expected = train(experiment)
    read_until, late = late_loading.read_until, []

    def read(has_ended, local, source):
        late.append(reads.call_count)
        while not joins and not has_ended():
            time.sleep(0.001)
        read_until(lambda: not joins, local, source)
        late[-1] = reads.call_count - late[-1]

    monkeypatch.setattr(late_loading, "_probe", lambda source, group: 100.0 if group.rank == slow else 1.0)
    monkeypatch.setattr(late_loading, "read_until", read)
    reads, read_later = mock.Mock(), Samples.read_later
    monkeypatch.setattr(
        Samples, "read_later", lambda *arguments, **named: (read_later(*arguments, **named), reads())[0]
    )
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
    monkeypatch.setattr(late_loading, "_probe", lambda source, group: 100.0 * (group.rank == 1))

    def after_round(round_, x):  # rank 0 stands still, so that the shards that it shares with rank 1 need that rank
        if (session.rank, round_) == (0, 1):
            session.comm.recv(source=1)
        elif (session.rank, round_) == (1, 4):
            session.comm.send(None, 0)

    np.testing.assert_array_equal(train(experiment, callback=after_round).x, expected.x)


def test_the_only_holder_of_a_shard_is_never_late(table, monkeypatch):
    monkeypatch.setattr(late_loading, "_probe", lambda source, group: 100.0 * (group.rank == 1))
    monkeypatch.delattr(late_loading, "load_without")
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
    monkeypatch.setattr(late_loading, "time", SimpleNamespace(perf_counter=clock.__next__))
    monkeypatch.setattr(late_loading, "MIN_PROBE_BYTES", 1)
    monkeypatch.setattr(late_loading, "notify", print)
    np.testing.assert_array_equal(train(experiment).x, expected.x)
    assert ("slow to read: rank 1." in capsys.readouterr().out) == session.root
