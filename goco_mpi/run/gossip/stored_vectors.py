"""Read the state with which each rank resumes, also if the checkpoint has no file of that rank."""

import numpy as np

from goco_mpi.config.layout import Layout
from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.core.received_weights import Tally
from goco_mpi.errors import RunError, ranks_text
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.record.checkpoint_files import CompleteCheckpoint, DamagedError, in_mean
from goco_mpi.record.missing_parts import Stored, begun_again, without_counts
from goco_mpi.run.checkpoint.resume import ResumePoint, notify
from goco_mpi.run.checkpoint.stored_state import PartSummary, newest_readable, read_part, unreadable


def read_vectors(
    session: Session, on_time: Ranks, point: ResumePoint, layout: Layout, context: WorkerContext, like: State
) -> tuple[CompleteCheckpoint, Stored]:
    """Return the checkpoint of `newest_readable`, and the state of this rank. Collective.

    A checkpoint that lacks a rank's file needs all ranks, also the late ones.
    """
    checkpoint, stored, found = readable = newest_readable(session, on_time, point, like, lambda one: one["round"])
    if session.rank in found and session.rank not in stored:  # this rank is late, and another one has read its file
        raise RunError(f"{str(checkpoint.path)!r} cannot be read on this node. Check that directory and its mount.")
    if len(found) == session.size and not any(one.is_loose for one in found.values()):
        own, rounds = stored[session.rank], [one.round for one in found.values()]
        return readable.resumed_in(rounds), own | {"exchange": own["exchange"] | {"oldest_round": min(rounds)}}
    newest = readable.newest

    def own_or_newest() -> Stored:
        try:
            return stored.get(session.rank) or without_counts(read_part(checkpoint, newest, like))
        except DamagedError as error:
            raise unreadable(point, str(error)) from None

    own = session.on_all_ranks(own_or_newest)
    return readable.resumed_in([found[newest].round] * session.size), _at_mean(session, layout, context, own, found)


def _at_mean(
    session: Session, layout: Layout, context: WorkerContext, own: Stored, found: dict[int, PartSummary]
) -> Stored:
    """Return the state of a rank whose method begins again, in the newest round and at the mean. Collective."""
    rank, rounds, has_file = session.rank, [one.round for one in found.values()], session.rank in found
    channels = zip(context.neighbors, own["exchange"].get("channels", ()), strict=False)
    heard = {other: channel["newest_round"] for other, channel in channels if channel is not None}
    ages, all_heard = zip(*session.comm.allgather((Attendance.stored(own.get("attendance", ())), heard)), strict=True)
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
