"""``goco report --timeline``: the trace of a real run, in the format of Perfetto."""

import itertools
import json
import shutil
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.record.events import NONE
from goco_mpi.record.run_directory import read_run, read_tables
from goco_mpi.report.timeline import MIXED, trace

N_RANKS, ROUNDS, SLOW = 4, 40, 2
NEIGHBORS = {rank: sorted({(rank - 1) % N_RANKS, (rank + 1) % N_RANKS}) for rank in range(N_RANKS)}
EXPERIMENT = f"""\
seed = 3
rounds = {ROUNDS}
[data]
source = "synthetic"
shards = 8
[data.synthetic]
n_samples = 400
n_features = 6
[model]
kind = "least_squares"
[topology]
kind = "ring"
[method]
preconditioned = false
[inject]
kind = "slow"
ranks = [{SLOW}]
factor = 8.0
work_s = 2e-3
[record]
timeline = true
"""
WAITING = ["method.gradient_deadline_s=inf", "method.message_deadline_s=inf"]
SLICES = ["compute", "wait", "mix"]

Event = dict[str, Any]
Runner = Callable[..., Path]


@pytest.fixture(scope="module")
def recorded(run_experiment: Runner) -> Path:
    """A run with a slow rank. On a busy machine any other rank can be late too."""
    return run_experiment("recorded")


@pytest.fixture(scope="module")
def scripted(run_experiment: Runner) -> Path:
    """Four rounds in step. Their events and timeline are rewritten, as if only one message of the slow rank came."""
    path = run_experiment("scripted", "rounds=4", *WAITING)
    tables = {name: read_tables(path, name) for name in ("events", "timeline")}
    for rank in NEIGHBORS[SLOW]:
        place, times = NEIGHBORS[rank].index(SLOW), tables["timeline"][rank]
        arrivals, suspects = np.hsplit(times[:, MIXED + 1 :], 2)
        tables["events"][rank][:-1, 2 + place] = 0  # the step whose vector is used
        arrivals[:, place] = arrivals[0, place]
        suspects[2:, place] = True
    for name, of_ranks in tables.items():
        np.savez(path / f"{name}.npz", **{f"rank{rank}": table for rank, table in enumerate(of_ranks)})
    return path


@pytest.fixture(scope="module")
def events(recorded: Path) -> list[Event]:
    """The trace that the command wrote."""
    file = recorded.parent / "traces" / "timeline.json"  # a directory that is not there yet
    assert main(["report", str(recorded), "--timeline", str(file)]) == 0
    document = json.loads(file.read_text())
    assert document["displayTimeUnit"] == "ms"
    found: list[Event] = document["traceEvents"]
    return found


def tenths(event: Event, key: str) -> int:
    """Return a time in tenths of a microsecond, the resolution of the trace."""
    value: int = round(10 * event[key])
    assert 10 * event[key] == pytest.approx(value, abs=1e-3)
    return value


def slices(events: list[Event], rank: int) -> list[Event]:
    """Return the slices of a rank in the order of the file."""
    return [event for event in events if event["ph"] == "X" and event["tid"] == rank]


