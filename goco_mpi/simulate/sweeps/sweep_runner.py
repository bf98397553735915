"""Run the members of a sweep, and collect their histories in one table (``goco sweep``).

An interrupted sweep can be continued: members with a complete run directory are not run again, and the others
resume from their checkpoints.
"""

import contextlib
import csv
import io
import multiprocessing
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from multiprocessing import connection
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np

from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import POOR_RESULT, STOPPED, GocoError, InputError, RunError, advice_for
from goco_mpi.record import checkpoint_files, resumable
from goco_mpi.record.endings import ASKED_TO_STOP
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.output_file import FileKind, marked
from goco_mpi.record.own_files import check_writable
from goco_mpi.record.run_directory import HISTORY, RunRecord, read_run, write_run
from goco_mpi.simulate.checkpoint.delayed_signals import GRACE_S
from goco_mpi.simulate.checkpoint.resume import SimulationJob, checkpoints_to_resume
from goco_mpi.simulate.checkpoint.simulation_checkpoints import DirectoryCheckpoints
from goco_mpi.simulate.simulated_rounds import simulate_experiment
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.sweeps.member_decisions import MemberDecisions, check_same_models, for_all_members
from goco_mpi.simulate.sweeps.sweep_directory import has_members, run_directory, scaling_sizes
from goco_mpi.simulate.sweeps.sweep_file import DONE, FAILED, MISSING, OWN_COLUMNS, RESULTS, Member, Sweep, text
from goco_mpi.simulate.sweeps.sweep_member import checked_experiment_path, write_experiment
from goco_mpi.simulate.thread_limit import limited_threads

MPIEXEC_EXIT_S = 20.0
"""Time that an interrupted mpiexec has to end its ranks."""
MIN_SAVED_WORK_S = 1.0
"""A simulated member with less work gets no checkpoint at its end or on a signal, which would slow down the sweep."""
NO_MEMORY = "There is not enough memory."
_HEADER = re.compile(f"member,variant,(.*,)?ranks,seed,run,status,reason,{','.join(HISTORY)}\r?\n".encode())
_TABLE = FileKind("table of a sweep", "--out", lambda file: bool(_HEADER.fullmatch(file.readline(1 << 20))))

Ended = Callable[[Member, str], None]
"""(member, error message or empty) -> None, called when a member has ended"""
Noticed = Callable[[Sequence[str]], None]
"""(notices) -> None, called with those about the decisions of a member"""
_DECISIONS_OF_WORKER = MemberDecisions()


class _Simulated(NamedTuple):
    """The decided experiment of a finished member and its outcome, which a worker returns to the parent process."""

    config: RunConfig
    outcome: Outcome


def run_sweep(
    sweep: Sweep,
    out: Path,
    jobs: int,
    mpiexec: Sequence[str],
    report: Callable[[str], None] = lambda line: None,
) -> int:
    """Run the members that have no complete run yet, write the table, and return the number of failed members.

    Parameters
    ----------
    sweep : Sweep
    out : Path
        Directory of the sweep, which may contain earlier runs.
    jobs : int
        Number of simulations at a time.
    mpiexec : sequence of str
        Launcher for ``mode = "mpi"``, where members run one after the other.
    report : callable (line)
        Called with a line of text for every member that has ended, and for each notable decision.

    Raises
    ------
    InputError
        If ``out`` is not the directory of a sweep, has a foreign file in the place of one of the sweep, or has runs of
        a user's model with other data.
    RunError
        If a process of the sweep was killed, a signal has stopped a member, or the table cannot be written.
    """
    if out.exists() and not (out.is_dir() and (has_members(out) or not any(out.iterdir()))):
        raise InputError(f"--out {str(out)!r} is not the directory of a sweep: it has no runs/. Choose another --out.")
    if scaling_sizes(out, sweep):
        raise InputError(f"{str(out)!r} has the runs of a scaling study. Add --collect, or choose another --out.")
    _TABLE.check_replaceable(out / RESULTS)
    pending: dict[str, Member] = {}
    finished = []
    for member in sweep.members:
        if (record := _record(out, member)) is not None:
            finished.append((member, record))
        elif member.config is not None:
            pending.setdefault(member.identity, member)
    check_same_models(finished)
    if sweep.mode == "mpi":
        for member in pending.values():
            checked_experiment_path(out, member)
    if pending:
        check_writable(out, "--out")
    try:
        (out / "runs").mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise InputError(f"--out {str(out)!r} cannot be written: {error.strerror}. Choose another.") from None
    n_members, n_equal = len(sweep.members), Counter(member.identity for member in sweep.members)
    n_ended = n_members - sum(n_equal[identity] for identity in pending)
    if n_ended:
        report(f"{n_ended} of {n_members} members are finished or invalid, and will not be run")
    reasons: dict[str, str] = {}
    topics: set[str] = set()

    def ended(member: Member, reason: str) -> None:
        nonlocal n_ended
        n_ended += n_equal[member.identity]
        if reason:
            reasons[member.identity] = reason
        report(f"[{n_ended}/{n_members}] {member.label}: {reason or _summary(out, member)}")

    def noticed(notices: Sequence[str]) -> None:
        for topic, line in map(for_all_members, notices):
            if topic not in topics:
                topics.add(topic)
                report(f"goco: {line}")

    try:
        if sweep.mode == "mpi":
            _train_all(list(pending.values()), out, mpiexec, ended, noticed)
        elif pending:
            _simulate_all(list(pending.values()), out, jobs, ended, noticed, sweep.mode)
    finally:  # an interrupted sweep also writes a table
        rows = [row for number in range(n_members) for row in _rows(out, sweep, number, reasons)]
        keeps_table = all(row["round"] is None for row in rows) and _has_results(out / RESULTS)
        if not keeps_table:
            _write_table(out / RESULTS, rows)
    if keeps_table:
        raise RunError(f"No run has a result, so {str(out / RESULTS)!r} is not replaced. Member 0: {rows[0]['reason']}")
    return len({row["member"] for row in rows if row["status"] == FAILED})


