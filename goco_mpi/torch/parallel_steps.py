"""The steps of one rank behind `DataParallel`: from the events of the loop to partial means, and back."""

import contextlib
import pickle
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from goco_mpi.errors import InputError
from goco_mpi.partial_means.rules.step_orders import Waiting
from goco_mpi.torch import assigned_gradients, loop_pattern, step_notes, tensor_bytes
from goco_mpi.torch.best_model import BestModel, forget_given, note_of, read_notes, share_best
from goco_mpi.torch.common_settings import CommonSettings
from goco_mpi.torch.equal_state import make_equal, say, say_repaired, values_for
from goco_mpi.torch.logged_means import LoggedMeans
from goco_mpi.torch.loop_hooks import LoopHooks
from goco_mpi.torch.module_buffers import ChangedBuffers, take_buffers
from goco_mpi.torch.module_gradients import ModuleGradients
from goco_mpi.torch.running_statistics import RunningStatistics
from goco_mpi.torch.sampler import Sampler
from goco_mpi.torch.schedule_hooks import ScheduleHooks
from goco_mpi.torch.schedule_pace import LoopPlace
from goco_mpi.torch.trained_parameters import parameters_of
from goco_mpi.torch.training_state import TrainingState

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session
    from goco_mpi.partial_means.driver import PartialMeans

EVEN_SHARDS = "Other ranks have drawn its samples, so the result lacks no data. Check its node to save time."
UNEVEN_SHARDS = "Some samples have too little weight in the result. Raise replicas of the Sampler, or pass wait=True."
NO_SAMPLER = "Any data that only this rank draws have too little weight. Use goco_mpi.torch.Sampler, or wait=True."


class _MissedGradients:
    """The number of gradients that steps have lacked, as a follower that a late rank receives."""

    n_gradients = 0

    def state_dict(self) -> int:
        return self.n_gradients

    def load_state_dict(self, state: int) -> None:
        self.n_gradients = state


