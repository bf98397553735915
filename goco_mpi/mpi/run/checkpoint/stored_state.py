"""Read the state with which each rank resumes, also if the checkpoint has no file of that rank."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import NamedTuple

import numpy as np

from goco_mpi.config.layout import Layout
from goco_mpi.core.attendance import Attendance
from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.core.received_weights import Tally
from goco_mpi.core.survivors import ranks_text
from goco_mpi.errors import InputError
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint, notify
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.checkpoint_files import LOOSE, CompleteCheckpoint, DamagedError, in_mean, read_rank, solver_round
from goco_mpi.record.missing_parts import Stored, begun_again, without_counts


class _Summary(NamedTuple):
    """The facts about a rank's state that all ranks need."""

    round: int
    n_params: int
    is_loose: bool


def read(
    session: Session, on_time: Ranks, point: ResumePoint, layout: Layout, context: WorkerContext, like: State
) -> tuple[CompleteCheckpoint, Stored]:
    """Return the newest checkpoint that all ranks can read, and the state of this rank. Collective.

    ``like`` is a new state of the run's method. The first rank that is ``on_time`` also reads the files of late ones.

    Raises
    ------
    InputError
        If no checkpoint can be read on all ranks, or it is of other data; on every rank.
    """
    checkpoint, stored, found = _newest_readable(session, on_time, point, like)
    if sizes := {one.n_params for one in found.values()} - {like.params.size}:
        raise on_time.agreed(_other_data(checkpoint, min(sizes), like.params.size))
    newest = max(found, key=lambda rank: found[rank].round)
    if isinstance(like, SolverRun):
        if on_time.root and checkpoint.document["n_ranks"] <= context.n_shards < session.size:
            notify(
                f"a resumed run keeps its shards, so that only {context.n_shards} of {session.size} ranks own rows. "
                "A new run with --warm-start would use all"
            )
        common = on_time.broadcast(max(stored.values(), key=solver_round, default={}), newest)
        own = stored.get(session.rank) or _older_part(point, session.rank, like) or without_counts(common)
        own, rounds = own | {name: common[name] for name in ("round", "params", "state")}, [common["round"]]
    elif len(found) == session.size and not any(one.is_loose for one in found.values()):
        own, rounds = stored[session.rank], [one.round for one in found.values()]
        own = own | {"exchange": own["exchange"] | {"oldest_round": min(rounds)}}
    else:
        own = session.on_all_ranks(lambda: stored.get(session.rank) or without_counts(_part(checkpoint, newest, like)))
        own, rounds = _at_mean(session, layout, context, own, found), [found[newest].round]
    return replace(checkpoint, document=checkpoint.document | {"rounds": rounds * (session.size // len(rounds))}), own


def _newest_readable(
    session: Session, on_time: Ranks, point: ResumePoint, like: State
) -> tuple[CompleteCheckpoint, dict[int, Stored], dict[int, _Summary]]:
    """Return a checkpoint, the files that this rank has read, and a summary of each rank that has read a state."""
    read_for = {session.rank, *(on_time.late if on_time.root else ())}
    n_late = len(on_time.late)
    for checkpoint in point.checkpoints:
        stored, problem, summary = dict[int, Stored](), None, None
        try:
            ranks = (rank for rank in range(checkpoint.document["n_ranks"]) if rank % session.size in read_for)
            stored = {rank: _part(checkpoint, rank, like) for rank in ranks if checkpoint.has(rank)}
        except DamagedError as error:
            problem = f"{session.prefix} {error}"
        if "state" in (best := max(stored.values(), key=solver_round, default={})):
            round_ = solver_round(best) if isinstance(like, SolverRun) else best["round"]
            summary = _Summary(round_, best["params"].size, LOOSE in best)
        problems, summaries = zip(*on_time.gather((problem, summary)), strict=True)
        if len(on_time.late) > n_late:  # another rank must read their files
            return _newest_readable(session, on_time, point, like)
        if any(summaries) and not any(problems):
            return checkpoint, stored, {rank: one for rank, one in enumerate(summaries) if one}
        if on_time.root:
            problem = next(filter(None, problems), f"{str(checkpoint.path)!r} has no file with a state")
            notify(f"{problem}; looking for an older checkpoint")
    raise on_time.agreed(
        InputError(
            f"No checkpoint in {str(point.directory)!r} can be read on all ranks. Check that all nodes see that "
            "directory, or start from the beginning with --force."
        )
    )


def _part(checkpoint: CompleteCheckpoint, rank: int, like: State) -> Stored:
    return read_rank(checkpoint.path, rank, like, checkpoint.document.get("job"))


def _older_part(point: ResumePoint, rank: int, like: State) -> Stored | None:
    """Return the newest file of a rank in any checkpoint, for its counts and its observers."""
    for checkpoint in point.checkpoints:
        with contextlib.suppress(DamagedError):
            return _part(checkpoint, rank, like)
    return None


def _at_mean(
    session: Session, layout: Layout, context: WorkerContext, own: Stored, found: dict[int, _Summary]
) -> Stored:
    """Return the state of a rank whose method begins again, in the newest round and at the mean. Collective."""
    rank, rounds, has_file = session.rank, [one.round for one in found.values()], session.rank in found
    channels = zip(context.neighbors, own["exchange"].get("channels", ()), strict=False)
    heard = {other: channel["newest_round"] for other, channel in channels if channel is not None}
    ages, all_heard = zip(*session.comm.allgather((Attendance.stored(own["attendance"]), heard)), strict=True)
    counted = np.compress(in_mean(rounds, [ages[one] for one in found]), list(found))
    mean = np.empty_like(own["params"])
    session.comm.Reduce(np.where(rank in counted, own["params"] / len(counted), 0.0), mean)
    session.comm.Bcast(mean)  # so that all have the same bits
    age = ages[rank] if has_file else Attendance(1 + max(one.get(rank, -1) for one in all_heard))
    if session.root and (missing := sorted(set(range(session.size)) - set(found))):
        notify(f"the checkpoint lacks {ranks_text(missing)}: the run continues at the mean of the others")
    own = begun_again(own, has_file, mean, layout.method, context)
    if not has_file:
        tally = Tally(context.local.n_shards, len(context.neighbors))
        own["tally"] = tally.assume(age.reached, context.local.weights, layout.completion_rates[rank]).state_dict()
    return own | {"round": max(rounds), "attendance": age.at(max(rounds))}


def _other_data(checkpoint: CompleteCheckpoint, before: int, now: int) -> InputError:
    return InputError(
        f"data.source must have the same data as when the run began. The checkpoint {str(checkpoint.path)!r} has "
        f"{before} parameters. Got {now}. Restore the data of that run, or start from the beginning with --force "
        "instead of --resume."
    )
