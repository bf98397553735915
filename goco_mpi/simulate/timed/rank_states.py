"""Take the states of timed ranks at one moment for a checkpoint, and restore them.

The ranks resume as real ones do: messages under way are lost, and gradients in progress begin again. The queue of
events consists of functions and generators, which cannot be stored.
"""

import dataclasses
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from goco_mpi.core.rounds import RankRounds
from goco_mpi.core.simulator_state import Flattened, SimulatorState
from goco_mpi.protocol.attendance import counted
from goco_mpi.protocol.counters import ExchangeCounts, GradientCounts, RunCounts
from goco_mpi.protocol.observed_rounds import Rounds
from goco_mpi.protocol.observer import Observer
from goco_mpi.record.flatten import flatten
from goco_mpi.simulate.checkpoint.continuation import Continuation, plain_rows
from goco_mpi.simulate.timed.event_queue import Queue


class RankStates:
    """The link between the ranks of a `Network` and its checkpoints.

    Parameters
    ----------
    saved : mapping
        The content of the checkpoint to resume from; empty for a new simulation.
    continuation : Continuation
        With exact sums it has the solver, which is the same for all ranks. They then only store their counts.
    needs_last : callable () -> bool
        Whether a checkpoint follows the rounds.
    """

    def __init__(self, saved: Mapping[str, Any], continuation: Continuation, needs_last: Callable[[], bool]) -> None:
        self._saved, self._continuation, self._needs_last = saved, continuation, needs_last
        self._observers: list[_StepObserver] = []

    def new_observer(self) -> Observer:
        """Return the observer of the next rank, if it exchanges vectors."""
        self._observers.append(_StepObserver(self._needs_last))
        return self._observers[-1]

    def attach(self, ranks: list[Rounds], queue: Queue) -> None:
        """Follow new ranks, and give them the saved states and the saved time."""
        self._ranks, self._queue, states = ranks, queue, list[dict[str, Any]]()
        if self._observers:
            self._continuation.present = self._present
        if not self._saved:
            return
        queue.now, new_states = self._saved["simulated_s"], [rank.state_dict() for rank in ranks]
        if self._observers:
            states = self._continuation.rank_states(new_states)
        if not states:
            round_, rows = self._continuation.round, self._saved["ranks"]
            states = [_with_counts(new, row, round_) for new, row in zip(new_states, rows, strict=True)]
        oldest_round = min(state["round"] for state in states)
        for rank, state in zip(ranks, states, strict=True):
            rank.load_state_dict(state | {"exchange": state["exchange"] | {"oldest_round": oldest_round}})
            if rank.round < rank.n_rounds:  # it may have ended before the others
                rank.counts.wall_s = queue.now

    @property
    def newest_round(self) -> int:
        """The round of the fastest rank."""
        return max(rank.round for rank in self._ranks)

    def saved(self) -> dict[str, Any]:
        """Return the keys of a checkpoint that every version reads: the mean, the time and the counts."""
        newest = max(self._ranks, key=lambda one: (one.merit(), one.round))
        is_counted = counted([rank.attendance for rank in self._ranks])
        results = [rank.result for rank, counts in zip(self._ranks, is_counted, strict=True) if counts]
        return {
            "params": newest.params if newest.has_one_result else np.mean(results, axis=0),
            "simulated_s": float(self._queue.now),
            "ranks": plain_rows([rank.all_counts() for rank in self._ranks]),
        }

    def _present(self) -> SimulatorState | None:
        first = self._ranks[0]
        is_in_step = isinstance(first, RankRounds) and first.worker.method.in_step
        if is_in_step and not all(one.has_finished for one in self._observers):
            return None  # the states are of different rounds
        states = [one.state(rank) for one, rank in zip(self._observers, self._ranks, strict=True)]
        return None if None in states else SimulatorState(ranks=list(filter(None, states)))


class _StepObserver(Observer):
    """Knows whether a rank has sent the message of its step. It keeps the state from before the rank's last message."""

    def __init__(self, needs_last: Callable[[], bool]) -> None:
        self._needs_last = needs_last
        self._has_sent = self.has_finished = False
        self._last: Flattened | None = None

    def before_send(self, rank: Rounds) -> None:
        self._has_sent = True

    def after_round(self, rank: Rounds) -> None:
        self._has_sent = False

    def finish(self, rank: Rounds) -> None:
        self._last = self.state(rank) if self._needs_last() else None
        self.has_finished = True

    def state(self, rank: Rounds) -> Flattened | None:
        """Return a copy of the rank's state; None if it is lost, or of a class of the user."""
        if self.has_finished:
            return self._last
        rank.exchange.checkpoint_id += 1  # so that all messages so far belong to the state
        try:
            return flatten(rank.state_dict(self._has_sent))
        except TypeError:
            return None
        finally:
            rank.exchange.checkpoint_id -= 1


def _with_counts(new: dict[str, Any], row: Mapping[str, Any], round_: int) -> dict[str, Any]:
    """Return the state of a new rank in a later round, with the counts of its row in ``ranks.csv``."""

    def counts(kind: type[Any]) -> Any:
        return kind(**{field.name: row[field.name] for field in dataclasses.fields(kind) if field.name in row})

    return new | {
        "round": round_,
        "attendance": [round_],
        "tally": None,
        "counts": counts(RunCounts),
        "gradients": {"last": None, "counts": dataclasses.astuple(counts(GradientCounts))},
        "exchange": {"counts": counts(ExchangeCounts)},
    }
