"""The rounds of one rank of exact GOCO: take a turn or pause, pass the models on in hops, go to their minimum.

`ExactGocoRounds.run` yields its actions to the same drivers as `goco_mpi.core.rounds`.
"""

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import astuple
from functools import partial
from itertools import chain
from typing import Any, override

from goco_mpi.core.exact_goco.held_shares import Turn
from goco_mpi.core.exact_goco.hop_exchange import HopExchange
from goco_mpi.core.exact_goco.method import ExactState, GocoExact
from goco_mpi.core.gradient_work import Delay
from goco_mpi.core.methods import WorkerContext
from goco_mpi.core.stragglers import StragglerModel
from goco_mpi.core.vector_rounds import VectorRounds
from goco_mpi.protocol.actions import Action
from goco_mpi.protocol.counters import GradientCounts
from goco_mpi.protocol.observed_rounds import has_diverged
from goco_mpi.protocol.observer import Observer


class TurnWork:
    """Computes one rank's turns block by block, and counts them as its gradients."""

    def __init__(self, context: WorkerContext, stragglers: StragglerModel, delay: Delay | None = None) -> None:
        self._delay = delay or Delay()
        self._rank, self._n_shards, self._stragglers = context.worker, context.local.n_shards, stragglers
        self._blocks: Iterator[None] = iter(())
        self._is_dropped = False
        self.counts = GradientCounts()

    def start(self, turn: Turn, round_: int) -> None:
        """Begin a turn. Then call `compute_block`, and at last `end`."""
        self._delay.begin(round_)
        self._is_dropped = self._stragglers.shards_finished(self._rank, round_, self._n_shards) < self._n_shards
        self._blocks = chain(turn.blocks(), self._delay.fill(1.0))

    def compute_block(self) -> bool:
        """Compute the next block; return False if the turn was complete before."""
        for _ in self._blocks:
            return True
        return False

    def end(self, turn: Turn, is_done: bool) -> Turn | None:
        """Count a turn, and return it; None if it is unfinished, or if a straggler script drops it."""
        if self._is_dropped or not is_done:
            self.counts.late_gradients += self._n_shards > 0  # a rank without shards is never late
            return None
        self.counts.gradients += 1
        self.counts.shard_gradients += len(turn.shards)
        return turn

    def state_dict(self) -> dict[str, Any]:
        """Return the counts. A resumed run begins a turn in progress again."""
        return {"counts": list(astuple(self.counts))}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned."""
        vars(self.counts).update(vars(GradientCounts(*state["counts"])))


class ExactGocoRounds(VectorRounds):
    """The rounds of one rank, which ends them when its models have converged.

    Attributes
    ----------
    is_idle : bool
        Whether the rank has nothing to compute, and waits for news from its neighbours.
    """

    exchange: HopExchange
    _state: ExactState
    has_one_result = True

    def __init__(
        self,
        method: GocoExact,
        context: WorkerContext,
        state: ExactState,
        exchange: HopExchange,
        turns: TurnWork,
        *,
        n_rounds: int,
        observers: Sequence[Observer],
        clock: Callable[[], float],
    ) -> None:
        super().__init__(context, state, exchange, turns, n_rounds, observers, clock)
        self._method, self._turns = method, turns
        self.is_idle = False

    def run(self) -> Iterator[Action]:
        """Go through all rounds. At the end, the exchange has the vector for this rank's last message."""
        self._start()
        while not self._is_over():
            self._notify("before_round")
            first_step = self.counts.rounds
            self.exchange.begin_round(self.round, first_step, self.params)
            if (turn := self._method.next_turn(self._state)) is not None:
                turn = yield from self._take(turn)
            else:
                yield from self._pause()
            if self._is_over():
                break
            yield from self._hops(turn, first_step)
            if (reason := self._state.end_reason) is not None:
                self.stop(reason)
            if has_diverged(self.params):
                self.diverged = True
                break
        self._finish()
        self.counts.wall_s = self.elapsed_at(self.clock())
        self._method.send(self._state, None, self.round, self.exchange.send_buffer())

    def _take(self, turn: Turn) -> Generator[Action, None, Turn | None]:
        """Compute a turn until it is finished or needless. A rank that falls behind meanwhile passes models on."""
        began_s, waited_s, action = self.clock(), self.counts.wait_s, self._compute_action
        self._turns.start(turn, self.round)
        while True:
            yield action
            if action.done or self.exchange.gradient_obsolete or self.stop_reason is not None:
                break
            if self.exchange.is_behind(self.round):
                self._jump_to_newest_round()
                if not self._is_over():
                    yield from self._hops(wait=False)
            if self._is_over() or turn.is_obsolete:
                break
        self._count_work(self.clock() - began_s - (self.counts.wait_s - waited_s), turn.work)
        return self._turns.end(turn, action.done)

    def _pause(self) -> Iterator[Action]:
        """Wait as long as a round without a turn would change nothing."""
        began_s = self.clock()
        for _ in self.exchange.pause(self.round, partial(self._method.has_news, self._state), self._wait_action):
            yield self._wait_action
            self.is_idle = True
            if self._is_over():
                break
        self.is_idle = False
        self.counts.wait_s += self.clock() - began_s

    def _hops(self, turn: Turn | None = None, first_step: int = -1, wait: bool = True) -> Iterator[Action]:
        """Send the model of a turn that began in ``first_step``, pass the sums on, and go to their minimum."""
        exchange, method, last = self.exchange, self._method, self.last
        self._notify("before_send")
        last.round = self.round
        last.pieces, last.pieces_step = ((), -1) if turn is None else (turn.shards, first_step)
        method.send(self._state, turn, self.round, exchange.send_buffer())
        last.sent_s = yield from self._send_and_wait(wait)
        for hop in range(1, exchange.n_hops):
            _, inbox = exchange.received(self.round)
            exchange.begin_hop(hop)
            method.relay(self._state, inbox, hop, exchange.send_buffer())
            yield from self._send_and_wait(wait)
        last.waited_s = self.clock() if wait else last.sent_s
        self._notify("before_mix")
        _, inbox = exchange.received(self.round)
        method.receive(self._state, inbox)
        exchange.begin_hop(0)
        self._end_step(advances=wait)

    @override
    def method_loss(self) -> float | None:
        progress = self._state.progress
        return progress.loss if progress.is_complete else None

    @override
    def merit(self) -> tuple[bool, float]:
        return self._state.merit

    @override
    def warning(self) -> str | None:
        return self._state.warning

    @override
    def _method_counts(self) -> dict[str, int]:
        return {"shard_passes": round(self._state.shard_passes)}

    @override
    def load_state_dict(self, state: dict[str, Any]) -> None:
        super().load_state_dict(state)
        self._state = self._method.resumed(state["state"], self.context)
