"""Runs and fits that begin without a rank that is slow or stuck in the loading, or lack the memory for their rows."""

import contextlib
import math
import threading
from types import SimpleNamespace

import numpy as np
import pytest
import unequal_nodes
from experiment_tables import plain

from goco_mpi import LogisticRegression, LogisticRegressionCV, train
from goco_mpi.cli.main import main
from goco_mpi.core.exchange.wait_policy import WaitPolicy
from goco_mpi.data import load, parsed_source, readers, slow_readers
from goco_mpi.data.files import text_files
from goco_mpi.data.readers.tables import TableSource
from goco_mpi.data.samples import Samples
from goco_mpi.errors import InputError
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.membership.timely_ranks import TimelyRanks
from goco_mpi.mpi.process import polling
from goco_mpi.record import memory
from goco_mpi.run import same_data
from goco_mpi.run.gossip.preconditioner_set_up import PreconditionerSetUp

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
        return {"data": data, "model": {"kind": "logistic", "search": False}, "record": {"every": 2}}

    return write


def slow_processor(monkeypatch, session, slow):
    unequal_nodes.pretend(10.0 if session.rank == slow else 1.0, patch=monkeypatch.setattr)


def is_in_first_look():
    return threading.current_thread().name == "goco-first-answer"


def forbid_reader(monkeypatch):
    """Let this rank use a reader only for the first look, for which nobody waits."""
    reader = readers._reader

    def of_first_look(*given):
        assert is_in_first_look()
        return reader(*given)

    monkeypatch.setattr(readers, "_reader", of_first_look)


def noted_blocks(monkeypatch):
    """Return a list that gets the blocks which this rank parses in the loading."""
    parsed, parse = [], TableSource.parse

    def noted_parse(*given):
        if not is_in_first_look():
            parsed.append(given[1])
        return parse(*given)

    monkeypatch.setattr(TableSource, "parse", noted_parse)
    return parsed


@contextlib.contextmanager
def stuck(session, folder, rank, owner, name):
    """Hold a rank in a function until the others have trained, also in the first look. They give up on it at once."""
    flag, gate, comm = session.comm.bcast(folder) / "stuck", [], session.comm.Dup()
    have_trained = threading.Event()

    def arrive():
        if not gate:
            gate.append(comm.Ibarrier())

    def wait():
        if is_in_first_look():
            have_trained.wait()
        elif not gate:
            flag.touch()
            arrive()
            polling.wait(gate[0])

    def prefix(owner, name, first):
        function = getattr(owner, name)
        patch.setattr(owner, name, lambda *given, **named: (first(), function(*given, **named))[1])

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TimelyRanks, "_overdue", lambda _, awaited, *__: awaited & {rank} if flag.exists() else set())
        if session.rank == rank:
            prefix(owner, name, wait)
        else:
            prefix(Members, "meet", arrive)
            prefix(Members, "together", arrive)
        yield
    arrive()
    polling.wait(gate[0])
    have_trained.set()
    comm.Free()
    assert flag.exists()


ENTRIES = {
    "run": lambda experiment, out: train(experiment, out=out).x,
    "fit": lambda experiment, out: LogisticRegression().fit(experiment["data"]["source"], "label").coef_,
    "recorded fit": lambda experiment, out: (
        LogisticRegressionCV(Cs=[1e-4, 1.0, 1e4], cv=2, class_weight="balanced", standardize=True, out=out)
        .fit(experiment["data"]["source"], "label")
        .coef_
    ),
}


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("slow", [0, 1])
@pytest.mark.parametrize("entry", ENTRIES)
def test_training_ends_without_a_slow_rank_which_parses_nothing(session, table, tmp_path, monkeypatch, entry, slow):
    experiment, out = table(), session.comm.bcast(tmp_path) / "out"
    expected = ENTRIES[entry](experiment, None)
    slow_processor(monkeypatch, session, slow)
    if session.rank == slow:
        forbid_reader(monkeypatch)
    needs_it = (entry, slow) == ("recorded fit", 0)
    with contextlib.nullcontext() if needs_it else stuck(session, tmp_path, slow, TimelyRanks, "to_late"):
        np.testing.assert_array_equal(ENTRIES[entry](experiment, out), expected)


