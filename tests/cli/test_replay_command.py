"""``goco replay`` with real runs, and with run directories that were changed."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from numpy.typing import NDArray

from goco_mpi import train
from goco_mpi.cli.main import main
from goco_mpi.config.reading import parse_config, recorded_config
from goco_mpi.errors import InputError
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.record.events import NONE
from goco_mpi.record.run_directory import FIRST_PARAMS, events_checksum, read_params, read_run, read_tables
from goco_mpi.simulate.replay_run import TOLERANCE, replay
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.timed import Network

N_RANKS, ROUNDS, SLOW = 4, 40, 2
TIMEOUT_S = 60
EXPERIMENT = f"""\
seed = 3
rounds = {ROUNDS}
[data]
source = "synthetic"
shards = 8
partition = "in_order"
[data.synthetic]
n_samples = 400
n_features = 6
heterogeneity = 1.0
[model]
kind = "least_squares"
[topology]
kind = "ring"
[method]
decay_rounds = 20.0
preconditioned = false
[inject]
kind = "slow"
ranks = [{SLOW}]
factor = 8.0
work_s = 2e-3
[record]
every = 10
"""

Tables = list[NDArray[np.int32]]
Runner = Callable[..., Path]


@pytest.fixture(scope="module")
def original(run_experiment: Runner) -> Path:
    """A run with a slow rank. Tests do not change it."""
    return run_experiment("original", "inject.factor=24")  # it must stand out on a busy machine, too


@pytest.fixture(scope="module")
def scripted(original: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The original run with the events and the parameters of simulated ranks, which do not depend on the machine.

    On a busy machine, a rank may only have messages that are too old to mix, or send the same vector twice. Another
    choice among such messages gives the same parameters.
    """
    run = Path(shutil.copytree(original, tmp_path_factory.mktemp("scripted") / "run"))

    class RecordedNetwork(Network):
        def run(self, *arguments: Any) -> Any:
            ended = super().run(*arguments)
            write_tables(run, [events.table for events in ended.events])
            np.save(run / "params.npy", ended.stacked_params)
            return ended

    config = recorded_config(read_run(run).run["config"]).with_keys({"inject.factor": 8.0})
    simulate_in_time(config, N_RANKS, network=partial(RecordedNetwork, record_events=True))
    assert replay(read_run(run)).agrees
    return run


@pytest.fixture
def copy(scripted: Path, tmp_path: Path) -> Path:
    """A copy of the scripted run, which tests may change."""
    return Path(shutil.copytree(scripted, tmp_path / "copy"))


def write_tables(run: Path, tables: Tables, checksum: bool = True) -> None:
    """Replace the events of a run and, by default, their checksum."""
    arrays: dict[str, Any] = {f"rank{rank}": table for rank, table in enumerate(tables)}
    np.savez_compressed(run / "events.npz", **arrays)
    if checksum:
        document = json.loads((run / "run.json").read_text())
        document["result"]["events_sha256"] = events_checksum(tables)
        (run / "run.json").write_text(json.dumps(document))


def assert_replays(run: Path, capsys: pytest.CaptureFixture[str], n_steps: int | None = None) -> None:
    assert main(["replay", str(run)]) == 0
    printed, said = capsys.readouterr()
    assert said == ""
    assert printed.count("\n") == 1
    n_steps = n_steps or sum(len(table) - 1 for table in read_tables(run, "events"))
    assert printed.startswith(f"{run}: {n_steps} steps of {N_RANKS} ranks replayed; the largest difference is ")
    assert printed.endswith("within 1e-12\n")


def refusal(run: Path, code: int, capsys: pytest.CaptureFixture[str]) -> str:
    """Return the error message of a failed replay."""
    assert main(["replay", str(run)]) == code
    said = capsys.readouterr().err
    assert said.startswith("goco: ")
    assert said.count("\n") == 1
    return said


def test_run_with_failed_ranks_is_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    document = json.loads((copy / "run.json").read_text())
    document["result"]["failed_ranks"] = [{"rank": rank, "round": 7, "noticed": {"0": 7}} for rank in (1, 2)]
    (copy / "run.json").write_text(json.dumps(document))
    assert "cannot be replayed: the events of ranks 1 and 2 are missing" in refusal(copy, 2, capsys)


