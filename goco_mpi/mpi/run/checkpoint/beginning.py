"""Prepare the checkpoints of a run, and give each rank the state with which it resumes."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from goco_mpi.config.layout import Layout
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.methods import State, WorkerContext
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.mpi.run.checkpoint.checkpoint_writer import CheckpointWriter, check_storable
from goco_mpi.mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.mpi.run.gossip.vector_checkpoints import VectorCheckpoints
from goco_mpi.mpi.run.sums.sum_checkpoints import SumCheckpoints
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.record.checkpoint_files import CheckpointFiles, CompleteCheckpoint


@dataclass(frozen=True)
class Beginning:
    """The writer of a rank's checkpoints, the number after which they begin, and the state with which it resumes."""

    writer: CheckpointWriter | None = None
    newest_id: int = 0
    resumed_from: CompleteCheckpoint | None = None
    stored: dict[str, Any] = field(default_factory=dict)

    def load(self, rank: Rounds) -> None:
        """Give the state to the rounds, before the first one."""
        rank.exchange.checkpoint_id = rank.exchange.newest_checkpoint_id = self.newest_id
        if self.resumed_from is not None:
            rank.load_state_dict(self.stored)


def begin(
    session: Session,
    on_time: Ranks,
    point: ResumePoint | None,
    layout: Layout,
    context: WorkerContext,
    state: State,
    schedule: StepSchedule,
) -> Beginning:
    """Check that checkpoints can be written, and read the newest one. ``state`` is a new state. Collective.

    Only the ranks that are ``on_time`` are waited for.

    Raises
    ------
    InputError
        If the checkpoints cannot be written or read; on every rank.
    """
    if point is None:
        return Beginning()
    files = _checkpoint_files(session, on_time, layout.config, point, schedule, state)
    resumed_from, stored = None, dict[str, Any]()
    if point.checkpoints:
        from goco_mpi.mpi.run.checkpoint.stored_state import read  # only a resumed run needs it

        resumed_from, stored = read(session, on_time, point, layout, context, state)
        files.protect(resumed_from)
    writer = SumCheckpoints if isinstance(state, SolverRun) else VectorCheckpoints
    return Beginning(writer(layout, files, session.prefix), point.newest_id, resumed_from, stored)


def _checkpoint_files(
    session: Session, on_time: Ranks, config: RunConfig, resume_point: ResumePoint, schedule: StepSchedule, state: State
) -> CheckpointFiles:
    """Return the run's checkpoint files, after a check that they can be written. Collective."""
    files = resume_point.files(config, session.size, {"size": float(schedule.size)})

    def check(ranks: Ranks) -> None:
        if ranks.root:  # the state has the same class on all ranks
            check_storable(state)
        files.check_writable(session.rank)

    if config.checkpoint.every is not None or config.checkpoint.every_s is not None:
        on_time.repeated(lambda ranks: ranks.on_all_ranks(lambda: check(ranks)))
    return files