def collect_sweep(sweep: Sweep, out: Path, report: Callable[[str], None] = lambda line: None) -> tuple[int, int]:
    """Write the table from runs that were started separately; return the numbers of failed runs and of all runs.

    After a scaling study each member has a run for each number of ranks.

    Raises
    ------
    InputError
        If no run has begun. An earlier table stays as it is until one is finished.
    RunError
        If the table cannot be written.
    """
    has_plain_runs = any(_record(out, member) for member in sweep.members)
    sizes: Sequence[int | None] = [None] if has_plain_runs else scaling_sizes(out, sweep) or [None]
    runs = [_rows(out, sweep, number, {}, size) for number in range(len(sweep.members)) for size in sizes]
    has_results = any(rows[0]["round"] is not None for rows in runs)
    if not (has_results or any((out / "experiments" / f"{one.identity}.toml").exists() for one in sweep.members)):
        raise InputError(
            f"--collect found no finished run of this sweep in {str(out)!r}. Wait for the jobs, or read their output. "
            "Give the same sweep file and the same --out as to goco jobscript."
        )
    if has_results or not (out / RESULTS).exists():
        _write_table(out / RESULTS, [row for rows in runs for row in rows])
    missing = sorted({rows[0]["member"] for rows in runs if rows[0]["status"] == MISSING})
    on_ranks = "" if sizes == [None] else f" on {', '.join(map(str, sizes))} ranks"
    report(f"{len(sweep.members) - len(missing)} of {len(sweep.members)} members are finished{on_ranks} or invalid")
    if missing:
        report(f"missing members: {', '.join(map(str, missing))}. If their jobs have ended, their output says why.")
    for first, *_ in runs:
        if first["status"] != FAILED and first["reason"]:
            report(f"member {first['member']}: {first['reason']}")
    return sum(rows[0]["status"] == FAILED for rows in runs), len(runs)


def _stored(out: Path, member: Member, n_ranks: int | None = None) -> RunRecord | None:
    """Return the record of a member, however its run has ended; None if there is none."""
    try:
        return None if member.config is None else read_run(run_directory(out, member, n_ranks))
    except InputError:
        return None


def _record(out: Path, member: Member, n_ranks: int | None = None) -> RunRecord | None:
    """Return the record of a member, or None if it is missing or the run was stopped from outside."""
    record = _stored(out, member, n_ranks)
    return None if record is None or record.run["result"].get("stopped_by") in ASKED_TO_STOP else record


def _warning(record: RunRecord | None) -> str:
    """Return why the result or the history of a run is in doubt, or an empty text."""
    return "" if record is None else " ".join(filter(None, (record.unfinished, record.bias, _missing_rows(record))))


def _missing_rows(record: RunRecord) -> str:
    """Return a sentence on the rows of the history that a crashed job has not written, or an empty text."""
    result, first = record.run["result"], int(record.history["round"][0])
    rounds = [first] * bool(first and result.get("resumed_from")) + result.get("rows_missing_before", [])
    if not rounds:
        return ""
    return f"The run was resumed, and its history lacks rows before round {', '.join(map(str, rounds))}."