def test_report_prints_path_of_timeline(recorded: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "t.json"
    assert main(["report", str(recorded), "--timeline", str(file)]) == 0
    printed, said = capsys.readouterr()
    assert said == ""
    assert f"timeline in {file}: open it with https://ui.perfetto.dev" in printed
    assert json.loads(file.read_text()) == trace(read_run(recorded))


def test_every_rank_is_a_named_thread(recorded: Path, events: list[Event]) -> None:
    names = [event for event in events if event["ph"] == "M" and event["name"] == "thread_name"]
    hosts = read_run(recorded).run["environment"]["hosts"]
    assert [(event["tid"], event["args"]["name"]) for event in names] == [
        (rank, f"rank {rank} ({hosts[rank]})") for rank in range(N_RANKS)
    ]
    processes = [event for event in events if event["ph"] == "M" and event["name"] == "process_name"]
    assert len(processes) == 1
    assert "recorded" in processes[0]["args"]["name"]
    assert {event["pid"] for event in events} == {0}
    assert {event["tid"] for event in events if "tid" in event} == set(range(N_RANKS))
    assert {event["ph"] for event in events} == {"M", "X", "s", "f"}


@pytest.mark.parametrize("rank", range(N_RANKS))
def test_step_has_slices_compute_wait_and_mix(recorded: Path, events: list[Event], rank: int) -> None:
    table = read_tables(recorded, "events")[rank][:-1]  # the last row is not a step
    found = slices(events, rank)
    # On a busy machine any rank may skip all rounds, but some rank makes each.
    assert sum(len(rows) - 1 for rows in read_tables(recorded, "events")) >= ROUNDS
    assert [event["name"] for event in found] == SLICES * len(table)
    for step, (round_, point, *used) in enumerate(table.tolist()):
        compute, wait, mix = (event["args"] for event in found[3 * step : 3 * step + 3])
        for details in (compute, wait, mix):
            assert (details["round"], details["step"]) == (round_, step)
        assert compute["gradient taken at step"] == point
        expected = {str(j): s for j, s in zip(NEIGHBORS[rank], used, strict=True) if s != NONE}
        assert mix["steps used of ranks"] == expected
        assert set(wait["not waited for"]) <= set(NEIGHBORS[rank])


@pytest.mark.parametrize("rank", range(N_RANKS))
def test_slices_of_a_rank_have_no_gap_or_overlap(events: list[Event], rank: int) -> None:
    # Perfetto drops a slice that overlaps the one before, be it by a tenth of a microsecond.
    found = slices(events, rank)
    assert all(tenths(event, "ts") >= 0 for event in found)
    for before, after in itertools.pairwise(found):
        assert tenths(before, "dur") >= 0
        assert tenths(before, "ts") + tenths(before, "dur") == tenths(after, "ts")


def test_slices_are_as_long_as_recorded_times(recorded: Path, events: list[Event]) -> None:
    # The gradients of the slow rank last 16 ms at least, rounds in the middle of them included.
    for row in read_run(recorded).ranks:
        found = slices(events, int(row["rank"]))
        wait_s = sum(event["dur"] for event in found if event["name"] == "wait") / 1e6
        assert wait_s == pytest.approx(row["wait_s"], rel=1e-3, abs=1e-4)
    mine = slices(events, SLOW)
    gradients = {event["args"]["gradient taken at step"] for event in mine[::3]} - {NONE}
    assert sum(event["dur"] for event in mine) >= 16e3 * len(gradients)


def test_compute_slices_contain_the_injected_delay(scripted: Path) -> None:
    computes = slices(trace(read_run(scripted))["traceEvents"], SLOW)[::3]
    assert [event["dur"] >= 16e3 for event in computes] == [True] * 4


def flows(events: list[Event]) -> list[tuple[Event, Event]]:
    """Return starts and ends of arrows in pairs, after checking that they are complete."""
    starts = {event["id"]: event for event in events if event["ph"] == "s"}
    ends = {event["id"]: event for event in events if event["ph"] == "f"}
    assert Counter(event["id"] for event in events if event["ph"] in "sf") == dict.fromkeys(starts, 2)
    assert set(starts) == set(ends)
    return [(starts[number], ends[number]) for number in starts]


def test_every_mixed_vector_has_one_arrow(recorded: Path, events: list[Event]) -> None:
    tables = read_tables(recorded, "events")
    expected = Counter(
        (j, rank)
        for rank, table in enumerate(tables)
        for place, j in enumerate(NEIGHBORS[rank])
        for step in set(table[:-1, 2 + place].tolist())
        if step not in (NONE, len(tables[j]) - 1)  # a shutdown message has no times
    )
    pairs = flows(events)
    assert Counter((start["tid"], end["tid"]) for start, end in pairs) == expected
    assert len(pairs) > ROUNDS
    for start, end in pairs:
        assert (start["name"], start["cat"]) == (end["name"], end["cat"])  # Perfetto pairs them by these and the id
        assert end["bp"] == "e"  # the arrow ends in the enclosing slice, not at the next one


@pytest.mark.medium
def test_resumed_run_continues_numbers_of_steps(run_experiment: Runner) -> None:
    settings = ["checkpoint.every=10", "inject.kind=none", *WAITING]
    run_experiment("resumed", f"rounds={ROUNDS // 2}", *settings)
    path = run_experiment("resumed", f"rounds={ROUNDS}", *settings, resume=True)
    tables, found = read_tables(path, "events"), trace(read_run(path))["traceEvents"]
    first = ROUNDS - (len(tables[0]) - 1)
    assert first >= 10
    for rank in range(N_RANKS):
        assert [event["args"]["step"] for event in slices(found, rank)[::3]] == list(range(first, ROUNDS))
    pairs = flows(found)
    # In one step the vector of each neighbour was sent before the checkpoint, or there was none.
    assert len(pairs) >= 2 * N_RANKS * (ROUNDS - first - 1)
    for start, end in pairs:
        assert tenths(start, "ts") <= tenths(end, "ts")


def test_arrow_ends_after_its_start(events: list[Event]) -> None:
    # All ranks are on one node, and read the same clock.
    for start, end in flows(events):
        assert tenths(end, "ts") >= tenths(start, "ts")


def test_arrows_start_and_end_inside_slices(recorded: Path, events: list[Event]) -> None:
    offers = {rank: {tenths(event, "ts") for event in slices(events, rank)[1::3]} for rank in range(N_RANKS)}
    for start, end in flows(events):
        assert min(abs(tenths(start, "ts") - offer) for offer in offers[start["tid"]]) <= 1
        first, *_, last = slices(events, end["tid"])
        assert tenths(first, "ts") <= tenths(end, "ts") <= tenths(last, "ts") + tenths(last, "dur")


def test_vector_arrives_before_it_is_mixed(recorded: Path) -> None:
    # The newest arrival may be of a vector that is even newer.
    tables, times = read_tables(recorded, "events"), read_tables(recorded, "timeline")
    for table, when in zip(tables, times, strict=True):
        assert len(when) == len(table) - 1
        for place in range(2):
            used, arrived = table[:-1, 2 + place], when[:, 3 + place]
            assert (arrived[used != NONE] <= when[used != NONE, 2]).all()
            assert (np.diff(arrived[~np.isnan(arrived)]) >= 0).all()


def test_times_never_decrease(recorded: Path) -> None:
    for when in read_tables(recorded, "timeline"):
        assert when.dtype == np.float64
        assert when.shape[1] == 3 + 2 * 2
        assert (np.diff(when[:, :3].ravel()) >= 0).all()
        assert set(np.unique(when[:, 5:])) <= {0.0, 1.0}


@pytest.mark.medium
def test_rank_with_an_endless_gradient_is_recorded_as_a_suspect(run_experiment: Runner) -> None:
    # On a complete graph, whichever rank goes ahead is its neighbour.
    found = trace(read_run(run_experiment("endless", "inject.factor=1e6", "topology.kind=complete")))["traceEvents"]
    assert any(SLOW in event["args"]["not waited for"] for event in found if event["name"] == "wait")


def test_trace_names_the_suspects_of_each_wait(scripted: Path) -> None:
    found = trace(read_run(scripted))["traceEvents"]
    for rank in range(N_RANKS):
        suspects = [SLOW] if rank in NEIGHBORS[SLOW] else []
        assert [wait["args"]["not waited for"] for wait in slices(found, rank)[1::3]] == [[], [], suspects, suspects]


@pytest.mark.parametrize(
    ("round_", "of_slow"),
    [
        (0, ["yes", "of this round", ""]),
        (1, ["yes", "1 round old", "not there when the wait ended"]),
        (3, ["no", "3 rounds old", "a suspect since round 1, when it missed the deadline"]),
    ],
)
def test_round_table_says_who_was_not_waited_for(
    scripted: Path, round_: int, of_slow: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["report", str(scripted), "--round", str(round_)]) == 0
    lines = [line for line in capsys.readouterr().out.splitlines() if "│" in line]
    assert [[cell.strip() for cell in line.split("│")[1:-1]] for line in lines] == [
        [str(rank), str(neighbor), *(of_slow if neighbor == SLOW else ["yes", "of this round", ""])]
        for rank in range(N_RANKS)
        for neighbor in NEIGHBORS[rank]
    ]


def test_round_table_refuses_wrong_options(recorded: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["report", str(recorded), "--round", "1000"]) == 2
    assert "--round must be a round" in capsys.readouterr().err
    assert main(["report", str(recorded), "--round", "0", "--html", "page.html"]) == 2
    assert "Run goco report twice" in capsys.readouterr().err


@pytest.mark.medium
def test_allreduce_has_slices_but_no_arrows(run_experiment: Runner, tmp_path: Path) -> None:
    out = run_experiment("allreduce", "method.kind=allreduce", "inject.work_s=0", "rounds=10")
    assert main(["report", str(out), "--timeline", str(tmp_path / "t.json")]) == 0
    events = json.loads((tmp_path / "t.json").read_text())["traceEvents"]
    assert [len(slices(events, rank)) for rank in range(N_RANKS)] == [3 * 10] * N_RANKS
    assert flows(events) == []


@pytest.mark.medium
def test_missing_events_or_times_are_reported(
    run_experiment: Runner, recorded: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    untimed = run_experiment("untimed", "record.timeline=false", "rounds=5", "inject.work_s=0")
    assert not (untimed / "timeline.npz").exists()
    without_events, broken = tmp_path / "without_events", tmp_path / "broken"
    shutil.copytree(recorded, without_events)
    (without_events / "events.npz").unlink()
    shutil.copytree(recorded, broken)
    (broken / "timeline.npz").write_bytes(b"It was a bright cold day in April")
    for out, words in (
        (untimed, "record.timeline"),
        (without_events, "has no events"),
        (broken, "timeline.npz' is damaged"),
    ):
        file = tmp_path / "t.json"
        assert main(["report", str(out), "--timeline", str(file)]) == 2
        said = capsys.readouterr().err
        assert words in said
        assert said.startswith("goco: ")
        assert said.count("\n") == 1
        assert not file.exists()


def test_unwritable_file_prints_one_line(recorded: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "file").write_text("")
    for place in (tmp_path, tmp_path / "file" / "t.json"):
        assert main(["report", str(recorded), "--timeline", str(place)]) == 2
        said = capsys.readouterr().err
        assert "--timeline" in said
        assert said.count("\n") == 1
