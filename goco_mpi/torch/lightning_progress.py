"""The place of a rank in Lightning's training loop. Only this file reads its private counters."""

import math
from typing import Any

from goco_mpi.torch.schedule_pace import LoopPlace


def finished_epochs(checkpoint: dict[str, Any], n_batches: float | None) -> int | None:
    """Return the number of epochs before a checkpoint, if it is from the end of one with so many batches."""
    loop = checkpoint.get("loops", {}).get("fit_loop", {})
    if not (batches := loop.get("epoch_loop.batch_progress")):
        return None
    is_at_end = batches["is_last_batch"] or batches["current"]["ready"] == n_batches
    return int(loop["epoch_progress"]["current"]["started"]) if is_at_end else None


class LightningProgress:
    """The counters of batches, steps and epochs. A late rank receives them, and so skips the batches it has missed.

    Parameters
    ----------
    trainer : lightning.Trainer
    """

    def __init__(self, trainer: Any) -> None:
        self._trainer, self._fit, self._epoch = trainer, trainer.fit_loop, trainer.fit_loop.epoch_loop
        self._n_batches_before: int | None = None

    def rescale(self, n_batches_before: float) -> None:
        """Keep the finished part of a resumed epoch that now has another number of batches, as on other ranks.

        The epoch gets one more step, as the samples that are left are not evenly divided between the new shards.
        """
        batches, n_batches = self._epoch.batch_progress, self._trainer.num_training_batches
        n_done, n_parts = batches.current.ready, self._trainer.accumulate_grad_batches
        if (
            n_batches != n_batches_before
            and math.isfinite(n_batches + n_batches_before)
            and 0 < n_done < n_batches_before
        ):
            shift = max(int(n_done * n_batches // n_batches_before) // n_parts - 1, 1) * n_parts - n_done
            for name in ("ready", "started", "processed", "completed"):
                setattr(batches.current, name, getattr(batches.current, name) + shift)

    def begin_batch(self) -> None:
        """Note where the training has continued, if this is its first batch."""
        if self._n_batches_before is None and math.isfinite(self._trainer.num_training_batches):
            self._n_batches_before = self._n_batches - 1

    @property
    def _n_batches(self) -> int:
        """Number of batches so far, if all epochs had the present length."""
        n_before = self._trainer.current_epoch * self._trainer.num_training_batches
        return int(n_before + self._epoch.batch_progress.current.ready)

    def loop_place(self) -> LoopPlace | None:
        """Return the progress that schedules follow, in batches of all ranks; None if the trainer counts steps."""
        trainer = self._trainer
        if self._n_batches_before is None or trainer.max_steps != -1 or not self.is_in_batch:
            return None
        n_before = max(trainer.current_epoch * trainer.num_training_batches, self._n_batches_before)
        return LoopPlace(
            n_samples=self._n_batches,
            n_samples_before=n_before,
            epoch_samples=trainer.num_training_batches,
            epoch_batches=trainer.num_training_batches,
            n_epochs=trainer.max_epochs if trainer.max_epochs > 0 else None,
            n_passes=trainer.current_epoch + 1,
            n_batches=self._n_batches - n_before,
            n_backwards=self._n_batches,
        )

    @property
    def loaders(self) -> list[Any]:
        """The loaders of the training data."""
        return list(self._fit._combined_loader.flattened)

    @property
    def is_in_batch(self) -> bool:
        """Whether a training batch has begun, and has not ended."""
        counts = self._epoch.batch_progress.current
        return bool(counts.ready > counts.completed)

    @property
    def is_last_batch(self) -> bool:
        """Whether the epoch ends after the present batch."""
        return bool(self._epoch._num_ready_batches_reached())

    @property
    def is_step(self) -> bool:
        """Whether the optimizer steps after the present batch."""
        return not self._epoch._should_accumulate()

    def end_epoch(self) -> None:
        """Make the present batch the last one."""
        self._epoch.batch_progress.is_last_batch = True

    def needs_all_ranks(self, step: int | None) -> bool:
        """Return whether a validation, a checkpoint or the end of an epoch follows the present batch, and its step."""
        periods = [getattr(callback, "_every_n_train_steps", 0) for callback in self._trainer.checkpoint_callbacks]
        ends_step = step is not None and (
            0 <= self._trainer.max_steps <= step or any(period and step % period == 0 for period in periods)
        )
        return bool(self.is_last_batch or ends_step or self._epoch._should_check_val_fx(self._fit._data_fetcher))

    @property
    def stops_early(self) -> bool:
        """Whether this rank ends the training after the present batch."""
        return bool(self._trainer.should_stop and self._fit._can_stop_early)

    @property
    def place(self) -> tuple[int, ...]:
        """The epoch, whether its last batch has begun, and its number of batches so far. A later place is larger."""
        return self._trainer.current_epoch, self.is_last_batch, self._epoch.batch_progress.current.ready

    @property
    def validates_between_steps(self) -> bool:
        """Whether a validation can follow a batch that only accumulates gradients."""
        trainer = self._trainer
        period, n_batches, n_parts = (
            trainer.val_check_batch,
            trainer.num_training_batches,
            trainer.accumulate_grad_batches,
        )
        if not trainer.enable_validation or n_parts == 1 or period in (None, n_batches):
            return False
        return bool(period % n_parts or (trainer.check_val_every_n_epoch is None and n_batches % n_parts > 0))

    def _counters(self) -> list[Any]:
        steps = self._epoch.automatic_optimization.optim_progress, self._epoch.manual_optimization.optim_step_progress
        return [self._fit.epoch_progress, self._epoch.batch_progress, self._epoch.scheduler_progress, *steps]

    def state_dict(self) -> dict[str, Any]:
        """Return the counters."""
        counters = [counter.state_dict() for counter in self._counters()]
        return {
            "counters": counters,
            "logged": self._epoch._batches_that_stepped,
            "fetched": getattr(self._fit._data_fetcher, "fetched", 0),
        }

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Take over the counters of another rank."""
        for counter, counts in zip(self._counters(), state["counters"], strict=True):
            counter.load_state_dict(counts)
        self._epoch._batches_that_stepped = state["logged"]
        if self._fit._data_fetcher is not None:  # an exception ends the loop before the ranks finish
            self._fit._data_fetcher.fetched = state["fetched"]