@pytest.mark.medium
def test_a_rank_that_was_slow_in_an_earlier_fit_loads_a_small_table(session, table, monkeypatch):
    experiment, tries = table(), []
    with monkeypatch.context() as patch:
        slow_processor(patch, session, 1)
        expected = ENTRIES["fit"](experiment, None)
    monkeypatch.setattr(slow_readers, "leave_out_idle_ranks", tries.append)
    np.testing.assert_array_equal(ENTRIES["fit"](experiment, None), expected)
    assert not tries


MOMENTS = {
    "import": (readers, "_reader"),
    "parsing": (TableSource, "parse"),
    "sending": (TableSource, "part_of"),
    "encoding": (TableSource, "encode"),
    "closing": (TableSource, "close"),
}


@pytest.mark.variants(5)
@pytest.mark.parametrize("moment", MOMENTS)
@pytest.mark.parametrize(("entry", "rank"), [("run", 0), ("run", 1), ("fit", 0), ("recorded fit", 1)])
def test_training_ends_without_a_stuck_rank(session, table, tmp_path, entry, rank, moment):
    experiment, out = table(), session.comm.bcast(tmp_path) / "out"
    expected = ENTRIES[entry](experiment, None)
    with stuck(session, tmp_path, rank if session.size > 2 else 1, *MOMENTS[moment]):
        np.testing.assert_array_equal(ENTRIES[entry](experiment, out), expected)


@pytest.mark.medium
def test_rank_0_sends_a_small_table_without_a_stuck_rank(session, table, tmp_path, monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 1 << 20)
    expected = train(experiment := table())
    with stuck(session, tmp_path, 1, TimelyRanks, "scatter"):
        found = train(experiment)
    np.testing.assert_array_equal(found.x, expected.x)
    assert found.history[-1]["test_score"] == pytest.approx(expected.history[-1]["test_score"])


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("rank", [0, 1])
def test_a_run_resumes_without_a_stuck_rank(session, table, tmp_path, monkeypatch, rank):
    monkeypatch.setattr(same_data, "stamp_of_files", lambda _: None)
    expected, out, rounds = train(table()), session.comm.bcast(tmp_path) / "out", []
    experiment = table() | {"checkpoint": {"every": 1}}
    assert train(experiment | {"rounds": 4}, out=out).nit < expected.nit
    with stuck(session, tmp_path, rank if session.size > 2 else 1, same_data, "_test_parts"):
        found = train(experiment, out=out, resume=True, callback=lambda round_, x: rounds.append(round_))
    np.testing.assert_allclose(found.x, expected.x, atol=1e-5)
    assert 1 not in rounds


def test_the_parameters_of_a_slow_rank_are_compared(session, table, monkeypatch):
    slow_processor(monkeypatch, session, 1)
    with pytest.raises(ValueError, match="rank 1 has C = 2"):
        LogisticRegression(C=1 + (session.rank == 1)).fit(table()["data"]["source"], "label")


@pytest.mark.parametrize("entry", ["run", "fit"])
def test_rows_beyond_the_memory_are_refused_before_they_are_read(table, monkeypatch, entry):
    monkeypatch.setattr(memory, "MIN_CHECKED_BYTES", 10_000)
    monkeypatch.setattr(memory, "node_bytes", lambda: 10_000)
    monkeypatch.delattr(Samples, "read")
    with pytest.raises(InputError, match=r"table\.csv' needs at least .* of memory in the job"):
        ENTRIES[entry](table(), None)


