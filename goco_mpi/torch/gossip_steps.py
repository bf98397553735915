"""The steps of one rank behind ``DataParallel(method="goco")``: from the events of the loop to rounds of GOCO.

    before optimizer.step()  a late rank mixes the newest parameters; the learning rate gets its gain
    optimizer.step()         the local step, with this rank's own gradient and its own state of the optimizer
    after it                 send the parameters, wait up to the deadline, and mix

The `Sampler` does the coding: each shard has replicas, and a rank draws from the one that all have seen least. So the
loss needs no weights. Without a `Sampler`, all ranks keep the pace of a slow one that has data of its own.
"""

import contextlib
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch

from goco_mpi.core.schedule import Schedule, groups
from goco_mpi.errors import InputError
from goco_mpi.mpi.loop_files import LoopFiles
from goco_mpi.mpi.process.start import thread_advice
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop.signals import exit_after_signal
from goco_mpi.protocol.attendance import MIN_GAP
from goco_mpi.record.loop_directory import low_count_text
from goco_mpi.run.gossip.program_rounds import ProgramRounds
from goco_mpi.torch import tensor_bytes
from goco_mpi.torch.best_model import BestModel, forget_given, share_best
from goco_mpi.torch.equal_state import say, values_for
from goco_mpi.torch.gossip_end import RankEnd, end_equal
from goco_mpi.torch.logged_means import LoggedMeans
from goco_mpi.torch.loop_hooks import LoopHooks
from goco_mpi.torch.own_data_pace import OwnDataPace
from goco_mpi.torch.parameter_gossip import ParameterGossip
from goco_mpi.torch.rank_notes import RankNotes
from goco_mpi.torch.running_statistics import RunningStatistics
from goco_mpi.torch.sampler import Sampler
from goco_mpi.torch.schedule_hooks import ScheduleHooks
from goco_mpi.torch.schedule_pace import LoopPlace
from goco_mpi.torch.second_moments import SecondMoments
from goco_mpi.torch.step_gain import StepGain
from goco_mpi.torch.trained_parameters import parameters_of
from goco_mpi.torch.training_state import TrainingState

MAX_BYTES_IN_FOURS = 4 << 20
"""Size of a message up to which more than four ranks average in fours. Pairs learn less, but send a third."""
MAX_UNSEEN_UPDATES = 20
"""Backward passes with changed parameters, before any ``optimizer.step()``, after which a loop is refused."""
MAX_STEP_LAG = 3
"""Steps by which ``step`` may lag, so that it passes through every number on a rank that keeps pace."""
MAX_VOID = 0.1
"""Part of its steps that a rank may make after the end without a notice, as ranks with equal work drift apart."""
FINISH, MEETING = "finish()", "the end of a step"
"""The purposes for which the ranks get the same state."""
REFUSED = "DataParallel(method='goco') {}. {}"
UNEVEN_SHARDS = "some samples have too little weight, as all their holders were slow. Raise replicas of the Sampler."
VOID_STEPS = (
    "another rank has finished first, so the last {n_steps} steps of rank {rank} had no effect. Leave the loop if "
    "parallel.finished. To use all batches of all ranks, leave out method, and use `with parallel.join():`."
)


