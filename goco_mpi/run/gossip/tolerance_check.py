"""``method.tolerance`` of gossip on MPI: end the rounds without waiting for any rank."""

import math
from functools import partial
from typing import Any, cast, override

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import Layout
from goco_mpi.core.completion_rates import SILENT_ROUNDS
from goco_mpi.core.exchange.loss_at_mean import Link, LossAtMean
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.methods.preconditioned import Preconditioned, safe_step
from goco_mpi.core.rounds import RankRounds
from goco_mpi.linear.problem import Problem
from goco_mpi.linear.remaining_error import LossChecks
from goco_mpi.mpi.membership.mailbox import Mailbox
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.attendance import LONG_GAP, MIN_GAP
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer

_open_links: set[NewestMessages] = set()
"""MPI may use the buffers of their requests until the process ends."""


class ToleranceCheck(Observer):
    """Ends the run when the loss at the mean of the ranks has settled, by the rules of `LossAtMean`.

    Parameters
    ----------
    session : Session
    comm : MPI.Intracomm
        That of the gossip.
    layout : Layout
    tolerance : float
    start : ndarray of shape (n_params,)
    """

    def __init__(self, session: Session, comm: MPI.Intracomm, layout: Layout, tolerance: float, start: Array) -> None:
        self._link, self._start = NewestMessages(session, comm), start
        self._checks = LossChecks(tolerance)
        self._needs_safe_step = layout.checks_gradient(len(start))
        self._first_losses: dict[int, float] = {}
        self._recovery = _recovery_rounds(layout)

    def start(self, rank: Rounds) -> None:
        """Go on from the checks so far."""
        context, losses = rank.context, partial(self._losses, cast("RankRounds", rank))
        self._rules = LossAtMean(
            context.worker, context.n_workers, context.n_shards, self._link, self._checks, losses, *self._recovery
        )

    def _losses(self, rank: RankRounds, params: Array) -> Array:
        context, start, first = rank.context, self._start, self._first_losses
        if unknown := [shard for shard in context.shards if shard not in first]:
            if isinstance(method := rank.worker.method, Preconditioned):
                start = method.matrix.constant
            first |= {shard: _loss(context, shard, start) for shard in unknown}
        rows = np.zeros((len(context.shards), 3 + len(params) * (self._checks.safe_step is not None)))
        for row, shard in zip(rows, context.shards, strict=True):
            row[:3] = shard, _loss(context, shard, params, row[3:]), math.nan if self._start.any() else first[shard]
        return rows

    def after_round(self, rank: Rounds) -> None:
        """Go on with the check as far as that needs no waiting."""
        if self._needs_safe_step and isinstance(rank, RankRounds) and isinstance(rank.context.terms, Problem):
            self._needs_safe_step = False  # the learning rates are known from the first round on
            self._checks.safe_step = safe_step(rank.worker.method, rank.worker.step_size)
        for sender, message in self._link.transfer():
            self._rules.receive(sender, message)
        self._rules.step(rank.round, lambda: None if rank.attendance.is_behind(rank.round) else rank.result)
        if self._rules.has_settled:
            rank.stop("tolerance")

    def close(self, session: Session) -> None:
        """Complete the messages that are on their way. Collective, unless ranks are missing. It may be repeated."""
        if session.comm.Get_size() == session.size:
            self._link.close()

    def state_dict(self) -> dict[str, Any]:
        """Return the checks so far."""
        return {
            "checks": self._checks.checks,
            "first_losses": list(self._first_losses.items()),
            "was_far": self._checks.was_far,
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned. Earlier releases stored no first loss per shard: it is computed again."""
        self._checks.checks, self._first_losses = state.get("checks", []), dict(state.get("first_losses", ()))
        self._checks.was_far = state.get("was_far", False)


def _recovery_rounds(layout: Layout) -> tuple[int, int | None]:
    """Return the rounds in which gossip recovers from frozen ranks, and those for a single one if they are fewer.

    A tenth of the run fits into any window. Ranks that cut the graph may hold the model still for `LONG_GAP` rounds.
    """
    options, graph = layout.config.method, layout.topology
    fades_slowly = options.rates == "live" and layout.method.restarts
    usual = max(options.max_age, SILENT_ROUNDS if fades_slowly else LONG_GAP) + layout.n_workers + graph.news_rounds
    spares_any_rank = layout.config.topology.kind in ("ring", "torus", "exponential", "complete")
    if spares_any_rank and layout.mixing(0).age_grows:
        return usual, MIN_GAP + min(2 * graph.diameter, layout.n_workers)  # the news may have to go around that rank
    return usual, None


def _loss(context: WorkerContext, shard: int, params: Array, gradient: Array | None = None) -> float:
    """Return the part of F of a shard that this rank holds. A built-in model also fills in the ``gradient``."""
    if isinstance(problem := context.terms, Problem):
        if gradient is not None and gradient.size:
            return problem.objective.loss_and_gradient(params, problem.rows(shard), gradient)
        return problem.objective.loss(params, problem.rows(shard))
    return context.local.owning(np.equal(context.shards, shard), context.n_shards).loss(params)


class NewestMessages(Link):
    """The `Link` on MPI. Of each kind, one message is on its way to a rank, and the newest other waits."""

    def __init__(self, session: Session, comm: MPI.Intracomm) -> None:
        self._members = session.members
        self._mail = Mailbox(comm)
        self._next: dict[tuple[int, float], Array | None] = {}  # for each receiver and kind with a message on its way
        _open_links.add(self)

    @property
    @override
    def failed(self) -> frozenset[int]:
        return self._members.missing.failed

    @override
    def send(self, receiver: int, message: Array) -> None:
        if (key := (receiver, message[0])) in self._next:
            self._next[key] = message
            return
        self._next[key] = None
        self._mail.send([receiver], self._mail.first_label, message)
        self._mail.transfer(self._members.missing)

    @override
    def has_taken_all(self, receiver: int) -> bool:
        return receiver not in self._mail.receivers()

    def transfer(self) -> list[tuple[int, Array]]:
        """Complete and start transfers; return the messages that have arrived, with their senders."""
        self._mail.transfer(self._members.missing)
        busy = self._mail.receivers()
        for receiver, kind in list(self._next):
            if receiver not in busy and (message := self._next.pop((receiver, kind))) is not None:
                self.send(receiver, message)
        return self._mail.take(self._mail.first_label)

    def close(self) -> None:
        """Receive all messages. Collective."""
        if self in _open_links:
            self._members.meet(self._is_idle)
            self._members.wait(self._is_idle)  # a send is complete when its receive has only begun
            _open_links.remove(self)

    def _is_idle(self) -> bool:
        self._mail.transfer(self._members.missing)
        return not self._mail.receivers() and not self._mail.is_moving
