"""Read the solver with which all ranks resume, also on another number of ranks."""

import contextlib

from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.checkpoint_files import CompleteCheckpoint, DamagedError, solver_round
from goco_mpi.record.missing_parts import Stored, without_counts
from goco_mpi.run.checkpoint.resume import ResumePoint, notify
from goco_mpi.run.checkpoint.stored_state import newest_readable, read_part


def read_solver(
    session: Session, on_time: Ranks, point: ResumePoint, context: WorkerContext, like: State
) -> tuple[CompleteCheckpoint, Stored]:
    """Return the checkpoint of `newest_readable`, and its newest solver with the counts of this rank. Collective."""
    checkpoint, stored, found = readable = newest_readable(
        session, on_time, point, like, solver_round, needs_one_file=True
    )
    if on_time.root and checkpoint.document["n_ranks"] <= context.n_shards < session.size:
        notify(
            f"a resumed run keeps its shards, so that only {context.n_shards} of {session.size} ranks own rows. "
            "A new run with --warm-start would use all"
        )
    common = on_time.broadcast(max(stored.values(), key=solver_round, default={}), found[readable.newest].reader)
    if (own := stored.get(session.rank)) is None:
        own = _older_part(point, session.rank, like) or without_counts(common)
        own["counts"].wall_s = common["counts"].wall_s
    own = own | {name: common[name] for name in ("round", "params", "state", "solver")}
    return readable.resumed_in([common["round"]] * session.size), own


def _older_part(point: ResumePoint, rank: int, like: State) -> Stored | None:
    """Return the newest file of a rank in any checkpoint, for its counts and its observers."""
    for checkpoint in point.checkpoints:
        with contextlib.suppress(DamagedError):
            return read_part(checkpoint, rank, like)
    return None