class GossipSteps:
    """Ends a round of GOCO with each step of the optimizer. Collective.

    Attributes
    ----------
    step : int
        The steps of the rank that has made the most; their mean over all ranks if a schedule follows the samples.
    schedules : ScheduleHooks
    is_stopped : bool
        Whether there are no more steps.
    has_meetings : bool
        Whether the loop calls `meet` when another rank has ended the rounds. Until then its steps are local.
    """

    def __init__(
        self,
        session: Session,
        module: torch.nn.Module,
        state: TrainingState,
        samplers: Sequence[Sampler],
        *,
        bfloat16: bool,
        out: str | Path | None,
        force: bool,
    ) -> None:
        self._session, self._state, self._samplers, self._trained = session, state, samplers, state.trained
        self._passed = list(self._trained.optimizers)
        self._mixed = [one for one in self._trained.parameters if one.requires_grad]
        self._is_mixed = set(self._mixed)
        session.on_all_ranks(self._check)
        exit_after_signal()
        self._gain = StepGain(self._mixed, session.size)
        shards_differ = not samplers or any(not sampler.has_random_shards for sampler in samplers)
        moments = SecondMoments(self._mixed if shards_differ else [], self._trained.optimizers)
        method = ParameterGossip(self._mixed, self._gain, moments, bfloat16)
        schedule = default_graph(session.size, method.n_bytes)
        moments.period = len(schedule.rounds)
        self._max_delay = MIN_GAP + 2 * len(schedule.rounds)
        self._best = [one for one in state.followers if isinstance(one, BestModel)]
        self._notes = RankNotes(
            session.rank,
            session.size,
            n_rates=len(self._passed),
            parameters=self._mixed,
            samplers=samplers,
            best=self._best,
            max_delay=self._max_delay,
        )
        self._rounds = ProgramRounds(session, method, schedule, self._notes.table)
        try:
            self._files = None if out is None else LoopFiles(session, self._rounds, "gossip", Path(out), force)
        except InputError:  # on all ranks
            self._rounds.end()
            self._rounds.close()
            raise
        for sampler in samplers:
            sampler.has_delayed_counts = True
        self.schedules = ScheduleHooks(self._trained.optimizers, self._loop_place)
        state.followers.append(self.schedules)
        self._statistics, self._logged = RunningStatistics(module), LoggedMeans()
        self._ender, self._stepped = self._passed[0], set[torch.optim.Optimizer]()
        self._stepping: torch.optim.Optimizer | None = None
        self._replaced: list[tuple[dict[str, Any], str, Any, Any]] = []
        self._fingerprints: set[int] = set()
        self._values: list[float] = []
        self._n_catch_ups = self._round_before = self._n_void = self.step = 0
        self.has_meetings = self.is_stopped = self._is_settled = False
        self._pace = OwnDataPace(session.rank)
        self._hooks = LoopHooks(self._trained, self)

    def _check(self) -> None:
        if advice := thread_advice("multiple"):
            raise InputError(REFUSED.format("needs MPI with the thread level MPI.THREAD_MULTIPLE", advice))
        for optimizer in self._passed:
            _refuse_unsuitable(optimizer)

    # --- the interface of `DataParallel` ---

    @property
    def is_awaited(self) -> bool:
        """Whether another rank has ended the rounds."""
        return self._rounds.is_over

    @property
    def leader(self) -> int:
        """The lowest rank with recent steps in time, as far as this one knows."""
        return self._notes.leader

    @property
    def bytes_sent(self) -> int:
        """Number of bytes that this rank has sent."""
        return self._rounds.bytes_sent

    def mean(self, value: float | torch.Tensor) -> torch.Tensor:
        """Return the tensor that the next backward pass fills with the mean of a value and of the others' newest."""
        return self._logged.add(value)

    def no_sync(self) -> contextlib.AbstractContextManager[None]:
        """Return a context without an effect, as a backward pass sends nothing."""
        return contextlib.nullcontext()

    def join(self) -> contextlib.AbstractContextManager[None]:
        """Raise an `InputError`."""
        raise InputError(REFUSED.format("has no join(), as no rank waits", "Use goco_mpi.torch.Sampler instead."))

    def _loop_place(self) -> LoopPlace | None:
        places = [place for sampler in self._samplers if (place := sampler.loop_place()) is not None]
        return places[0] if len(places) == 1 else None

    # --- the events of the loop: see `LoopEvents` ---

    def backward_begins(self) -> None:
        """Note the samples of a batch. Refuse a loop that changes its parameters itself, as no round would end."""
        for sampler in self._samplers:
            sampler.backward_begins()
        if not self._notes.n_own_steps:
            self._fingerprints.add(tensor_bytes.fingerprint(self._mixed, 0))
            self._refuse_own_updates(MAX_UNSEEN_UPDATES)

    def gradient_is_finished(self, parameter: torch.Tensor) -> None:
        """Refuse a parameter for which the messages have no room."""
        if parameter not in self._is_mixed:
            name = self._trained.names[self._trained.numbers[parameter]]
            raise InputError(
                REFUSED.format(
                    f"only averages the parameters that were trainable when it was created. Got a gradient for {name}",
                    "Create all layers before DataParallel(...), and freeze those that thaw later only after it. With "
                    "Lightning, freeze them in on_train_epoch_start.",
                )
            )

    def backward_ended(self) -> None:
        """Fill in the means of logged values."""
        if values := self._logged.values():
            self._values = values
            self._logged.read([[self._notes.mean(place, own) for place, own in enumerate(values)]])

    def update_begins(self, optimizer: torch.optim.Optimizer, loss: Any) -> Any:
        """Catch up with the neighbours, and give the optimizer its settings for this step."""
        if self._stepping is not None and self._stepping.param_groups is optimizer.param_groups:
            self._restore_settings()  # a wrapper steps its optimizer, or a closure runs again
        self._stepping = optimizer
        _refuse_unsuitable(optimizer)
        if self._ends_round(optimizer) and not self.is_awaited:
            self._end_gradient()
        if self.is_stopped:
            optimizer.zero_grad(set_to_none=True)  # the step then has no effect
        else:
            self._use_common_settings(optimizer)
        return loss

    def update_ended(self, optimizer: torch.optim.Optimizer) -> None:
        """End the round."""
        if self._stepping is None:  # of a wrapper, whose inner optimizer has ended it
            return
        self._stepping = None
        self._restore_settings()
        if not self._ends_round(optimizer):
            self._stepped.add(optimizer)
            return
        self._ender, self._stepped = optimizer, set()
        if not self.is_awaited:
            self._end_round()
            self._notice_end()
        lag = self._known_step() - self.step
        self.step += 1 if self.is_stopped or 0 < lag <= MAX_STEP_LAG else max(lag, 0)
        if self.is_stopped:
            self._n_void += 1
            self.schedules.is_stopped = True
            for sampler in self._samplers:
                sampler.end()

    # --- one step ---

    def _end_gradient(self) -> None:
        self._pace.end_gradient(self._notes.pace_s)
        self._gain.others.clear()
        self._rounds.before_step()
        self._notice_end()
        is_late = self._rounds.n_catch_ups > self._n_catch_ups
        self._gain.take_sample(is_late)
        if is_late and not self._samplers:
            self._pace.compare(self._gain.read(), self._gain.others)

    def _notice_end(self) -> None:
        self.is_stopped |= self.is_awaited and not self.has_meetings

    def _known_step(self) -> int:
        return self._notes.mean_steps if self._notes.follow_samples else self._notes.most_steps

    def _ends_round(self, optimizer: torch.optim.Optimizer) -> bool:
        """Return whether a round ends with this step. Of several optimizers, that is the one with the most steps."""
        return optimizer is self._ender or optimizer in self._stepped

    def _use_common_settings(self, optimizer: torch.optim.Optimizer) -> None:
        """Write the learning rates of the ranks that are in time, with the gain. Schedules keep their own ones."""
        scale, own = 1.0, _largest_rate(optimizer)
        if optimizer in self._passed and own > 0.0:
            scale = self._notes.usual_rate(self._passed.index(optimizer), own) / own
        for group in optimizer.param_groups:
            if group.get("lr") is not None:
                for name, value in self._gain.settings(optimizer, group, group["lr"] * scale).items():
                    self._replaced.append((group, name, group[name], value))
                    group[name] = value

    def _restore_settings(self) -> None:
        while self._replaced:
            group, name, own, written = self._replaced.pop()
            if group[name] is written:  # some optimizers choose their own rates
                group[name] = own

    def _end_round(self) -> None:
        rounds, notes = self._rounds, self._notes
        if self._files is not None:
            self._files.average_begins()
        rounds.pause()
        self._statistics.count(rounds.step)
        is_timely = rounds.n_catch_ups == self._n_catch_ups and not rounds.is_coming_back
        self._n_catch_ups = rounds.n_catch_ups
        rates = list(map(_largest_rate, self._passed))
        follows, pace_s = self.schedules.follow_samples, self._pace.seconds
        notes.post(rounds.step, rates, self._values, is_timely=is_timely, follows_samples=follows, pace_s=pace_s)
        notes.read(rounds.after_step())
        self._pace.begin_gradient()
        for sampler in self._samplers:
            if rounds.step > self._round_before + self._max_delay and sampler.skip_missed_epochs():
                self._thaw_as_others()
            sampler.progress.count(int(sampler.seen.sum()), [sampler.take_progress()])
        self._round_before = rounds.step
        if self._files is not None:
            self._files.average_ended(counted=True)

    def _thaw_as_others(self) -> None:
        """Freeze and thaw the parameters as the program has on the other ranks, in the epochs that this one skips."""
        optimized = {one for optimizer in self._trained.optimizers for one in parameters_of(optimizer)}
        for parameter, is_trained in zip(self._mixed, self._notes.trainable(), strict=True):
            if parameter in optimized:
                parameter.requires_grad_(is_trained)

    def _refuse_own_updates(self, n_changes: int) -> None:
        if len(self._fingerprints) > n_changes:
            raise InputError(
                REFUSED.format(
                    "averages the parameters in optimizer.step(), but this loop changes them without that call",
                    "Let a torch.optim.Optimizer take the steps, or leave out method='goco'.",
                )
            )

    # --- meetings and the end ---

    def meet(self, place: tuple[int, ...], value: Any) -> list[Any] | None:
        """Give all ranks the mean of their parameters, and the other state of the rank at the furthest ``place``.

        Collective. It returns what `exchange` does.
        """
        return self.exchange(MEETING, value, place)

    def exchange(self, purpose: str, value: Any, place: tuple[int, ...] = ()) -> list[Any] | None:
        """Interrupt the rounds, and return the values of all ranks; None if a rank has finished. Collective.

        Raises
        ------
        RunError
            If another rank exchanges a value for another purpose.
        """
        if self._is_settled:
            return None
        rounds, notes = self._rounds, self._notes
        own = RankEnd(
            rank=self._session.rank,
            round=rounds.step,
            has_ended_loop=not rounds.is_over,
            n_steps=notes.n_own_steps,
            recent=notes.recent(),
            is_coming_back=rounds.is_coming_back,
            place=place,
        )
        rounds.end()
        calls = self._session.together(partial(self._agree, own, (purpose, value)))
        self.step, self._round_before = self._known_step(), rounds.step
        if any(other == FINISH for other, _ in calls):
            self.is_stopped = self._is_settled = True
            rounds.close()
            return None
        rounds.begin_again()
        return values_for(purpose, calls)

    def _agree(self, own: RankEnd, call: tuple[str, Any]) -> Sequence[tuple[str, Any]]:
        """Return the calls of all ranks. Collective; it is repeated if ranks are lost meanwhile."""
        session, notes = self._session, self._notes
        ends, last_notes, calls = zip(*session.comm.allgather((own, notes.own_note(), call)), strict=True)
        for note in last_notes:
            notes.table.post(*note)
        notes.read(notes.table.entries)
        self._rounds.agree_on_round(max(end.round for end in ends))
        if any(purpose in (FINISH, MEETING) for purpose, _ in calls):
            end_equal(session, self._state, self._mixed, self._statistics, ends, self._max_delay)
            for best in self._best:
                forget_given(best)  # the ranks have given the losses of different models
                share_best(session, best, 0)
        return calls

    def abandon(self) -> None:
        """Make no more steps, without waiting for other ranks."""
        self._hooks.remove()
        self.schedules.remove()
        self._restore_settings()
        self.is_stopped = True

    def finish(self) -> None:
        """Wait for all ranks, give them the mean of their parameters, and remove the hooks. Collective."""
        self.schedules.complete()
        self.abandon()
        self.exchange(FINISH, None, place=(sys.maxsize,))
        if self._files is not None:
            self._files.finish()
        self._warn_of_lost_samples()
        for sampler in self._samplers:
            sampler.detach()
        if not self._notes.most_steps:
            self._refuse_own_updates(1)

    def _warn_of_lost_samples(self) -> None:
        rank, n_steps = self._session.rank, self._notes.n_own_steps
        if self._samplers:
            if self._session.root and not all(sampler.is_even for sampler in self._samplers):
                say(UNEVEN_SHARDS)
        elif text := low_count_text(rank, n_steps, self._notes.most_steps):
            say(f"{text}. Any data that only this rank draws have too little weight. Use goco_mpi.torch.Sampler.")
        elif self._n_void > MAX_STEP_LAG + MAX_VOID * n_steps:
            say(VOID_STEPS.format(n_steps=self._n_void, rank=rank))


def default_graph(n_ranks: int, n_bytes: int) -> Schedule:
    """Return the groups in which the ranks average messages of a size."""
    return groups(n_ranks, 4 if n_ranks > 4 and n_bytes <= MAX_BYTES_IN_FOURS else 2)


def _largest_rate(optimizer: torch.optim.Optimizer) -> float:
    return max((float(group.get("lr") or 0.0) for group in optimizer.param_groups), default=0.0)


def _refuse_unsuitable(optimizer: torch.optim.Optimizer) -> None:
    if isinstance(optimizer, torch.optim.LBFGS):
        raise InputError(
            REFUSED.format("cannot use LBFGS, which needs the same loss on all ranks", "Leave out method.")
        )
    if isinstance(optimizer, torch.optim.Rprop):
        raise InputError(
            REFUSED.format("cannot use Rprop, which needs the signs of the mean gradient", "Leave out method.")
        )