@pytest.mark.parametrize("warm", [False, True])
def test_other_number_of_features_is_refused(copy: Path, warm: bool, capsys: pytest.CaptureFixture[str]) -> None:
    document = json.loads((copy / "run.json").read_text())
    document["config"]["data"]["synthetic"]["n_features"] += 1  # as where the file that the run read has been replaced
    (copy / "run.json").write_text(json.dumps(document))
    if warm:
        np.save(copy / FIRST_PARAMS, np.zeros(read_params(copy).shape[1]))
    assert "have changed since the run" in refusal(copy, 1, capsys)


def test_replay_gives_recorded_parameters(original: Path) -> None:
    # In a separate process, as a user runs it.
    done = subprocess.run(
        [sys.executable, "-m", "goco_mpi", "replay", str(original)],
        env={**os.environ, "OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert (done.returncode, done.stderr) == (0, "")
    assert f"of {N_RANKS} ranks replayed" in done.stdout
    assert done.stdout.endswith("within 1e-12\n")


@pytest.mark.parametrize("run", ["original", "scripted"])
def test_original_run_was_asynchronous(run: str, request: pytest.FixtureRequest) -> None:
    # The slow rank falls behind, and vectors of other rounds are mixed. Otherwise a replay would prove little.
    tables = read_tables(request.getfixturevalue(run), "events")
    assert all(table[-1, 0] == ROUNDS for table in tables)
    slow, others = tables[SLOW], [table for rank, table in enumerate(tables) if rank != SLOW]
    # On a busy machine, one of the others can fall as far behind.
    assert (slow[:, 1] != NONE).sum() < 0.6 * max((table[:, 1] != NONE).sum() for table in others)
    of_other_rounds = sum(
        tables[j][step, 0] != table[row, 0]
        for rank, table in enumerate(tables)
        for place, j in enumerate(sorted({(rank - 1) % N_RANKS, (rank + 1) % N_RANKS}))
        for row, step in enumerate(table[:, 2 + place])
        if step != NONE
    )
    assert of_other_rounds > 5


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(
    "settings",
    [
        ["method.late_gradients=partial"],
        ["method.late_gradients=reuse"],
        ["method.late_messages=skip", "topology.kind=complete", "inject.message_loss=0.3"],
        ["method.kind=allreduce"],
        ["method.kind=allreduce", "method.solver=lbfgs"],
        ["stop.target_loss=5.0", "rounds=100000"],
        ["method.kind=allreduce", "stop.target_loss=5.0", "rounds=100000"],
        ["stop.time_limit_s=0.2", "rounds=100000"],
    ],
    ids=" ".join,
)
def test_every_method_can_be_replayed(
    run_experiment: Runner, settings: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    out = run_experiment("_".join(settings).replace("/", ""), *settings)
    assert_replays(out, capsys)
    result = json.loads((out / "run.json").read_text())["result"]
    stopped = [setting.split("=")[0] for setting in settings if setting.startswith("stop.")]
    assert result["stopped_by"] == (stopped[0].removeprefix("stop.") if stopped else "rounds")
    assert np.abs(np.load(out / "params.npy")).max() > 0.1  # something was learned


@pytest.mark.medium
def test_a_run_with_stated_rates_replays(run_experiment: Runner, capsys: pytest.CaptureFixture[str]) -> None:
    out = run_experiment("all_slow", f"inject.ranks={list(range(N_RANKS))}", "rounds=5", "method.rates=stated")
    assert_replays(out, capsys)


@pytest.mark.parametrize("rule", ["solver", "stated_rates", "table_tiles", "long_table_tiles"])
def test_a_run_with_other_rules_is_refused(copy: Path, rule: str, capsys: pytest.CaptureFixture[str]) -> None:
    document = json.loads((copy / "run.json").read_text())
    document["environment"]["goco_mpi"] = "0.5.0"
    (copy / "run.json").write_text(json.dumps(document))
    assert_replays(copy, capsys)  # the rules decide, not the number of the release
    document["environment"][rule] -= 1
    (copy / "run.json").write_text(json.dumps(document))
    assert "is from goco 0.5.0. Replay it with that version. Reports and" in refusal(copy, 2, capsys)


@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", ["lbfgs", "goco", "allreduce"])
def test_a_run_resumed_from_another_version_is_refused(
    tmp_path: Path, kind: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    method = {"kind": kind} | ({"preconditioned": False} if kind == "goco" else {})  # else it needs no second job
    tables = {"data": {"source": "digits"}, "method": method, "checkpoint": {"every": 100}}
    for rounds in (3, 6):
        train(tables | {"rounds": rounds}, out=tmp_path / "run", resume=True)
    assert replay(read_run(tmp_path / "run")).agrees
    capsys.readouterr()
    monkeypatch.setattr("goco_mpi.__version__", "99.0")
    assert "resumed from a checkpoint of another version" in refusal(tmp_path / "run", 2, capsys)


def test_several_runs_can_be_replayed(original: Path, copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    params = np.load(copy / "params.npy")
    params[1] *= 1.0 + 1e-9
    np.save(copy / "params.npy", params)
    assert main(["replay", str(original), str(copy), str(original)]) == 1
    printed, said = capsys.readouterr()
    assert [line.split()[-2:] for line in printed.splitlines()] == [
        ["within", "1e-12"],
        ["beyond", "1e-12"],
        ["within", "1e-12"],
    ]
    assert said.count("\n") == 1


@pytest.mark.variants(2)
@pytest.mark.parametrize("column", [0, 1, 2, 3], ids=["round", "point", "used", "used"])
def test_changed_event_is_detected_by_checksum(copy: Path, column: int, capsys: pytest.CaptureFixture[str]) -> None:
    tables = read_tables(copy, "events")
    tables[1][5, column] += 1
    write_tables(copy, tables, checksum=False)
    assert "checksum" in refusal(copy, 1, capsys)


def test_exchanged_ranks_are_detected_by_checksum(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    tables = read_tables(copy, "events")
    write_tables(copy, [tables[1], tables[0], *tables[2:]], checksum=False)
    assert "checksum" in refusal(copy, 1, capsys)


def assert_caught(run: Path, tables: Tables, capsys: pytest.CaptureFixture[str]) -> None:
    """Check that changed events with a correct checksum are refused, or give other parameters."""
    write_tables(run, tables)
    said = refusal(run, 1, capsys)
    assert re.search("The events .*(inconsistent|invalid|not those of)|A run and its replay differ", said)
    assert "checksum" not in said


CHANGES = [-2, -1, 1, 3]


@pytest.mark.slow
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("rank", range(N_RANKS))
def test_other_used_vector_is_detected_without_checksum(
    copy: Path, rank: int, change: int, capsys: pytest.CaptureFixture[str]
) -> None:
    original = read_tables(copy, "events")
    rows = np.flatnonzero((original[rank][:, 2:] > 3).all(axis=1))
    for row in (rows[0], rows[len(rows) // 2], rows[-1]):
        for column in (2, 3):
            tables = [table.copy() for table in original]
            tables[rank][row, column] += change
            assert_caught(copy, tables, capsys)
            tables[rank][row, column] = NONE
            assert_caught(copy, tables, capsys)


@pytest.mark.variants(2)
@pytest.mark.parametrize("column", [0, 1], ids=["round", "point"])
@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("rank", range(N_RANKS))
def test_other_round_or_gradient_is_detected_without_checksum(
    copy: Path, rank: int, change: int, column: int, capsys: pytest.CaptureFixture[str]
) -> None:
    original = read_tables(copy, "events")
    rows = np.flatnonzero(original[rank][:, 1] > 1)  # with a gradient, or the step size would not matter
    for row in (rows[0], rows[len(rows) // 2], rows[-1]):
        tables = [table.copy() for table in original]
        tables[rank][row, column] += change
        assert_caught(copy, tables, capsys)
    tables[rank][rows[0], 1] = NONE
    assert_caught(copy, tables, capsys)


@pytest.mark.variants(2)
@pytest.mark.parametrize("rank", range(N_RANKS))
def test_missing_step_or_end_is_detected(copy: Path, rank: int, capsys: pytest.CaptureFixture[str]) -> None:
    original = read_tables(copy, "events")
    with_gradient = np.flatnonzero(original[rank][:, 1] != NONE)
    for row in (with_gradient[:2][-1], with_gradient[-1], len(original[rank]) - 1):  # the slow rank may have one
        tables = list(original)
        tables[rank] = np.delete(tables[rank], row, axis=0)
        assert_caught(copy, tables, capsys)


@pytest.mark.parametrize(
    "alter",
    [
        lambda table: table[:, :3],
        lambda table: table[:, :1],
        lambda table: table[0],
        lambda table: table[:0],
        lambda table: table[0, 0],
        lambda table: table[None],
        lambda table: np.hstack([table, table[:, 1:2]]),
        lambda table: table.astype(np.float64) + 0.25,
    ],
    ids=["column short", "one column", "one row", "empty", "number", "three axes", "column more", "no whole numbers"],
)
@pytest.mark.parametrize("kind", ["goco", "allreduce"])
def test_tables_of_wrong_shape_are_refused(
    copy: Path,
    alter: Callable[[NDArray[np.int32]], NDArray[np.int32]],
    kind: str,
    capsys: pytest.CaptureFixture[str],
) -> None:
    tables = read_tables(copy, "events")
    if kind == "allreduce":
        document = json.loads((copy / "run.json").read_text())
        document["config"]["method"]["kind"] = kind
        (copy / "run.json").write_text(json.dumps(document))
        rounds = np.arange(5, dtype=np.int32)
        tables = [np.column_stack([rounds, rounds])] * N_RANKS
    write_tables(copy, [alter(table) for table in tables])
    assert main(["replay", str(copy)]) in (1, 2)
    said = capsys.readouterr().err
    assert said.startswith("goco: ")
    assert said.count("\n") == 1


def test_events_of_other_number_of_ranks_are_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_tables(copy, read_tables(copy, "events")[:3])
    assert "events of 3 ranks, but parameters of 4" in refusal(copy, 1, capsys)


@pytest.mark.variants(2)
@pytest.mark.parametrize("rank", range(N_RANKS))
@pytest.mark.parametrize("change", [1e-9, -1e-9])
def test_changed_parameters_are_detected(
    copy: Path, rank: int, change: float, capsys: pytest.CaptureFixture[str]
) -> None:
    params = np.load(copy / "params.npy")
    params[rank] *= 1.0 + change
    np.save(copy / "params.npy", params)
    assert "A run and its replay differ" in refusal(copy, 1, capsys)
    found = replay(read_run(copy))
    assert not found.agrees
    assert int(found.differences.argmax()) == rank
    assert found.differences[rank] == pytest.approx(1e-9, rel=1e-2)


def test_single_changed_parameter_is_detected(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    params = np.load(copy / "params.npy")
    params[3, 2] += 100 * TOLERANCE * np.abs(params[3]).max()
    np.save(copy / "params.npy", params)
    assert "A run and its replay differ" in refusal(copy, 1, capsys)


def test_infinite_parameters_are_detected(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    params = np.load(copy / "params.npy")
    params[0, 0] = np.nan
    np.save(copy / "params.npy", params)
    refusal(copy, 1, capsys)


@pytest.mark.variants(2)
@pytest.mark.parametrize(
    "change",
    [
        {"seed": 4},
        {"method": {"decay_rounds": 30.0}},
        {"model": {"l2": 0.5}},
        {"data": {"synthetic": {"n_samples": 500}}},
    ],
    ids=str,
)
def test_changed_config_is_detected(copy: Path, change: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    document = json.loads((copy / "run.json").read_text())
    for name, value in change.items():
        if isinstance(value, dict):
            document["config"][name] |= value
        else:
            document["config"][name] = value
    parse_config(document["config"])  # a possible one
    (copy / "run.json").write_text(json.dumps(document))
    assert main(["replay", str(copy)]) == 1
    assert capsys.readouterr().err.count("\n") == 1


def test_run_without_events_file_is_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (copy / "events.npz").unlink()
    assert "has no events" in refusal(copy, 2, capsys)


@pytest.mark.parametrize("content", [b"", b"PK", b"It was a bright cold day in April", b"\x93NUMPY\x01\x00v\x00{"])
def test_events_of_other_format_are_refused(copy: Path, content: bytes, capsys: pytest.CaptureFixture[str]) -> None:
    (copy / "events.npz").write_bytes(content)
    said = refusal(copy, 2, capsys)
    assert "events.npz" in said
    assert "damaged" in said


def test_array_instead_of_archive_is_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with (copy / "events.npz").open("wb") as file:
        np.save(file, np.zeros((3, 4), dtype=np.int32))
    assert "damaged" in refusal(copy, 2, capsys)


def test_archive_of_other_arrays_is_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    np.savez(copy / "events.npz", rank0=np.zeros((3, 4), np.int32), rank2=np.zeros((3, 4), np.int32))
    assert "damaged" in refusal(copy, 2, capsys)


def test_truncated_events_are_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    whole = (copy / "events.npz").read_bytes()
    for length in range(0, len(whole), max(1, len(whole) // 40)):
        (copy / "events.npz").write_bytes(whole[:length])
        assert "damaged" in refusal(copy, 2, capsys)


@pytest.mark.medium
def test_every_damaged_byte_of_events_is_detected(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    # A changed byte damages the archive, or changes the checksum, or is in an unused field such as a date.
    whole = (copy / "events.npz").read_bytes()
    checksum = events_checksum(read_tables(copy, "events"))
    n_damaged = 0
    for place in range(len(whole)):
        flipped = (0x01, 0x80, 0xFF)[place % 3]
        (copy / "events.npz").write_bytes(whole[:place] + bytes([whole[place] ^ flipped]) + whole[place + 1 :])
        try:
            tables = read_tables(copy, "events")
        except InputError:
            n_damaged += 1
            continue
        if events_checksum(tables) != checksum:
            assert "checksum" in refusal(copy, 1, capsys)
    assert n_damaged > len(whole) // 2


def test_missing_parameters_are_refused(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (copy / "params.npy").unlink()
    assert "params.npy" in refusal(copy, 2, capsys)


def test_simulation_cannot_be_replayed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "experiment.toml").write_text(EXPERIMENT)
    out = tmp_path / "simulated"
    command = ["simulate", str(tmp_path / "experiment.toml"), "--ranks", "4", "--out", str(out), "--quiet"]
    assert main(command) == 0
    assert "is a simulation" in refusal(out, 2, capsys)


def test_missing_events_are_reported(copy: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (copy / "events.npz").unlink()
    assert "has no events" in refusal(copy, 2, capsys)


def test_other_directory_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert "not a run directory" in refusal(tmp_path, 2, capsys)
    assert "not a run directory" in refusal(tmp_path / "nowhere", 2, capsys)


@pytest.mark.parametrize(
    ("rounds", "n_lost", "agrees"),
    [(200, (4, 4), True), (200, (0, 4), True), (8, (4, 4), False)],
    ids=["finished", "only with disturbed sums", "stopped"],
)
def test_a_finished_run_replays_where_the_solver_needs_more_rounds(tmp_path, monkeypatch, rounds, n_lost, agrees):
    def end_round_late(solver, total=None, end_round=SolverRun.end_round):
        """Lose rounds, as a search can with other rounding errors. Every second solver has the disturbed sums."""
        to_lose.setdefault(solver, n_lost[len(to_lose) % 2])
        if total is not None and to_lose[solver]:
            to_lose[solver] -= 1
        else:
            end_round(solver, total)

    to_lose = {}
    data = {"source": "breast_cancer", "standardize": True}
    result = train({"rounds": rounds, "data": data, "model": {"kind": "logistic"}}, out=tmp_path / "run")
    monkeypatch.setattr(SolverRun, "end_round", end_round_late)
    assert replay(read_run(tmp_path / "run")).agrees == agrees
    np.save(tmp_path / "run" / "params.npy", [(1 + 1e-7) * result.x])
    assert not replay(read_run(tmp_path / "run")).agrees


def test_a_run_replays_where_the_solver_takes_further_steps(tmp_path):
    data = {"source": "breast_cancer", "standardize": True}
    assert train({"rounds": 8, "data": data, "model": {"kind": "logistic"}}, out=tmp_path / "run").status == 0
    run = read_run(tmp_path / "run")
    run.run["result"]["stopped_by"] = "tolerance"
    assert replay(run).agrees