class ParallelSteps:
    """Averages the gradients at the end of each backward pass, and keeps the state of all ranks equal.

    Attributes
    ----------
    means : PartialMeans
    logged : LoggedMeans
    schedules : ScheduleHooks
    averages : bool
        Whether the next backward pass is averaged.
    waits : bool
        Whether all steps wait for all ranks.
    meets : bool
        Whether the next step waits for all ranks, and gives them the same running statistics.
    is_stopped : bool
        Whether there are no more steps.
    n_void : int
        Backward passes since then.
    siblings : list of ParallelSteps
        The steps of other modules in the same loop.
    """

    def __init__(
        self,
        session: Session,
        module: torch.nn.Module,
        state: TrainingState,
        samplers: Sequence[Sampler],
        means: PartialMeans,
    ) -> None:
        self._session, self._module, self._state, self._samplers, self.means = session, module, state, samplers, means
        self._protocol, self._trained = means.protocol, state.trained
        self._gradients = ModuleGradients(module, self._trained)
        self._pattern = loop_pattern.LoopPattern(self._trained, state.followers)
        self._missed = _MissedGradients()
        self.schedules = ScheduleHooks(self._trained.optimizers, self._loop_place)
        state.followers += [self._gradients, self._pattern, self.schedules, self._missed]
        self._best = [one for one in state.followers if isinstance(one, BestModel)]
        for best in self._best:
            forget_given(best)
        self._settings = CommonSettings(self._trained.optimizers)
        self._buffers, self._statistics, self.logged = ChangedBuffers(module), RunningStatistics(module), LoggedMeans()
        self._assigned = assigned_gradients.AssignedGradients()
        self.averages = self._sends_early = True
        self.waits = self.meets = self.is_stopped = self._is_settled = self._any_went_on = self._differs = False
        self.n_void = 0
        self.siblings: list[ParallelSteps] = []
        self._said: set[str] = set()
        self._hooks = LoopHooks(self._trained, self)

    # --- the interface of `DataParallel` ---

    @property
    def step(self) -> int:
        """Number of steps that the ranks have made together, and of those without an effect.

        A schedule that follows the samples advances less in a step that lacks ranks. This number then does so too.
        """
        return self.means.step - self._missed.n_gradients // self._session.size + self.n_void

    @property
    def leader(self) -> int:
        """The lowest rank that was on time in the last step."""
        return self.means.leader

    @property
    def bytes_sent(self) -> int:
        """Number of bytes that this rank has sent."""
        return self.means.bytes_sent

    def mean(self, value: float | torch.Tensor) -> torch.Tensor:
        """Return the tensor that the next step fills with the mean of a value."""
        return self.logged.add(value)

    @contextlib.contextmanager
    def no_sync(self) -> Iterator[None]:
        """Add up gradients without averaging them."""
        before, self.averages = self.averages, False
        try:
            yield
        finally:
            self.averages = before

    @contextlib.contextmanager
    def join(self) -> Iterator[None]:
        """Wait for all ranks in the steps of a block, and accompany the others at its end."""
        if self.siblings:
            raise InputError("join() needs a single DataParallel. Pass it a ModuleList and all optimizers.")
        self.say_waiting("join() uses every batch of every rank")
        before, self.waits = self.waits, True
        try:
            yield
            self.accompany()
        finally:
            self.waits = before

    # --- waiting ---

    def say_waiting(self, reason: str, steps: str = "steps") -> None:
        """Print once why steps wait. With two ranks they always do."""
        if self._session.size > 2 and not self.waits and self._session.root:
            self._once(steps, lambda: say(f"{steps} wait for slow ranks, because {reason}."))

    def wait_from_now(self, reason: str) -> None:
        """Let all further steps wait for all ranks."""
        self.say_waiting(reason)
        self.waits = True

    def share_loop(self, other: ParallelSteps) -> None:
        """Make two objects siblings, until one of them finishes."""
        self._said = other._said
        for one, sibling in ((self, other), (other, self)):
            one.siblings.append(sibling)
            one.means.siblings.append(sibling.means)

    def _loop_place(self) -> LoopPlace | None:
        """Return the progress that schedules follow. A loop that trains on several samplers has no single epoch."""
        samplers = {sampler for steps in (self, *self.siblings) for sampler in steps._samplers}
        places = [place for sampler in samplers if (place := sampler.loop_place()) is not None]
        return places[0] if len(places) == 1 else None

    def _once(self, topic: str, action: Callable[[], None]) -> None:
        if topic not in self._said:
            self._said.add(topic)
            action()

    # --- the events of the loop: see `LoopEvents` ---

    def backward_begins(self) -> None:
        """Drop what is left of a pass that has failed."""
        for sampler in self._samplers:
            sampler.backward_begins()
        self._protocol.withdraw()
        self._gradients.copies.forget()
        self._choose_waiting()

    def gradient_is_finished(self, parameter: torch.Tensor) -> None:
        """Send what is finished while the backward pass goes on."""
        if not (self.averages and self._sends_early) or self.is_stopped or self.siblings:  # a sibling may change it
            return
        copies = self._gradients.copies
        if copies.has(parameter):
            self._sends_early = False
            self._protocol.withdraw()
            copies.forget()
            return
        copies.add(parameter)
        self.means.begin(self._gradients, copies.n_ready())

    def backward_ended(self) -> None:
        """Replace the gradients by their mean, or by 0 if another rank has finished."""
        self._assigned.backward_ended()
        if not self.averages:
            return
        with torch.no_grad():
            if not self.is_stopped:
                self._pattern.begin_average()
                self._average(has_batch=True)
            if self.is_stopped:
                self._make_void()

    def update_begins(self, optimizer: torch.optim.Optimizer, loss: Any) -> Any:
        """Prepare the same update on all ranks."""
        self._refuse_assigned(optimizer)
        if isinstance(optimizer, torch.optim.LBFGS) and loss is not None:
            own = torch.as_tensor(loss).detach()
            if losses := self.exchange("the loss of LBFGS", float(own)):
                loss = torch.full_like(own, sum(losses) / len(losses))
        if self.is_stopped:
            optimizer.zero_grad(set_to_none=True)  # momentum and weight decay would act on zeros
        self._settings.use_common()
        return loss

    def update_ended(self, optimizer: torch.optim.Optimizer) -> None:
        """Return to the settings of this rank."""
        self._settings.use_own()
        self._pattern.optimizer_stepped(optimizer)
        self._assigned.update_ended(optimizer, parameters_of(optimizer))

    def _refuse_assigned(self, optimizer: torch.optim.Optimizer) -> None:
        """Raise an error for gradients without a backward pass, unless a loop that waits has averaged them itself."""
        if self._session.size == 1 or self.is_stopped:
            return
        parameters = [one for one in parameters_of(optimizer) if one in self._trained.numbers]
        if gradients := self._assigned.find(optimizer, parameters):
            own = tuple(map(tensor_bytes.checksum, gradients))
            if not self.waits or len(set(self.exchange("assigned gradients", own) or [])) > 1:
                raise InputError(assigned_gradients.ERROR)

    # --- one step ---

    def _choose_waiting(self) -> None:
        if any(isinstance(optimizer, torch.optim.LBFGS) for optimizer in self._trained.optimizers):
            self.wait_from_now("the line search of LBFGS needs the same loss on all ranks")
        elif self.siblings:
            self.say_waiting("the loop has several DataParallel objects")
        elif self._pattern.is_lasting:
            self.say_waiting(loop_pattern.REASON)
        self._protocol.waiting = Waiting.ALWAYS if self.waits or self.meets or self.siblings else self._pattern.waiting

    def _average(self, has_batch: bool) -> bool:
        """Make a step with the other ranks; return whether any of them had a batch."""
        self._choose_waiting()
        copies = self._gradients.copies
        copies.add_rest()
        self.means.begin(self._gradients, copies.n_ready())
        note, n_catch_ups = self._note(has_batch), self.means.n_catch_ups
        while not copies.is_complete:  # a GPU still computes or copies
            self.means.begin(self._gradients, copies.n_ready())

        def encoded() -> bytes:
            now = note._replace(included=self._gradients.included)  # which `_review` may change
            if has_batch and self.means.n_catch_ups > n_catch_ups:  # in an attempt that has not ended
                fingerprint = self._state.fingerprint(self.means.step)
                best = [one._replace(given=None) for one in note.best]  # that loss is of an older model
                now = now._replace(fingerprint=fingerprint, settings=self._settings.own(), buffers=b"", best=best)
            return pickle.dumps(now)

        if not self.means.average_with_note(self._gradients, encoded, self._review):
            self._stop()
            return False
        if self._differs:
            when = f"before step {self.means.step} (later differences are repaired without a message, which is slow)"
            self._once("repair", lambda: say_repaired(self._state.changed, self._session.rank, when))
            self._differs = False
        return self._read(step_notes.decode(self._protocol.notes))

    def _note(self, has_batch: bool) -> step_notes.StepNote:
        is_alone = self._session.size == 1
        leads = self.means.leader == self._session.rank and not is_alone
        buffers = self._buffers.take(with_statistics=self.meets) if leads else {}
        self._trained.update()
        return step_notes.StepNote(
            fingerprint=(0 if is_alone else self._state.fingerprint(self.means.step)) if has_batch else None,
            turn=self._pattern.turn,
            settings=self._settings.own(),
            included=self._gradients.included,
            dense=self._gradients.dense(),
            sparse=self._gradients.sparse(),
            buffers=tensor_bytes.dumps(buffers) if buffers else b"",
            values=self.logged.values(),
            samples=[sampler.take_report() for sampler in self._samplers],
            progress=[sampler.take_progress() for sampler in self._samplers],
            best=[note_of(one) for one in self._best],
        )

    def _review(self, encoded: Mapping[int, bytes]) -> list[int] | None:
        """Have a step repeated if states differ, or if the vector lacks a gradient; see `Review`."""
        notes = step_notes.decode(encoded)
        right, wrong = step_notes.compare(notes)
        needed = step_notes.dense_on_any(notes[rank] for rank in right)
        included = next(iter(notes.values())).included
        if not wrong and not needed & ~included:
            return None
        self._differs |= self._session.rank in wrong[:1]
        if self._session.rank in right:
            self._gradients.include(included | needed)
        return right

    def _read(self, notes: Mapping[int, step_notes.StepNote]) -> bool:
        counted = [notes[rank] for rank in self._protocol.counted]
        active = {rank: note for rank, note in notes.items() if note.fingerprint is not None}
        current = {rank: note for rank, note in active.items() if rank not in self._protocol.behind}
        dense = step_notes.dense_on_any(counted or notes.values())
        self._gradients.write_means(dense, [note.sparse for note in counted])
        self.logged.read([note.values for note in counted])
        self._statistics.count(self.means.step)
        if self.schedules.follow_samples:
            self._missed.n_gradients += self._session.size - len(counted)
        for number, sampler in enumerate(self._samplers):
            for rank in self._protocol.counted:
                sampler.count(rank, notes[rank].samples[number])
            sampler.progress.count(
                int(sampler.seen.sum()), [one.progress[number] for one in (current or active).values()]
            )
        for number, best in enumerate(self._best):
            read_notes(best, {rank: note.best[number] for rank, note in notes.items()}, current, self._session.rank)
        for rank, note in current.items():
            if note.buffers and rank != self._session.rank:
                take_buffers(self._module, tensor_bytes.loads(note.buffers, self._trained.parameters[0].device))
        if active:
            self._settings.choose([note.settings for note in (current or active).values()])
            self._pattern.end_average([note.turn for note in active.values()])
        return bool(active)

    def exchange(self, purpose: str, value: Any) -> list[Any] | None:
        """Return the values of all ranks, after a step that has waited for all; None if a rank has finished.

        Raises
        ------
        RunError
            If another rank exchanges a value for another purpose.
        """
        if self.is_stopped or (notes := self.means.exchange(pickle.dumps((purpose, value)))) is None:
            self._stop()
            return None
        return values_for(purpose, [pickle.loads(notes[rank]) for rank in sorted(notes)])

    def accompany(self) -> None:
        """Take part in the steps with zeros until no rank has a batch; then take the state of the last one."""
        n_steps = 0
        while not self.is_stopped:
            for parameter in self._trained.parameters:
                parameter.grad = None
            self.backward_begins()
            if not self._average(has_batch=False):
                break
            n_steps += 1
        if not self.is_stopped:
            self._protocol.step -= 1  # the last one had no gradient
            self.means.together(lambda: make_equal(self._session, self._state, (-n_steps,)))

    # --- the end ---

    def _stop(self) -> None:
        """End the steps, as another rank has finished. The final state is fixed before the loop can change it."""
        for steps in (self, *self.siblings):
            steps.is_stopped = steps.schedules.is_stopped = True
        if self.means.finished:
            self._settle(has_ended_loop=False)

    def _make_void(self) -> None:
        self.n_void += 1
        self._gradients.copies.forget()
        self.logged.read([])
        for parameter in self._trained.parameters:
            if parameter.grad is not None:
                parameter.grad.zero_()
        for sampler in self._samplers:
            sampler.end()
        if self.n_void == 3 and not self._samplers and "void" not in self._said:  # a pass of the loop may have two
            self._said.add("void")
            say(
                f"another rank has finished after {self.means.step} steps, so the remaining batches of rank "
                f"{self._session.rank} have no effect. Leave the loop if parallel.finished, or use all batches of all "
                "ranks with `with parallel.join():` around the loop."
            )

    def _settle(self, has_ended_loop: bool) -> None:
        """Give all ranks the newest state. Collective."""
        if self._is_settled:
            return
        self._is_settled = True
        self.means.finish(lets_others_end=any(sampler.has_run_out for sampler in self._samplers), warns=False)
        self._statistics.average(self.means.step, self.means.final_mean)
        claim = self._protocol.version, not self.n_void
        preference = has_ended_loop, self._session.rank not in self._protocol.behind
        self._any_went_on = any_went_on = bool(self.means.final_mean(np.array([float(not has_ended_loop)]))[0])
        self.means.together(lambda: make_equal(self._session, self._state, claim, preference, keeps_epoch=any_went_on))
        # The samplers of a late rank only know now what the others have drawn.
        advice = EVEN_SHARDS if all(sampler.is_even for sampler in self._samplers) else UNEVEN_SHARDS
        self.means.warn_of_low_count(advice if self._samplers else NO_SAMPLER)

    def abandon(self) -> None:
        """Make no more steps, without waiting for other ranks."""
        self._hooks.remove()
        self.schedules.remove()
        self.is_stopped = True

    def finish(self) -> None:
        """Wait for all ranks, give them the same state, and remove the hooks. Collective."""
        self.schedules.complete()
        self.abandon()
        went_on = self._is_settled
        for sibling in self.siblings:
            sibling.siblings.remove(self)
        self._settle(has_ended_loop=True)
        if self._any_went_on:  # undo what these ranks have changed since
            self.means.together(lambda: make_equal(self._session, self._state, (not went_on,)))
        for best in self._best:
            if went_on:
                forget_given(best)
            self.means.together(partial(share_best, self._session, best, self._protocol.version))
        self.n_void = 0
        for sampler in self._samplers:
            sampler.detach()
