"""When the ranks of a Lightning training meet, with each method, and what a collective call does in between.

They meet before a validation, a checkpoint and the end of an epoch, after which Lightning makes the same calls on all.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import torch
from lightning.pytorch.callbacks import Callback

from goco_mpi.errors import InputError
from goco_mpi.torch.lightning_clocks import LightningClocks
from goco_mpi.torch.lightning_progress import LightningProgress
from goco_mpi.torch.parallel_steps import ParallelSteps
from goco_mpi.torch.sampler import Sampler

if TYPE_CHECKING:
    from goco_mpi.torch.gossip_steps import GossipSteps


class MeanMeetings:
    """With the partial mean, the last step before a meeting waits for all ranks.

    Attributes
    ----------
    steps : ParallelSteps
    """

    def __init__(
        self,
        trainer: Any,
        steps: ParallelSteps,
        progress: LightningProgress,
        clocks: LightningClocks,
        samplers: Sequence[Sampler],
    ) -> None:
        self._trainer, self.steps, self._progress, self._clocks = trainer, steps, progress, clocks
        self._samplers = samplers
        self._ends_epoch: torch.Tensor | None = None
        self._expired: list[torch.Tensor] = []
        if not trainer.lightning_module.automatic_optimization:
            steps.wait_from_now("the module uses manual optimization")
        steps.say_waiting("Lightning needs all ranks there", "validations, checkpoints and ends of epochs")

    def batch_begins(self) -> None:
        """Decide whether the step of this batch waits for all ranks."""
        progress, steps = self._progress, self.steps
        if progress.validates_between_steps:
            steps.wait_from_now("val_check_interval is no multiple of accumulate_grad_batches")
        self._clocks.begin_batch(progress.is_step)
        for sampler in self._samplers if progress.is_last_batch else []:
            sampler.drop_prefetched()
        is_due = progress.needs_all_ranks(self._trainer.global_step + 1) or self._clocks.needs_all_ranks
        steps.meets = steps.means.step == 0 or is_due

    def backward_begins(self) -> None:
        """Report whether this rank has more batches, which matters for data without a length, and its clock."""
        logged, is_step = self.steps.logged, self.steps.averages
        self._ends_epoch = logged.add(self._progress.is_last_batch) if is_step else None
        self._expired = list(map(logged.add, self._clocks.expired())) if is_step else []

    def backward_ended(self) -> None:
        """End the epoch or the training, or plan a validation, if another rank does."""
        if self._expired:
            self._clocks.agree(*(bool(share > 0) for share in self._expired))
        if self._ends_epoch is not None and self._ends_epoch > 0:
            self._progress.end_epoch()
        if self.steps.is_stopped:
            self._trainer.should_stop = True

    def gather(self, purpose: str, value: Any, is_needed: bool) -> list[Any] | None:
        """Return the values of all ranks; None if they are at different batches.

        If the values are needed within an epoch, all further steps wait, so that the ranks are at the same batch.
        """
        is_together = self.steps.means.step == 0 or self.steps.means.protocol.waited_for_all
        if is_needed and not self._trainer.should_stop and (self._progress.is_in_batch or not is_together):
            self.steps.wait_from_now(
                f"the module calls {purpose} within an epoch, as self.log(sync_dist=True) does without on_step=False"
            )
        return self.steps.exchange(purpose, value) if is_together else None

    def release(self) -> None:
        """Give the trainer its clocks back."""
        self._clocks.release()


class GossipMeetings(Callback):  # type: ignore[misc]  # lightning may not be installed here
    """With GOCO, the first rank that comes to a meeting ends the rounds, and the others join it after their next step.

    All then have the mean of the parameters, and the counters of the first rank.

    Attributes
    ----------
    steps : GossipSteps
    """

    def __init__(
        self,
        trainer: Any,
        steps: GossipSteps,
        progress: LightningProgress,
        clocks: LightningClocks,
        samplers: Sequence[Sampler],
    ) -> None:
        self._trainer, self.steps, self._progress, self._clocks = trainer, steps, progress, clocks
        self._samplers = samplers
        self._is_together = steps.has_meetings = True
        self._step_before = trainer.global_step
        trainer.callbacks.insert(0, self)  # before those that save or stop

    def batch_begins(self) -> None:
        """Note that the ranks part."""
        self._is_together, self._step_before = False, self._trainer.global_step
        self._clocks.begin_batch(is_step=False)
        self._drop_prefetched()

    def backward_begins(self) -> None:
        """Do nothing, as gradients stay on their rank."""

    def backward_ended(self) -> None:
        """Do nothing."""

    def on_train_batch_end(self, trainer: Any, *_: Any) -> None:
        """Meet the other ranks, if this one or another needs them."""
        progress, steps = self._progress, self.steps
        step = trainer.global_step if trainer.global_step > self._step_before else None
        expired = self._clocks.expired() if step is not None else []
        if not (steps.is_awaited or any(expired) or progress.stops_early or progress.needs_all_ranks(step)):
            return
        news = steps.meet(progress.place, (trainer.should_stop, *(expired or (False, False))))
        should_stop, *expired = map(any, zip(*news or [(True, False, False)], strict=True))
        trainer.should_stop, self._is_together = should_stop, True
        self._clocks.agree(*expired)
        self._clocks.begin_batch(is_step=True)
        self._drop_prefetched()
        if step is not None and not progress.is_step:  # this rank goes on in the middle of an accumulation
            trainer.lightning_module.zero_grad()

    def _drop_prefetched(self) -> None:
        for sampler in self._samplers if self._progress.is_last_batch else []:
            sampler.drop_prefetched()

    def gather(self, purpose: str, value: Any, is_needed: bool) -> list[Any] | None:
        """Return the values of all ranks; None if they are at different batches, where ``reduce`` uses the own one.

        Raises
        ------
        InputError
            If a batch needs the values of other ranks.
        """
        if self._is_together:
            return self.steps.exchange(purpose, value)
        if is_needed and purpose != "reduce" and self._progress.is_in_batch and self._trainer.world_size > 1:
            raise InputError(
                f"LightningStrategy(method='goco') has no {purpose} in a training batch, as the ranks are at different "
                "batches. Move the call to the end of the epoch, or leave out method."
            )
        return None

    def release(self) -> None:
        """Give the trainer its clocks and its list of callbacks back."""
        self._clocks.release()
        self._trainer.callbacks.remove(self)
