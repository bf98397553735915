"""The base class of the engines of a run, with the steps of the set-up that they share."""

import dataclasses
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any, ClassVar

from goco_mpi.compute import kernel_check, threads
from goco_mpi.config.layout import Layout
from goco_mpi.config.learning_rates import step_schedule
from goco_mpi.core.local_objective import LocalObjective, RowObjective
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.received_weights import Given
from goco_mpi.core.step_size import StepSchedule
from goco_mpi.errors import DiskError, as_disk_error, may_be_of_socket
from goco_mpi.mpi.membership.presence import answers
from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.ranks import Ranks, tried
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.checkpoint_files import CheckpointFiles, CompleteCheckpoint
from goco_mpi.record.memory import peak_mib
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.recorders import EventRecorder, Snapshots, TimelineRecorder
from goco_mpi.record.slow_ranks import Pace, middle
from goco_mpi.run.checkpoint.checkpoint_writer import CheckpointWriter, check_checkpoints
from goco_mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.run.freezer import Freezer
from goco_mpi.run.rank_failures import RankFailureHandler
from goco_mpi.run.setup import Control, RankInput, needs_of
from goco_mpi.run.stop_conditions import StopConditions

Save = Callable[[list[int]], None]
"""Saves the run while this rank waits for the given ranks."""