def _failure(record: RunRecord | None) -> str:
    """Return why a complete run counts as failed, or an empty text. A biased or slow method is a result of a study."""
    if record is None or (verdict := record.verdict).exit_code != RunError.exit_code:
        return ""
    return f"{verdict.problem} The record is in {record.path}."


def _summary(out: Path, member: Member) -> str:
    record = _record(out, member)
    if record is None:
        return _warning(_stored(out, member)) or "no complete run: run the sweep again"
    result = record.run["result"]
    gap = "" if result["suboptimality"] is None else f", remaining error {result['suboptimality']:.3g}"
    score = f", {record.score_text}" if record.has_own_model and record.score_text else ""
    facts = f"loss {result['loss']:.6g}{gap}{score}"
    return _failure(record) or ". ".join(filter(None, [facts, _warning(record)]))


def _simulate_all(members: Sequence[Member], out: Path, jobs: int, ended: Ended, noticed: Noticed, mode: str) -> None:
    """Simulate ``jobs`` members at a time in other processes, and write their records in this one."""
    others = set(multiprocessing.active_children())
    with limited_threads(1):  # so that results do not depend on the number of jobs
        pool = ProcessPoolExecutor(
            min(jobs, len(members)), multiprocessing.get_context("spawn"), initializer=_start_worker
        )
        try:
            futures = {pool.submit(_simulate, member, mode, out): member for member in members}
            for future in as_completed(futures):
                member = futures.pop(future)
                notices, result = future.result()
                noticed(notices)
                ended(member, result if isinstance(result, str) else _write(result, member, out))
        except BaseException as error:
            pool.shutdown(wait=False, cancel_futures=True)
            for process in set(multiprocessing.active_children()) - others:
                process.terminate()
            if isinstance(error, BrokenProcessPool):
                raise RunError(
                    "A process of the sweep was killed, perhaps because there was not enough memory. Run the same "
                    "command again with fewer --jobs: finished members are kept, and the others resume."
                ) from None
            raise
        pool.shutdown()


def _start_worker() -> None:
    """Ignore Ctrl-C, which the parent process handles, and end after a checkpoint when the parent has ended."""
    previous = signal.signal(signal.SIGINT, lambda number, frame: None)  # unlike SIG_IGN, no program inherits this
    os.register_at_fork(after_in_child=lambda: signal.signal(signal.SIGINT, previous))
    parent = multiprocessing.parent_process()
    assert parent is not None
    sentinel = parent.sentinel

    def watch() -> None:
        connection.wait([sentinel])
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGTERM)
        time.sleep(2 * GRACE_S)  # for the round and its checkpoint
        os._exit(1)

    threading.Thread(target=watch, daemon=True).start()


def _simulate(member: Member, mode: str, out: Path) -> tuple[list[str], _Simulated | str]:
    """Return the notices of a member, and its result or an error message. It resumes if it has checkpoints."""
    assert member.config is not None
    has_time, directory, notices = mode == "time", run_directory(out, member), list[str]()
    is_stopped = checkpoint_files.has_files(saved := checkpoint_files.directory_of(directory))
    try:
        config, notices = _DECISIONS_OF_WORKER.decide(member.config, mode, directory if is_stopped else None)
        job = SimulationJob(config, member.workers, has_time)
        earlier = checkpoints_to_resume(directory, job)
        checkpoints = DirectoryCheckpoints(directory, job, earlier, min_work_s=MIN_SAVED_WORK_S)
        with advice_for(config):
            if has_time:
                outcome = simulate_in_time(config, member.workers, checkpoints=checkpoints).outcome
            else:
                outcome = simulate_experiment(config, member.workers, checkpoints=checkpoints)
    except InputError as error:
        return notices, f"{error} {_way_to_restart(saved)}" if checkpoint_files.has_files(saved) else str(error)
    except GocoError as error:
        return notices, str(error)
    except MemoryError:
        return notices, NO_MEMORY
    return notices, _Simulated(config, outcome)


def _way_to_restart(checkpoints: Path) -> str:
    return f"To start this member of the sweep from the beginning, delete {str(checkpoints)!r}."


def _write(result: _Simulated, member: Member, out: Path) -> str:
    """Write the record of a simulation, and delete its checkpoints. Return its error message or an empty text."""
    environment = {"simulated": True, "n_ranks": member.workers}
    try:
        write_run(run_directory(out, member), result.config, environment, result.outcome, force=True)
    except GocoError as error:
        return str(error)
    checkpoint_files.remove_all(checkpoint_files.directory_of(run_directory(out, member)))
    return ""