@pytest.mark.medium
@pytest.mark.parametrize(("slow", "joins", "rounds"), [(0, False, 100), (1, False, 4), (1, True, 100)])
def test_a_late_rank_does_not_change_the_result(session, table, tmp_path, monkeypatch, slow, joins, rounds):
    experiment, out = table() | {"rounds": rounds}, session.comm.bcast(tmp_path) / "run"
    expected = train(experiment)
    slow_processor(monkeypatch, session, slow)
    with contextlib.nullcontext() if joins else stuck(session, tmp_path, slow, TimelyRanks, "to_late"):
        found = train(experiment, out=out)
    assert found.status == expected.status
    np.testing.assert_array_equal(found.x, expected.x)
    for name in ("round", "loss", "test_score"):
        assert [row[name] for row in found.history] == pytest.approx([row[name] for row in expected.history])
    if session.root:
        assert main(["replay", str(out)]) == main(["report", str(out)]) == 0


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("form", ["scaled", "compact", "dense"])
def test_a_rank_that_joins_late_computes_the_same_pieces(session, table, monkeypatch, form):
    monkeypatch.setattr("goco_mpi.data.row_size.ALWAYS_TILED_COLUMNS", 1)
    experiment = table()
    experiment["data"] |= {"standardize": form == "scaled", "ignore": ["kind"] * (form == "dense")}
    expected = train(experiment)
    slow_processor(monkeypatch, session, 1)

    def after_round(round_, x):  # rank 0 stands still, so that the shards that it shares with rank 1 need that rank
        if (session.rank, round_) == (0, 1):
            session.comm.recv(source=1)
        elif (session.rank, round_) == (1, 4):
            session.comm.send(None, 0)

    np.testing.assert_array_equal(train(experiment, callback=after_round).x, expected.x)


def test_the_others_parse_the_blocks_of_a_slow_reader_again(session, table, monkeypatch):
    experiment, receive = table(), parsed_source.ParsedSource.receive
    parsed, groups = noted_blocks(monkeypatch), []
    monkeypatch.setattr(TableSource, "receive", lambda *given: (groups.append(given[2].size), receive(*given))[1])
    unequal_nodes.pretend_slow_reader(monkeypatch, 1)
    assert train(experiment).success
    assert groups == [session.size - 1] * (session.rank != 1)
    of_ranks = session.gather(parsed)
    of_others = [block for rank, blocks in enumerate(of_ranks) if rank != 1 for block in blocks]
    assert sorted(of_others) == sorted({*of_others, *of_ranks[1]})  # each block once, also those of the late rank


def test_the_only_holder_of_a_shard_is_never_late(session, table, monkeypatch):
    slow_processor(monkeypatch, session, 1)
    monkeypatch.setattr(TimelyRanks, "bypass", None)
    assert train(table() | {"placement": {"replication": 1}}).success


@pytest.mark.medium
def test_parsing_in_shared_tasks_finds_the_same_rows(table, monkeypatch):
    expected = train(table())
    monkeypatch.setattr(parsed_source, "TASK_BYTES", 100)
    np.testing.assert_array_equal(train(table()).x, expected.x)
    with pytest.raises(InputError, match="2 missing values in 900 rows, the first in row 280 "):
        train(plain(table(unlabelled=(280, 890))))


def test_no_rank_waits_between_importing_arrow_and_parsing(table, monkeypatch):
    experiment, calls = table(), []

    def note(module, name):
        function = getattr(module, name)

        def noted(*arguments):
            if not is_in_first_look():
                calls.append(arguments[0] if name == "_reader" else name)
            return function(*arguments)

        monkeypatch.setattr(module, name, noted)

    note(readers, "_reader")
    note(TimelyRanks, "gather")
    note(TimelyRanks, "share_tasks")
    monkeypatch.setattr(parsed_source, "TASK_BYTES", 100)
    train(experiment)
    assert "gather" not in calls[calls.index("tables:TableSource") : calls.index("share_tasks")]


def test_a_slow_first_read_makes_a_rank_late(session, monkeypatch, capsys):
    experiment = {"data": {"source": "synthetic_regression", "standardize": True}, "model": {"kind": "least_squares"}}
    expected = train(experiment)
    clock = iter([0.0, 10.0 if session.rank == 1 else 1.0])
    monkeypatch.setattr(slow_readers, "time", SimpleNamespace(perf_counter=clock.__next__))
    monkeypatch.setattr(slow_readers, "MIN_PROBE_BYTES", 1)
    monkeypatch.setattr(load, "notify", print)
    np.testing.assert_array_equal(train(experiment).x, expected.x)
    assert ("slow to read: rank 1." in capsys.readouterr().out) == session.root


# --- gossip ---

GOSSIP = {"kind": "goco", "preconditioned": True, "average": True, "tolerance": 0.03}
METHODS = {
    "goco": GOSSIP,
    "minibatches": GOSSIP | {"batch_size": 30},
    "plain": {"kind": "goco", "learning_rate": 0.5, "tolerance": 0.03},
    "exact": {"kind": "goco_exact"},
}


