"""Observers that keep in memory what the record of a run needs: parameters and costs, events, times."""

import math
import operator
from collections.abc import Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array, copied
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.protocol.counters import CumulativeCost
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.events import NONE, EventLog
from goco_mpi.record.snapshot_file import Snapshot

SNAPSHOT_BYTES = 64 << 20
"""Memory for snapshots; with more of them, every other one is dropped."""


def n_snapshots(n_bytes: int) -> int:
    """Return how many snapshots of this size a rank keeps at most."""
    return max(16, SNAPSHOT_BYTES // n_bytes)


class Snapshots(Observer):
    """Copies of a rank's parameters every so many rounds, with times and costs; the loss is evaluated after the run.

    Parameters
    ----------
    every : int
        Rounds between two snapshots.
    keeps_params : bool
        If not, only the first and the last snapshot have parameters. All ranks must then have the same ones, and
        know their loss.

    Attributes
    ----------
    every : int
    rounds : list of int
    times_s : list of float
    params : list of ndarray
        Empty in a snapshot without parameters.
    costs : list of CumulativeCost
    attendances : list of Attendance
    errors : dict of int to float
        The method's own estimate of the remaining error in each of the rounds; infinite if it has none.
    first_round : int
        The round from which the snapshots of this rank cover the run.
    earlier_losses : dict of int to float
        F in the rounds of a crashed job, as far as the method knew it.
    """

    def __init__(self, every: int, keeps_params: bool = True) -> None:
        self.every, self.keeps_params = every, keeps_params
        self._skipped = -1
        self.rounds: list[int] = []
        self.times_s: list[float] = []
        self.params: list[Array] = []
        self.costs: list[CumulativeCost] = []
        self.attendances: list[Attendance] = []
        self.errors: dict[int, float] = {}
        self.first_round = 0
        self.earlier_losses: dict[int, float] = {}
        self._earlier: Sequence[Snapshot] = ()
        self._lost_cost = CumulativeCost(0, 0)

    def resume(self, earlier: Sequence[Snapshot], first_round: int) -> None:
        """Take the snapshots of a crashed job, before `start`. Without them, the history begins in ``first_round``."""
        self._earlier, self.first_round = earlier, first_round

    def start(self, rank: Rounds) -> None:
        """Take the first snapshot, unless those of a crashed job reach this round."""
        earlier, self._earlier = [one for one in self._earlier if one.round <= rank.round], ()
        if earlier:  # the counts of a rank begin at 0 if the checkpoint lacks its file
            last = earlier[-1].bytes_sent, earlier[-1].shard_gradients
            self._lost_cost = CumulativeCost(*np.maximum(np.subtract(last, rank.cost()), 0).tolist())
        if earlier and earlier[-1].round + earlier[-1].every > rank.round:
            self.first_round, self._skipped = earlier[0].round, rank.round  # the interval may have changed
            self._restore(earlier)
        else:
            self.first_round = max(self.first_round, rank.round)
            self._append(rank.round, rank.counts.wall_s, rank)

    def stored(self, losses: dict[int, float]) -> Iterator[Snapshot]:
        """Return the present snapshots for their file. Another thread may iterate over them."""
        every, first_round, errors, earlier_losses = self.every, self.first_round, self.errors, self.earlier_losses
        rows = list(zip(self.rounds, self.times_s, self.costs, self.attendances, self.params, strict=True))
        return (
            Snapshot(
                round=int(round_),
                every=every,
                time_s=float(time_s),
                bytes_sent=float(cost.bytes_sent),
                shard_gradients=float(cost.shard_gradients),
                attendance=(int(age.reached), int(age.behind_until), int(age.outrun_until)),
                error=float(errors[round_]),
                loss=float(earlier_losses.get(round_, losses.get(round_, math.nan))),
                params=np.ascontiguousarray(params, np.float64).view(np.uint8).data,
            )
            for round_, time_s, cost, age, params in rows
            if round_ >= first_round
        )

    def _restore(self, earlier: Sequence[Snapshot]) -> None:
        for one in earlier:
            self.rounds.append(one.round)
            self.times_s.append(one.time_s)
            self.params.append(np.frombuffer(one.params).copy())
            self.costs.append(CumulativeCost(one.bytes_sent, one.shard_gradients))
            self.attendances.append(Attendance(*one.attendance))
            self.errors[one.round] = one.error
            if not math.isnan(one.loss):
                self.earlier_losses[one.round] = one.loss

    def after_round(self, rank: Rounds) -> None:
        """Take a snapshot if this is the first time at or past the next multiple of ``every``."""
        due = rank.round - rank.round % self.every
        if not self.keeps_params and rank.last.round < due < rank.round:
            self._skipped = due  # other ranks have the parameters of that round
        if max(self.rounds[-1], self._skipped) >= due or (self.keeps_params and rank.lag):
            return
        while self.keeps_params and len(self.params) >= n_snapshots(rank.result.nbytes):
            self.thin(2 * self.every)
        self._append(due, rank.elapsed_at(rank.last.mixed_s), rank, self.keeps_params)

    def replace_last(self, round_: int, rank: Rounds) -> None:
        """Keep the final parameters as those of the last round, in place of snapshots of that round or later ones."""
        while self.rounds and self.rounds[-1] >= round_:
            for values in (self.rounds, self.times_s, self.params, self.costs, self.attendances):
                values.pop()
        self._append(round_, rank.counts.wall_s, rank)

    def thin(self, every: int) -> None:
        """Keep only multiples of ``every``, a multiple of the present interval, the first and the last."""
        self.every = every
        keep = [i for i, r in enumerate(self.rounds) if r % every == 0 or i in (0, len(self.rounds) - 1)]
        self.rounds = [self.rounds[i] for i in keep]
        self.times_s = [self.times_s[i] for i in keep]
        self.params = [self.params[i] for i in keep]
        self.costs = [self.costs[i] for i in keep]
        self.attendances = [self.attendances[i] for i in keep]
        self.errors = {round_: self.errors[round_] for round_ in self.rounds}

    def _append(self, round_: int, time_s: float, rank: Rounds, with_params: bool = True) -> None:
        self.rounds.append(round_)
        self.times_s.append(time_s)
        self.params.append(copied(rank.result) if with_params else np.empty(0))
        self.costs.append(CumulativeCost(*map(operator.add, rank.cost(), self._lost_cost, strict=True)))
        self.attendances.append(rank.attendance)
        self.errors[round_] = -rank.merit()[1]


class EventRecorder(Observer):
    """Records which gradient and which messages each local step used, so that the run can be computed again.

    Parameters
    ----------
    degree : int
        Number of neighbours.
    n_shards : int
        Shards whose gradients may count one by one, or which are pieces of a standby sum; 0 where only whole gradients
        count.
    """

    def __init__(self, degree: int, n_shards: int = 0) -> None:
        self._degree = degree
        self._log = EventLog(degree, n_shards)

    def after_round(self, rank: Rounds) -> None:
        """Record the round."""
        last = rank.last
        if last.gradient is None:
            self._log.append(last.round, last.pieces_step, rank.exchange.received_steps(), last.pieces)
        else:
            self._log.append(last.round, last.gradient.step, rank.exchange.received_steps(), last.gradient.shards)

    def finish(self, rank: Rounds) -> None:
        """Record in which round the rank sends its last message."""
        self._log.append(rank.round, NONE, [NONE] * self._degree)

    def table(self) -> NDArray[np.int32]:
        """Return the events, one row per step (`goco_mpi.record.events`)."""
        return self._log.events().table


class TimelineRecorder(Observer):
    """Records when a rank sent, waited and mixed, and when its neighbours' messages arrived.

    A row per step: own vector sent, end of the wait, vectors mixed; then the arrival of each neighbour's newest
    message, NaN before the first; then for each neighbour whether it was a suspect, so that the rank did not wait for
    it. Times are those of the rank's clock.
    """

    def __init__(self) -> None:
        self._rows: list[list[float]] = []
        self._suspects: list[bool] = []

    def before_send(self, rank: Rounds) -> None:
        """Note the suspects: the wait that follows may change them."""
        self._suspects = rank.exchange.arrivals()[1]

    def after_round(self, rank: Rounds) -> None:
        """Record the times of the round."""
        last, arrived_s = rank.last, rank.exchange.arrivals()[0]
        self._rows.append([last.sent_s, last.waited_s, last.mixed_s, *arrived_s, *self._suspects])

    def table(self, degree: int, clock_offset_s: float) -> Array:
        """Return all rows on rank 0's clock, shape (n_steps, 3 + 2 degree)."""
        table = np.array(self._rows, dtype=np.float64).reshape(-1, 3 + 2 * degree)
        table[:, : 3 + degree] -= clock_offset_s
        return table