class Engine(ABC):
    """One rank's run, set up for its first round. Collective over the ranks that were on time in the loading.

    Attributes
    ----------
    session, problem, layout, config, needs
    on_time : Ranks
        The ranks that were on time in the loading.
    loads : list of float
        The `_load` of each rank; that of the median rank for a late one.
    rank : Rounds
    step_size : callable (round) -> float
    resumed_from : CompleteCheckpoint or None
    snapshots, events : Observer
    checkpoints, failures, timeline, freezer : Observer or None
        None if the run does not need it.
    disk_error : str or None
        The message of the error for which this rank has stopped the run.

    Raises
    ------
    InputError
        If the run cannot begin; on every rank.
    """

    checkpoint_writer: ClassVar[type[CheckpointWriter]]
    failure_handler: ClassVar[type[RankFailureHandler]]

    @staticmethod
    def graph(session: Session, layout: Layout) -> AbstractContextManager[MPI.Intracomm]:
        """Return the context of `RankInput.graph`: a null communicator if the engine needs none. Collective."""
        return nullcontext(MPI.Intracomm())

    def __init__(self, session: Session, problem: RankInput, control: Control) -> None:
        layout, local, point = problem.layout, problem.local, control.resume_point
        self.session, self.problem, self.layout, self.config = session, problem, layout, layout.config
        self.on_time = problem.loading.readers or session
        self.needs = problem.needs or needs_of(session, self.config, control.observers)
        launcher.undo_openmp_binding()  # a reader or the objective may have imported scikit-learn
        self.step_size: Callable[[int], float]
        self.step_size = schedule = self._step_schedule({} if point is None else point.metadata)
        context = layout.context(session.rank, local, sum(problem.loading.sizes or ()))
        files = None if point is None else point.files(self.config, session.size, {"size": float(schedule.size)})
        state = self._start_together(context, files)
        self.checkpoints, self.resumed_from, stored = None, None, None
        self.disk_error: str | None = None
        self.snapshots, self.events = self._recorders()
        if point is not None and files is not None:
            if point.checkpoints:
                self.resumed_from, stored = self._read_checkpoint(point, context, state)
                files.protect(self.resumed_from)
                rounds = self.resumed_from.rounds  # a rank that is behind has no parameters of the rounds between
                first_round = max(rounds) if min(rounds) < max(rounds) else 0
                self.snapshots.resume(files.snapshot_file(session.rank).read(), first_round)
            if point.replaces:
                self.on_time.from_root(point.remove_replaced)
            self.checkpoints = self.checkpoint_writer(layout, files, session.prefix, self.snapshots)
        # Connect after everything that may fail: a transport has posted receives, which only its end completes.
        answers.set_turn(False)  # the transports call MPI from now on
        self.rank = rank = self._connect(context, state, self._observers(control))
        rank.exchange.checkpoint_id = rank.exchange.newest_checkpoint_id = 0 if point is None else point.newest_id
        if stored is not None:
            rank.load_state_dict(stored)

    def _start_together(self, context: WorkerContext, files: CheckpointFiles | None) -> Any:
        """Return the method's first state, and set `loads`. Collective: all checks of the ranks share one meeting."""

        def start() -> Any:
            self._check_options()
            return self.layout.method.start(self.problem.start, context)

        def report(ranks: Ranks) -> tuple[float, str]:
            if error is not None:
                raise error
            if files is not None:
                check_checkpoints(self.config, files, state if ranks.root else None)
            return self._load(), _missing_kernels(self.problem.local)

        def meet(ranks: Ranks) -> dict[int, tuple[float, str]]:
            found = ranks.gather_or_raise(lambda: report(ranks))
            return dict(zip(ranks.on_time, found, strict=True))

        state, error, _ = tried(start)
        reports = self.on_time.repeated(meet)
        if error is not None:  # of a late rank
            raise error
        loads = {rank: load for rank, (load, _) in reports.items()}
        usual = middle(list(loads.values()))
        self.loads = [loads.get(rank, usual) for rank in range(self.session.size)]
        if self.on_time.root:
            _announce_missing_kernels({rank: text for rank, (_, text) in reports.items()})
        return state

    def _load(self) -> float:
        """Return the size of the data in a gradient of this rank, if its neighbours need that."""
        return 0.0

    def _check_options(self) -> None:
        """Raise an `InputError` if this rank cannot run the method with its options."""
        return

    def _step_schedule(self, stored: dict[str, Any]) -> StepSchedule:
        """Return the step sizes; a resumed run has the ``stored`` ones of its checkpoint. Collective."""
        return dataclasses.replace(step_schedule(self.config, 1.0), **stored)

    @abstractmethod
    def _read_checkpoint(
        self, point: ResumePoint, context: WorkerContext, like: Any
    ) -> tuple[CompleteCheckpoint, dict[str, Any]]:
        """Return the newest readable checkpoint, and this rank's state. ``like`` is a new state. Collective."""

    def _observers(self, control: Control) -> list[Observer]:
        """Create the run's own observers, and return all observers in the order of their calls. Collective."""
        session, problem, config = self.session, self.problem, self.config
        self.freezer = Freezer(session, config.inject) if config.inject.freezes else None
        self.failures = None
        if session.fault_tolerant:
            self.failures = self.failure_handler(self.layout, problem.local, problem.loading.sizes)
        self.timeline = TimelineRecorder() if config.record.timeline else None
        conditions = StopConditions(config.stop, control.requests, self.needs.loss)
        own = self.freezer, self.checkpoints, self.failures, self.events, self.timeline, self.snapshots, conditions
        return [*(observer for observer in own if observer is not None), *control.observers]

    @abstractmethod
    def _recorders(self) -> tuple[Snapshots, EventRecorder]:
        """Return the observers that record the parameters and the events."""

    @abstractmethod
    def _connect(self, context: WorkerContext, state: Any, observers: list[Observer]) -> Rounds:
        """Open the transport, and return the rounds that use it. Collective."""

    @abstractmethod
    def go_through_rounds(self, save: Save) -> None:
        """Go through all rounds."""

    @abstractmethod
    def can_spare(self, ranks: set[int]) -> bool:
        """Return whether the rounds go on without some ranks, and replicas take over their shards."""

    def leave_after(self, error: BaseException) -> DiskError | None:
        """Leave the job after a disk error, if replicas can take over; or else return it. None for other errors."""
        if (fault := None if may_be_of_socket(error) else as_disk_error(error)) is not None:
            self.session.members.leave(error, self.can_spare)
        return fault

    @abstractmethod
    def close(self) -> None:
        """Close the transport, in a meeting of the ranks that remain. Collective."""

    @abstractmethod
    def evaluate_run(self, scratch: Path | None) -> Outcome | None:
        """Return the outcome on `Session.root`, and None on the other ranks. Collective.

        If a rank freezes or fails meanwhile, the call can be repeated. ``scratch`` is a directory for large files.

        Raises
        ------
        RunError
            If the run diverged on any rank; on every rank.
        """

    @abstractmethod
    def provisional(self, outcome: Outcome) -> Outcome:
        """Add the facts of the engine to an outcome that this rank saves alone. It calls no MPI."""

    @abstractmethod
    def pace(self) -> Pace:
        """Return the times of this rank's work."""

    def given(self, last_round: int) -> Given | None:
        """Return the weights that this rank has given its shards; None if every step has all shards."""
        return None

    def counts(self) -> dict[str, Any]:
        """Return this rank's row of ``ranks.csv``."""
        return {
            "rank": self.session.rank,
            "host": self.session.host,
            "threads": threads.count(),
            "rows": self.problem.local.n_rows,
            **self.rank.all_counts(),
            **({} if self.checkpoints is None else self.checkpoints.counts()),
            "bytes_read": self.problem.loading.bytes_read,
            "load_s": self.problem.loading.load_s,
            "peak_mib": peak_mib(),
        }


def _missing_kernels(local: LocalObjective) -> str:
    """Return a notice if this rank lacks the compiled kernels for a built-in model, and otherwise an empty text."""
    if not (kernel_check.reasons and isinstance(local, RowObjective)):
        return ""
    from goco_mpi.data import missing_kernels

    return missing_kernels.description()


def _announce_missing_kernels(notices: Mapping[int, str]) -> None:
    """Print one line for the job if any rank has a notice."""
    if lacking := [rank for rank, text in notices.items() if text]:
        from goco_mpi.data import missing_kernels

        where = f"On {len(lacking)} of {len(notices)} ranks, such as rank {lacking[0]}: "
        missing_kernels.announce(("" if len(lacking) == len(notices) else where) + notices[lacking[0]])
