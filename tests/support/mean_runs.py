"""Partial means on the simulated network, and their invariants.

The gradient of rank i is 1 at place i, and the state is the sum of the gradients that were used.
"""

import math
from collections import defaultdict

import numpy as np
from network import LONG_S, Broadcast, Network

from goco_mpi.errors import RunError
from goco_mpi.partial_means.rules.partial_mean import PartialMean
from goco_mpi.partial_means.rules.step_orders import STEPS, Kind, Order, Report, Waiting

GRADIENT_S = 0.1
SEND_LIMIT_S = 0.05


def describe(message):
    kind = Kind(message.kind)
    if kind in (Kind.ORDER, Kind.READY):
        return f"term {message.number} {(Order if kind == Kind.ORDER else Report).decode(message.value)}"
    return f"{kind.name} {divmod(message.round, STEPS) if message.round else message.number}"


class MeanRun:
    """A loop of some steps on each rank. A test may replace `gradient_s` and `average` before it calls `run`.

    Parameters
    ----------
    waiting : dict of int to Waiting
        The steps that wait longer than usual, by the number of steps before them.
    leaves : dict of int to int
        The ranks that leave the loop early, with their last step.
    n_more : int
        Further entries of the state, which never change.

    Attributes
    ----------
    steps : dict of int to dict of int to (bytes, tuple of int, float)
        For each step and each rank that has ended it: the state, the members, and the time.
    error : RunError or None
        The message with which the job has ended.
    """

    RETURN_STEPS = 7

    def __init__(self, schedule, n_steps, waiting=None, leaves=None, n_more=0):
        self.network, self.n_steps = Network(schedule), n_steps
        self.waiting, self.leaves = waiting or {}, leaves or {}
        ranks = range(schedule.n_ranks)
        wholes = [np.zeros(len(ranks) + n_more) for _ in ranks]
        self.states = [whole[: len(ranks)] for whole in wholes]
        self.means = [PartialMean(rank, len(ranks), wholes[rank], self.network.clock) for rank in ranks]
        self.transports = [Broadcast(self.network, mean, describe) for mean in self.means]
        self.steps, self.n_computed, self.error = defaultdict(dict), [0] * len(ranks), None
        self._absent = {}

    def gradient_s(self, rank):
        return self.transports[rank].duration_s(GRADIENT_S)

    def average(self, rank, gradient):
        self.means[rank].waiting = self.waiting.get(self.means[rank].step, Waiting.USUAL)
        return self.means[rank].average(gradient)

    def run(self, limit_s=100 * LONG_S):
        try:
            self.network.run(map(self._loop, range(len(self.means))), limit_s)
        except RunError as error:
            self.error = error
        return self

    def _loop(self, rank):
        mean, state, transport, network = self.means[rank], self.states[rank], self.transports[rank], self.network
        while mean.step < self.leaves.get(rank, self.n_steps):
            seconds, gradient, before = network.work(rank, self.gradient_s(rank)), np.eye(len(state))[rank], mean.step
            yield network.now + 0.5 * seconds
            mean.begin(gradient, len(gradient) // 2)
            if len(gradient) > 2 and rank % 2:  # other loops do not call `begin`
                yield from transport.progress()
            yield network.now + 0.5 * seconds
            self.n_computed[rank] += 1
            if not (yield from self._drive(transport, self.average(rank, gradient))):
                assert mean.step >= before, f"rank {rank} goes back from step {before} to {mean.step}"
                break
            assert mean.step > before, f"rank {rank} goes back from step {before} to {mean.step}"
            state += np.round(gradient * mean.n_counted)
            self.steps[mean.step][rank] = state.tobytes(), mean.members, network.now
            self._absent.setdefault(mean.step, (network.now, set(np.flatnonzero(gradient == 0.0).tolist())))
            network.note(rank, f"ends step {mean.step} with {state.tolist()}")
            yield from self._send_rest(transport, mean)
        before = mean.step
        yield from self._drive(transport, mean.finish())
        assert mean.step >= before, f"rank {rank} goes back from step {before} to {mean.step}"

    def _drive(self, transport, actions):
        while True:
            try:
                action = next(actions)
            except StopIteration as end:
                yield from transport.progress()
                return end.value
            yield from transport.progress(action.until)

    def _send_rest(self, transport, mean):
        end_s = self.network.now + SEND_LIMIT_S + mean.exchange_s
        while transport.receivers().intersection(mean.members):
            if self.network.now >= end_s and not mean.has_awaited_messages:
                break
            yield from transport.listen(end_s if self.network.now < end_s else math.inf)
            yield from transport.transfer()

    def members(self, step):
        """Return the members of a step, as each rank that has ended it knows them."""
        return {rank: members for rank, (_, members, _) in self.steps[step].items()}

    def ended_s(self):
        """Return the time at which each step has first ended."""
        return [min(time_s for *_, time_s in self.steps[step].values()) for step in sorted(self.steps)]

    def check(self):
        """Check the invariants, and return this run."""
        with self.network.explained():
            self.check_steps()
            if self.error is None:
                self._check_result()
                self._check_progress()
                self.network.check_return(list(self._absent.values()), self.RETURN_STEPS)
            else:
                assert 2 * len(self.network.failed) > len(self.means), f"the job has ended: {self.error}"
        return self

    def check_steps(self):
        """A step has one value, also on ranks that have failed since, unless the loop has warned of that."""
        has_warned = any(mean.has_gone_on_alone for mean in self.means)
        for step, ended in self.steps.items():
            states = {state for rank, (state, *_) in ended.items() if not (has_warned and rank in self.network.failed)}
            assert len(states) <= 1, f"the ranks differ after step {step}"

    def _check_result(self):
        """All ranks end in the same state. Each gradient counts once, but for a rank's last one."""
        living = self.network.living
        assert len({(self.means[rank].step, self.states[rank].tobytes()) for rank in living}) == 1, "the ends differ"
        step, used = self.means[living[0]].step, self.states[living[0]]
        least = min([self.n_steps, *self.leaves.values()])
        assert least <= step <= self.n_steps, f"the loop has ended after {step} steps"
        assert step not in self.steps or used.tobytes() in [state for state, *_ in self.steps[step].values()]
        assert (used <= self.n_computed).all(), f"a gradient counts twice: {used} of {self.n_computed}"
        assert all(used[rank] >= self.n_computed[rank] - 1 for rank in living), f"lost: {used} of {self.n_computed}"

    def _check_progress(self):
        """One frozen rank of three or more stops no step but the first, and those that must wait."""
        if len(self.network.stopped) != 1 or len(self.means) < 3 or self.waiting or self.leaves:
            return
        ((stop, at_s),) = self.network.stopped
        if stop.seconds == LONG_S and len(self.steps[1]) == len(self.means) and not self.network.schedule.late_messages:
            has_begun = all(time_s <= at_s for *_, time_s in self.steps[1].values())
            assert not has_begun or self.ended_s()[-1] < at_s + LONG_S, "the others wait for the frozen rank"
