"""Find the newest checkpoint that all ranks can read, and read the files of this rank."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from goco_mpi.core.methods import State
from goco_mpi.errors import InputError
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint, notify
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.checkpoint_files import LOOSE, CompleteCheckpoint, DamagedError, read_rank
from goco_mpi.record.missing_parts import Stored


class PartSummary(NamedTuple):
    """The facts about a rank's state that all ranks need. Its reader has that number among the ranks on time."""

    round: int
    n_params: int
    is_loose: bool
    reader: int


class ReadableCheckpoint(NamedTuple):
    """A checkpoint, the files that this rank has read, and the summary of each file that has a state."""

    checkpoint: CompleteCheckpoint
    stored: dict[int, Stored]
    found: dict[int, PartSummary]

    @property
    def newest(self) -> int:
        """The rank whose file has the newest state."""
        return max(self.found, key=lambda rank: self.found[rank].round)

    def resumed_in(self, rounds: list[int]) -> CompleteCheckpoint:
        """Return the checkpoint with the round in which each rank resumes."""
        return replace(self.checkpoint, document=self.checkpoint.document | {"rounds": rounds})


def newest_readable(
    session: Session, on_time: Ranks, point: ResumePoint, like: State, round_of: Callable[[Stored], int]
) -> ReadableCheckpoint:
    """Return the newest checkpoint that all ranks can read. Collective.

    ``like`` is a new state of the run's method. The first rank that is ``on_time`` also reads the files of late ones.

    Raises
    ------
    InputError
        If no checkpoint can be read on all ranks, or it is of other data; on every rank.
    """
    read_for = {session.rank, *(on_time.late if on_time.root else ())}
    n_late = len(on_time.late)
    for checkpoint in point.checkpoints:
        stored, problem = dict[int, Stored](), None
        try:
            ranks = (rank for rank in range(checkpoint.document["n_ranks"]) if rank % session.size in read_for)
            stored = {rank: read_part(checkpoint, rank, like) for rank in ranks if checkpoint.has(rank)}
        except DamagedError as error:
            problem = f"{session.prefix} {error}"
        own = {
            rank: PartSummary(round_of(part), part["params"].size, LOOSE in part, on_time.rank)
            for rank, part in stored.items()
            if "state" in part
        }
        problems, summaries = zip(*on_time.gather((problem, own)), strict=True)
        if len(on_time.late) > n_late:  # another rank must read their files
            return newest_readable(session, on_time, point, like, round_of)
        if any(summaries) and not any(problems):
            found = {rank: one for of_reader in summaries for rank, one in of_reader.items()}
            if sizes := {one.n_params for one in found.values()} - {like.params.size}:
                raise on_time.agreed(_other_data(checkpoint, min(sizes), like.params.size))
            return ReadableCheckpoint(checkpoint, stored, found)
        if on_time.root:
            problem = next(filter(None, problems), f"{str(checkpoint.path)!r} has no file with a state")
            notify(f"{problem}; looking for an older checkpoint")
    raise on_time.agreed(
        InputError(
            f"No checkpoint in {str(point.directory)!r} can be read on all ranks. Check that all nodes see that "
            "directory, or start from the beginning with --force."
        )
    )


def read_part(checkpoint: CompleteCheckpoint, rank: int, like: State) -> Stored:
    """Return the content of a rank's file."""
    return read_rank(checkpoint.path, rank, like, checkpoint.document.get("job"))


def _other_data(checkpoint: CompleteCheckpoint, before: int, now: int) -> InputError:
    return InputError(
        f"data.source must have the same data as when the run began. The checkpoint {str(checkpoint.path)!r} has "
        f"{before} parameters. Got {now}. Restore the data of that run, or start from the beginning with --force "
        "instead of --resume."
    )
