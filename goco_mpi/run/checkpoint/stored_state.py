"""Find the newest checkpoint that the ranks can read, and read the files of this rank."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from goco_mpi.core.methods import State
from goco_mpi.errors import InputError, shell_word
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.record.checkpoint_files import (
    LOOSE,
    UNUSED_RANKS,
    CompleteCheckpoint,
    DamagedError,
    is_of_this_version,
    read_rank,
)
from goco_mpi.record.missing_parts import Stored, of_portable
from goco_mpi.run.checkpoint.resume import ResumePoint, notify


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
    session: Session,
    on_time: Ranks,
    point: ResumePoint,
    like: State,
    round_of: Callable[[Stored], int],
    needs_one_file: bool = False,
) -> ReadableCheckpoint:
    """Return the newest checkpoint without a damaged file, or else the newest one with any intact state. Collective.

    ``like`` is a new state of the run's method. If that ``needs_one_file``, damage to the other files does not matter.
    The first rank that is ``on_time`` also reads the files of late ones.

    Raises
    ------
    InputError
        If no checkpoint has a state that can be read, or it is of other data; on every rank.
    """
    read_for = {session.rank, *(on_time.late if on_time.root else ())}
    n_late, notices = len(on_time.late), dict[str, None]()
    strict = [] if needs_one_file else [(checkpoint, False) for checkpoint in point.checkpoints]
    for checkpoint, accepts_damage in [*strict, *((checkpoint, True) for checkpoint in point.checkpoints)]:
        stored, damage = dict[int, Stored](), dict[int, str]()
        for rank in range(checkpoint.document["n_ranks"]):
            try:
                if rank % session.size in read_for and checkpoint.has(rank):
                    stored[rank] = read_part(checkpoint, rank, like)
            except DamagedError as error:
                damage[rank] = f"{session.prefix} {error}"
        own = {
            rank: PartSummary(round_of(part), part["params"].size, LOOSE in part, on_time.rank)
            for rank, part in stored.items()
            if "state" in part
        }
        reports = on_time.gather((damage, own))
        if len(on_time.late) > n_late:  # another rank must read their files
            return newest_readable(session, on_time, point, like, round_of, needs_one_file)
        damage = {rank: text for of_reader, _ in reports for rank, text in of_reader.items()}
        found = {rank: one for _, of_reader in reports for rank, one in of_reader.items()}
        if damage or not found:
            notices[next(iter(damage.values()), f"{str(checkpoint.path)!r} has no file with a state")] = None
        if found and (accepts_damage or not damage):
            if sizes := {one.n_params for one in found.values()} - {like.params.size}:
                raise on_time.agreed(_other_data(checkpoint, min(sizes), like.params.size))
            for notice in notices if on_time.root else ():
                notify(f"{notice}; the run continues with the intact files of {str(checkpoint.path)!r}")
            used = replace(checkpoint, document=checkpoint.document | {UNUSED_RANKS: sorted(damage)})
            return ReadableCheckpoint(used, stored, found)
    raise on_time.agreed(unreadable(point, next(iter(notices))))


def unreadable(point: ResumePoint, problem: str) -> InputError:
    """Return the error for checkpoints that one rank has found intact, but that the ranks cannot use."""
    return InputError(
        f"No checkpoint in {str(point.directory)!r} can be read on all ranks: {problem}. Check that all nodes see that "
        f"directory, or begin at its parameters with --warm-start {shell_word(point.directory)} and another --out."
    )


def read_part(checkpoint: CompleteCheckpoint, rank: int, like: State) -> Stored:
    """Return the content of a rank's file."""
    part = read_rank(checkpoint.path, rank, like, checkpoint.document.get("job"))
    return part if is_of_this_version(checkpoint.document) else of_portable(part)


def _other_data(checkpoint: CompleteCheckpoint, before: int, now: int) -> InputError:
    return InputError(
        f"data.source must have the same data as when the run began. The checkpoint {str(checkpoint.path)!r} has "
        f"{before} parameters. Got {now}. Restore the data of that run, or start from the beginning with --force "
        "instead of --resume."
    )
