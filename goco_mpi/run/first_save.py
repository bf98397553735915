"""Save a run before its ranks wait long for a silent one, so that a kill in that wait loses nothing."""

from collections.abc import Callable

import numpy as np

from goco_mpi.errors import hosts_text
from goco_mpi.record.outcome import Outcome
from goco_mpi.run.engine import Engine


class FirstSave:
    """Writes a checkpoint on every waiting rank, and a provisional result on the best of them. It calls no MPI.

    Parameters
    ----------
    run : Engine
    write : callable (outcome) -> None
    """

    def __init__(self, run: Engine, write: Callable[[Outcome], None]) -> None:
        self._session, self._run, self._write = run.session, run, write
        self._saved: tuple[int, bool] | None = None
        self._has_ended = self._has_written = False

    def note_end(self) -> None:
        """Report how good the result of this rank is, after its last round."""
        rank, self._has_ended = self._run.rank, True
        has_ended, negated_error = rank.merit()
        is_timely = not rank.attendance.is_behind(rank.round)
        merit = rank.diverged, is_timely, bool(has_ended), float(negated_error), int(rank.round - rank.lag)
        self._session.members.note(merit=merit, reason=rank.stop_reason)

    def __call__(self, silent: list[int]) -> None:
        """Save what is not saved yet."""
        session, rank, checkpoints = self._session, self._run.rank, self._run.checkpoints
        if checkpoints is None or rank.diverged:
            return
        if self._has_ended and not self._has_written:
            merits = session.members.notes("merit")
            if max(sorted(merits.keys() - set(silent)), key=merits.__getitem__) == session.rank:
                self._has_written = True
                self._write(self._outcome(silent))
        if self._saved != (rank.round, self._has_ended):
            self._saved = rank.round, self._has_ended
            checkpoints.save_now(rank)

    def _outcome(self, silent: list[int]) -> Outcome:
        """Return the outcome as far as this rank knows it."""
        session, run, rank = self._session, self._run, self._run.rank
        absent = {other: session.hosts[other] for other in silent}
        warning = f"This result was saved during a wait for {hosts_text(absent)}, and was not evaluated."
        if not rank.has_one_result:
            warning += f" It has the parameters of rank {session.rank} alone. Complete it with --resume."
        last_round = rank.round - rank.lag
        row = {"round": last_round, "wall_s": rank.counts.wall_s, "consensus_distance": 0.0, "test_score": None}
        reasons = [rank.stop_reason, *session.members.notes("reason").values()]
        outcome = Outcome(
            history=[{**row, "loss": float(rank.losses.get(last_round, rank.total_loss()))}],
            ranks=[run.counts()],
            stacked_params=np.array([rank.result]),
            step_size=run.step_size(0),
            wall_s=rank.counts.wall_s,
            loss_optimum=None,
            stopped_by=next(filter(None, reasons), "rounds" if rank.round >= rank.n_rounds else "failed_rank"),
            loss_start=next((loss for loss in rank.losses.values() if not np.isnan(loss)), None),
            preparation=run.problem.local.preparation,
            warning=" ".join(filter(None, [warning, rank.warning()])),
            absent=absent,
            is_provisional=True,
        )
        return run.provisional(outcome)
