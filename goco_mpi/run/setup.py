"""The inputs of a run's set-up: the layout, the data of this rank, and the settings beside the experiment."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.local_objective import LocalObjective
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.stop_requests import StopRequests
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.outcome import Outcome
from goco_mpi.run.checkpoint.resume import ResumePoint
from goco_mpi.run.loading import Loading


class Needs(NamedTuple):
    """The facts for the set-up to which every rank adds, also one that will be late.

    Attributes
    ----------
    loss, params : bool
        Whether any rank needs them in each round.
    clock_offset_s : float
        Time of this rank's clock minus that of rank 0's, for the timeline.
    """

    loss: bool
    params: bool
    clock_offset_s: float


def needs_of(session: Session, config: RunConfig, observers: Sequence[Observer]) -> Needs:
    """Return the needs of a run with these observers. Collective."""
    # A run that ends at a loss must have the parameters of exactly that round.
    has_target = config.stop.target_loss is not None
    own = [any(one.needs_loss for one in observers), any(one.needs_params for one in observers)]
    loss, params = session.comm.allreduce(np.array(own, np.int64) + has_target).astype(bool).tolist()
    return Needs(loss, params, session.clock_offset() if config.record.timeline else 0)


@dataclass(frozen=True, eq=False)
class RankInput:
    """The layout and the data of a run, as one rank has them.

    Attributes
    ----------
    layout : Layout
        The same on every rank.
    local : LocalObjective
        This rank's part of the objective.
    start : ndarray of shape (n_params,)
        First parameters, the same on every rank.
    loading : Loading
        Facts about the data, for the record.
    needs : Needs or None
        If they are known already.
    graph : MPI.Intracomm
        The communicator of gossip or of a master. The other methods use that of the session.
    """

    layout: Layout
    local: LocalObjective
    start: Array
    loading: Loading = field(default_factory=Loading)
    needs: Needs | None = None
    graph: MPI.Intracomm = field(default_factory=MPI.Intracomm)


@dataclass(frozen=True, eq=False)
class Control:
    """The settings of a run that are not part of its experiment.

    Attributes
    ----------
    observers : sequence of Observer
        Called after those of the run itself.
    requests : StopRequests, optional
        Requests from outside to stop the run. It stops on all ranks when one of them notices a request.
    resume_point : ResumePoint, optional
        The directory for the checkpoints, and the checkpoints to resume from. None: no checkpoints.
    save_first : callable (outcome) -> None
        Called on one rank with a provisional outcome, if another rank is silent after the rounds.
    publish : callable (outcome or None) -> None
        The last collective step, with the outcome on the root. It is repeated if ranks freeze or fail in it.
    began_s : float
        The start of the job, as a time of `time.perf_counter`.
    """

    observers: Sequence[Observer] = ()
    requests: StopRequests | None = None
    resume_point: ResumePoint | None = None
    save_first: Callable[[Outcome], None] = lambda outcome: None
    publish: Callable[[Outcome | None], None] = lambda outcome: None
    began_s: float = field(default_factory=time.perf_counter)
