"""Write the checkpoints of a simulation between its rounds, and read the one from which it resumes.

A checkpoint is one file, as that of a run on one rank. It has these keys:

==================================  =================================================================================
``round``, ``params``               the round in which the simulation resumes, and the mean of the parameters
``history``                         the rows that were recorded until then
``has_settled``                     whether gossip has reached its tolerance
``shard_gradients``, ``sum_bytes``  without time: the gradients of all ranks, and the bytes of each exact sum
``simulated_s``, ``ranks``          with time: the clock, and the counts of each rank
``loss_checks``, ``state``          objects that only the same version reads; without ``state``, the mean is used
==================================  =================================================================================
"""

import contextlib
import math
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, override

from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.problem import PooledProblem
from goco_mpi.record import checkpoint_files
from goco_mpi.record.checkpoint_files import CheckpointFiles, CompleteCheckpoint, periods_of
from goco_mpi.record.claim import Claim
from goco_mpi.record.data_identity import identity_in
from goco_mpi.record.endings import UNFINISHED
from goco_mpi.record.flatten import flatten
from goco_mpi.simulate.checkpoint.continuation import Continuation
from goco_mpi.simulate.checkpoint.delayed_signals import DelayedSignals
from goco_mpi.simulate.checkpoint.resume import SimulationJob, read_newest
from goco_mpi.simulate.checkpoint.same_data import check_same_data, identity_of

type Content = Callable[[], dict[str, Any]]
"""Returns the keys of a checkpoint, except for ``round`` and ``state``."""


class Checkpoints:
    """The checkpoints of a simulation. This class is for one without a directory, and saves nothing.

    Attributes
    ----------
    continuation : Continuation
    """

    def __init__(self) -> None:
        self.continuation = Continuation()

    def begin(self, problem: PooledProblem | OwnProblem) -> dict[str, Any]:
        """Set `continuation`, and return the content of the checkpoint to resume from; empty if there is none."""
        return {}

    def during_rounds(self) -> contextlib.AbstractContextManager[object]:
        """Return the context in which a signal waits for a checkpoint."""
        return contextlib.nullcontext()

    def needs_last(self) -> bool:
        """Return whether a checkpoint would be written if the rounds ended now."""
        return False

    def offer(self, round_: int, content: Content, is_last: bool = False) -> None:
        """Write a checkpoint if one is due."""


class DirectoryCheckpoints(Checkpoints):
    """The checkpoints beside a run directory.

    Parameters
    ----------
    out : Path
    job : SimulationJob
    earlier : sequence of CompleteCheckpoint
        Those to resume from, newest first. Without any, the first new checkpoint replaces all in the directory.
    claim : Claim, optional
    min_work_s : float
        Rounds that have taken less time in all get no checkpoint at their end.
    say : callable (sentence) -> None
        Shows where the simulation resumes.
    """

    def __init__(
        self,
        out: Path,
        job: SimulationJob,
        earlier: Sequence[CompleteCheckpoint],
        claim: Claim | None = None,
        min_work_s: float = 0.0,
        say: Callable[[str], None] = lambda sentence: None,
    ) -> None:
        super().__init__()
        self._directory, self._job, self._earlier = checkpoint_files.directory_of(out), job, earlier
        self._claim, self._min_work_s, self._say = claim, min_work_s, say
        self._periods, self._signals = periods_of(job.config), DelayedSignals()
        self._number = checkpoint_files.newest_number(self._directory)
        self._last_replaced = 0 if earlier else self._number
        self._saved_round, self._has_failed = 0, False
        self._due_round = self._due_s = self._began_s = math.inf

    def begin(self, problem: PooledProblem | OwnProblem) -> dict[str, Any]:
        """See `Checkpoints`.

        Raises
        ------
        InputError
            If the data have changed, or no checkpoint is intact.
        """
        config, saved = self._job.config, dict[str, Any]()
        data = identity_of(config, problem)
        self._files = CheckpointFiles(self._directory, config, 1, self._job.metadata, data=data, claim=self._claim)
        if self._earlier:
            checkpoint, saved = read_newest(self._earlier, self._say)
            check_same_data(config, identity_in(checkpoint.document), data)
            # Newer ones are damaged. They would outrank the next checkpoints, which have earlier rounds.
            self._files.remove_after(checkpoint.number)
            self._files.protect(checkpoint)
            at_mean = "" if "state" in saved else ", at the mean of the parameters"
            self._say(f"the run continues from round {saved['round']}{at_mean}, with the checkpoint {checkpoint.path}.")
        self.continuation, self._began_s = Continuation.of(saved), time.monotonic()
        self._schedule(self.continuation.round)
        return saved

    @override
    def during_rounds(self) -> DelayedSignals:
        return self._signals

    @override
    def needs_last(self) -> bool:
        return time.monotonic() - self._began_s >= self._min_work_s

    def offer(self, round_: int, content: Content, is_last: bool = False) -> None:
        """See `Checkpoints`. A signal that has been received acts afterwards."""
        is_stopped = self._signals.received is not None
        if is_stopped:
            self._signals.wait_for_checkpoint()
        is_due = round_ >= self._due_round or time.monotonic() >= self._due_s
        is_ending = (is_last or is_stopped) and self.needs_last()
        if (is_due or is_ending) and (round_ > self._saved_round or (is_last and round_ > 0)):
            self._write(round_, content)
            self._schedule(round_)
        if is_stopped:
            self._signals.deliver()

    def check_writable(self) -> None:
        """Raise an `InputError` if no checkpoint can be written."""
        CheckpointFiles(self._directory, self._job.config, 1, {}).check_writable()

    def note_record(self, stopped_by: str) -> None:
        """Note that the result is recorded. If it is finished, a new run may then replace the checkpoints."""
        self._remove_replaced()
        with contextlib.suppress(OSError):
            if stopped_by not in UNFINISHED:
                checkpoint_files.mark_recorded(self._directory)

    def _remove_replaced(self) -> None:
        """Delete the checkpoints of the run that this one replaces."""
        if self._last_replaced and not (self._claim is not None and self._claim.is_lost()):
            checkpoint_files.remove_all(self._directory, up_to=self._last_replaced)
            self._last_replaced = 0

    def _schedule(self, round_: int) -> None:
        self._saved_round, every, every_s = round_, self._periods.every, self._periods.every_s
        self._due_round = math.inf if every is None else (round_ // every + 1) * every
        self._due_s = math.inf if every_s is None else time.monotonic() + every_s

    def _write(self, round_: int, content: Content) -> None:
        saved = {"round": round_, **content()}
        try:
            state = self.continuation.present()
            flattened = flatten(saved if state is None else saved | {"state": state})
        except (
            TypeError,
            MemoryError,
        ):  # a method of the user has its own class of state, or there is no room for a copy
            flattened = flatten(saved)
        self._remove_replaced()
        self._number += 1
        try:
            self._files.write(self._number, 0, round_, *flattened)
        except OSError as error:
            if not self._has_failed:
                print(
                    f"goco: a checkpoint in {str(self._directory)!r} cannot be written: {error.strerror or error}. The "
                    "simulation continues without. Check that directory and its free space.",
                    file=sys.stderr,
                    flush=True,
                )
            self._has_failed = True
        else:
            self._files.protect()