def _train_all(members: Sequence[Member], out: Path, mpiexec: Sequence[str], ended: Ended, noticed: Noticed) -> None:
    """Run one member after the other under mpiexec, until a signal stops one."""
    decisions = MemberDecisions()
    for member in members:
        assert member.config is not None
        directory = run_directory(out, member)
        checkpoints = checkpoint_files.directory_of(directory)
        is_deleted = not (directory / "run.json").exists() and resumable.is_recorded(checkpoints)
        resumes = checkpoint_files.has_files(checkpoints) and not is_deleted
        try:
            config, notices = decisions.decide(member.config, "mpi", directory if resumes else None)
        except (GocoError, MemoryError) as refusal:
            ended(member, str(refusal) if isinstance(refusal, GocoError) else NO_MEMORY)
            continue
        noticed(notices)
        experiment = write_experiment(out, member, config)
        command = [*mpiexec, "-n", str(member.workers), sys.executable, "-m", "goco_mpi", "run", str(experiment)]
        start = "--resume" if resumes else "--force"
        error = _launch([*command, "--ranks", str(member.workers), "--out", str(directory), start, "--quiet"])
        if error and resumes:
            error += f" {_way_to_restart(checkpoints)}"
        ended(member, error)
        record = None if error else _stored(out, member)
        if record is not None and record.run["result"]["stopped_by"] == "signal":
            raise RunError(
                f"A signal has stopped {member.label}, so no further member starts. Run the same command again: "
                "finished members are kept, and this one resumes."
            )


def _launch(command: Sequence[str]) -> str:
    """Run a command, and return its error message or an empty text."""
    try:
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
    except OSError as error:
        raise InputError(f"--mpiexec {command[0]!r} cannot be started: {error.strerror}.") from None
    with process:
        try:
            errors = process.communicate()[1]
        except BaseException:
            process.terminate()  # not SIGKILL, after which its ranks would go on
            try:
                process.wait(MPIEXEC_EXIT_S)
            except subprocess.TimeoutExpired:
                process.kill()
            raise
    if process.returncode in (0, STOPPED, POOR_RESULT):  # the record of the run says which
        return ""
    lines = [line for line in errors.splitlines() if line.strip()]
    own_errors = [line.removeprefix("goco: ") for line in lines if line.startswith("goco: ")]
    return (own_errors or lines[-1:] or [f"exit code {process.returncode}"])[0]


def _rows(
    out: Path, sweep: Sweep, number: int, reasons: dict[str, str], n_ranks: int | None = None
) -> list[dict[str, Any]]:
    """Return the rows of a member: one per recorded round, or a single one with the reason if there is no record."""
    member = sweep.members[number]
    seed = member.settings.get("seed") if member.config is None else member.config.seed
    row: dict[str, Any] = {"member": number, "variant": member.variant}
    row |= {key: text(member.settings[key]) for key in sweep.keys if key not in OWN_COLUMNS}
    row |= {"ranks": member.workers, "seed": seed, "run": member.identity, "status": DONE, "reason": ""}
    if n_ranks is not None:
        row |= {"ranks": n_ranks, "run": member.identity and f"{member.identity}/{n_ranks}"}
    record = _record(out, member, n_ranks)
    reason = member.config_error or reasons.get(member.identity, "") or _failure(record)
    if record is None:
        row |= {"status": FAILED if reason else MISSING, "reason": reason or _warning(_stored(out, member, n_ranks))}
        return [row | dict.fromkeys(HISTORY)]
    row |= {"status": FAILED if reason else DONE, "reason": reason or _warning(record)}
    columns = [record.history[name] for name in HISTORY]
    return [row | dict(zip(HISTORY, map(_cell, values), strict=True)) for values in zip(*columns, strict=True)]


def _cell(value: np.float64) -> float | int | None:
    number = float(value)
    if np.isnan(number):
        return None
    return int(number) if number.is_integer() and abs(number) < 2**53 else number


def _has_results(path: Path) -> bool:
    with contextlib.suppress(OSError):
        return f",{DONE},".encode() in path.read_bytes()
    return False


def _write_table(path: Path, rows: Sequence[dict[str, Any]]) -> None:
    text = io.StringIO(newline="")
    writer = csv.DictWriter(text, fieldnames=list(rows[0]))
    writer.writeheader()
    writer.writerows(
        {key: marked(cell) if isinstance(cell, str) else cell for key, cell in row.items()} for row in rows
    )
    try:
        with _TABLE.opened(path) as file:
            file.write(text.getvalue().encode())
    except OSError as error:
        raise RunError(f"{str(path)!r} cannot be written: {error.strerror}. Choose another --out.") from None
