"""When the ranks of a Lightning training meet, with each method, and what a collective call does in between.

They meet before a validation, a checkpoint and the end of an epoch, after which Lightning makes the same calls on all.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import torch

from goco_mpi.errors import InputError
from goco_mpi.torch.lightning_batch_end import BatchEndHooks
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


class GossipMeetings:
    """With GOCO, the first rank that comes to a meeting ends the rounds, and the others join it after their next step.

    All then have the mean of the parameters, and the counters of the rank that is furthest. They meet after the
    program's hooks of a batch, which may stop the training. A ``ModelCheckpoint`` then acts after the meeting.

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
        self._hooks = BatchEndHooks(trainer, self._batch_ended, self._epoch_broken_off)

    def batch_begins(self) -> None:
        """Note that the ranks part."""
        self._is_together, self._step_before = False, self._trainer.global_step
        self._clocks.begin_batch(is_step=False)
        self._drop_prefetched()

    def backward_begins(self) -> None:
        """Do nothing, as gradients stay on their rank."""

    def backward_ended(self) -> None:
        """Do nothing."""

    def _batch_ended(self) -> None:
        """Meet the other ranks, if this one or another needs them."""
        progress, step = self._progress, self._trainer.global_step
        has_stepped = step > self._step_before
        expired = self._clocks.expired() if has_stepped else []
        is_due = any(expired) or (has_stepped and self._hooks.is_time_to_save) or progress.stops_early
        if not (self.steps.is_awaited or is_due or progress.needs_all_ranks(step if has_stepped else None)):
            return
        if self._meet(_Wishes(self._trainer.should_stop, False, *expired)).breaks_off:
            raise StopIteration  # by which Lightning ends an epoch
        self._hooks.save_checkpoints()

    def _epoch_broken_off(self) -> None:
        if not self._is_together:
            self._meet(_Wishes(self._trainer.should_stop, breaks_off=True))

    def _meet(self, own: _Wishes) -> _Wishes:
        """Meet all ranks, and return the wishes that any of them has."""
        trainer, had_stepped = self._trainer, self._trainer.global_step > self._step_before
        news = self.steps.meet(self._progress.place, (own, self._hooks.synced_values()))
        wishes, values = zip(*news or [(_Wishes(stops=True), {})], strict=True)
        common = _Wishes(*map(any, zip(*wishes, strict=True)))
        trainer.should_stop, self._is_together = common.stops or common.is_out_of_time, True
        self._hooks.average_synced(values)
        self._clocks.agree(common.validates, stops=False)
        self._clocks.begin_batch(is_step=True)
        self._drop_prefetched()
        if had_stepped and not self._progress.is_step:  # this rank goes on in the middle of an accumulation
            trainer.lightning_module.zero_grad()
        return common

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
        if is_needed and purpose != "reduce" and self._trainer.world_size > 1:
            raise InputError(
                f"LightningStrategy(method='goco') has no {purpose} in a training batch, as the ranks are at different "
                "batches. Move the call to the end of the epoch, or leave out method."
            )
        return None

    def release(self) -> None:
        """Give the trainer its clocks and its loop back."""
        self._clocks.release()
        self._hooks.remove()


class _Wishes(NamedTuple):
    """Whether a rank wants to end the training or the epoch, and what `LightningClocks.expired` says."""

    stops: bool
    breaks_off: bool = False
    validates: bool = False
    is_out_of_time: bool = False