def gossip_on(table, method=GOSSIP, **keys):
    """Return an experiment of gossip, and the loss at its optimum."""
    experiment = table() | {"model": {"kind": "logistic", "l2": 0.01, "refit": False}}
    return experiment | {"rounds": 2000, "method": method, **keys}, train(experiment).fun


def wait_for_working_ranks(monkeypatch, stuck_rank):
    """Let only the stuck rank be late. Another one may have the only working copy of a shard."""
    until = WaitPolicy.until

    def until_they_have_sent(policy, now):
        awaited = [one.receive for one in policy._neighbors if one.rank != stuck_rank]
        return math.inf if any(one in policy._missing for one in awaited) else until(policy, now)

    monkeypatch.setattr(WaitPolicy, "until", until_they_have_sent)


@pytest.mark.variants(3)
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize(("rank", "moment"), [(0, "import"), (1, "parsing"), (0, "sending"), (1, "encoding")])
def test_gossip_ends_without_a_stuck_rank(session, table, tmp_path, monkeypatch, rank, moment, method):
    (experiment, lowest), rank = gossip_on(table, METHODS[method]), rank if session.size > 2 else 1
    wait_for_working_ranks(monkeypatch, rank)
    with stuck(session, tmp_path, rank, *MOMENTS[moment]):
        found = train(experiment)
    assert lowest - 1e-9 <= found.fun <= 1.01 * lowest


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize("method", METHODS)
@pytest.mark.parametrize("slow", [0, 1])
def test_a_late_rank_parses_nothing_and_joins_the_gossip(session, table, tmp_path, monkeypatch, slow, method):
    (experiment, lowest), out = gossip_on(table, METHODS[method]), session.comm.bcast(tmp_path) / "run"
    experiment["record"] = {"every": 50}
    slow_processor(monkeypatch, session, slow)
    if session.rank == slow:
        forbid_reader(monkeypatch)

    def after_round(round_, x):  # the others stand still until the late rank has taken a round
        if session.rank == slow and not joined:
            joined.extend(comm.isend(None, rank) for rank in range(session.size) if rank != slow)
        elif session.rank != slow and round_ >= 3 and not joined:
            joined.append(comm.irecv(source=slow))
            while not polling.wait(joined[0], deadline=0.0):
                for set_up in set_ups:  # the late rank may still lack the preconditioner
                    set_up._answer()

    def start(set_up, rank, start=PreconditionerSetUp.start):
        set_ups.append(set_up)
        start(set_up, rank)

    comm, joined, set_ups = session.comm.plain, [], []
    monkeypatch.setattr(PreconditionerSetUp, "start", start)
    found = train(experiment, out=out, callback=after_round)
    monkeypatch.undo()
    assert lowest - 1e-9 <= found.fun <= 1.01 * lowest
    if session.root:
        assert main(["replay", str(out)]) == main(["report", str(out)]) == 0


@pytest.mark.medium
def test_gossip_resumes_without_a_stuck_rank(session, table, tmp_path, monkeypatch):
    monkeypatch.setattr(same_data, "stamp_of_files", lambda _: None)
    experiment, lowest = gossip_on(table, GOSSIP | {"learning_rate": 0.2}, checkpoint={"every": 1})
    out, rounds = session.comm.bcast(tmp_path) / "out", []
    assert train(experiment | {"rounds": 4}, out=out).status == 0
    wait_for_working_ranks(monkeypatch, 1)
    with stuck(session, tmp_path, 1, same_data, "_test_parts"):
        found = train(experiment, out=out, resume=True, callback=lambda round_, x: rounds.append(round_))
    assert lowest - 1e-9 <= found.fun <= 1.01 * lowest
    assert 1 not in rounds


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "keys",
    [
        pytest.param({"topology": {"kind": "star"}}, id="it joins the graph"),
        pytest.param({"placement": {"replication": 1}}, id="it has the only copies"),
        pytest.param({"method": GOSSIP | {"rates": "stated"}}, id="nobody takes over"),
    ],
)
def test_a_rank_that_gossip_needs_is_never_late(session, table, monkeypatch, keys):
    experiment, _ = gossip_on(table, rounds=3, **keys)
    slow_processor(monkeypatch, session, 0)
    monkeypatch.setattr(TimelyRanks, "bypass", None)
    assert train(experiment).nit == 3
