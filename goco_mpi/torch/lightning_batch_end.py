"""Act at the end of a batch of Lightning: after the program's hooks, and before a checkpoint or a validation.

Lightning has no hook there, so this replaces private functions of the trainer's objects while it trains.
"""

import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from statistics import fmean
from typing import Any

import torch
from lightning.pytorch.callbacks import ModelCheckpoint


class BatchEndHooks:
    """Calls two functions from the loop, and leaves the checkpoints of a batch to `save_checkpoints`.

    Parameters
    ----------
    trainer : lightning.Trainer
    batch_ended : callable () -> None
    epoch_broken_off : callable () -> None
        Called if the program ends an epoch early.
    """

    def __init__(self, trainer: Any, batch_ended: Callable[[], None], epoch_broken_off: Callable[[], None]) -> None:
        self._trainer, self._epoch, logger = trainer, trainer.fit_loop.epoch_loop, trainer._logger_connector
        self._savers: list[Any] = [
            one for one in trainer.callbacks if type(one).on_train_batch_end is ModelCheckpoint.on_train_batch_end
        ]
        self._postponed: dict[int, Callable[[], None]] = {}
        advance, log_batch = self._epoch.advance, logger.on_batch_end

        def advance_or_break_off(*arguments: Any) -> None:
            try:
                advance(*arguments)
            except StopIteration:
                epoch_broken_off()
                raise
            finally:
                self._postponed.clear()

        def end_and_log_batch() -> None:
            if trainer.training:
                batch_ended()
            log_batch()

        self._replaced = [(self._epoch, "advance", advance_or_break_off), (logger, "on_batch_end", end_and_log_batch)]
        self._replaced += [(one, "on_train_batch_end", partial(self._postpone, one)) for one in self._savers]
        for owner, name, function in self._replaced:
            setattr(owner, name, function)

    def remove(self) -> None:
        """Make the trainer an ordinary one again."""
        for owner, name, _ in self._replaced:
            delattr(owner, name)

    def _postpone(self, saver: Any, *arguments: Any) -> None:
        self._postponed[id(saver)] = partial(ModelCheckpoint.on_train_batch_end, saver, *arguments)

    def save_checkpoints(self) -> None:
        """Let each ``ModelCheckpoint`` end the batch."""
        for save in self._postponed.values():
            save()

    @property
    def is_time_to_save(self) -> bool:
        """Whether a ``train_time_interval`` has passed on this rank. Manual optimization has no such checkpoints."""
        return self._trainer.lightning_module.automatic_optimization and any(
            time.monotonic() - one._last_time_checked >= one._train_time_interval.total_seconds()
            for one in self._savers
            if one._train_time_interval is not None
        )

    def _synced_metrics(self) -> dict[str, Any]:
        metrics = self._epoch._results.items()
        return {key: one for key, one in metrics if one.meta.sync.should and one._forward_cache is not None}

    def synced_values(self) -> dict[str, float]:
        """Return this rank's last value of each metric of a step with ``sync_dist``."""
        return {key: float(one._forward_cache) for key, one in self._synced_metrics().items()}

    def average_synced(self, of_ranks: Sequence[Mapping[str, float]]) -> None:
        """Give these metrics their mean over the ranks, so that all choose and name a checkpoint alike."""
        for key, metric in self._synced_metrics().items():
            if values := [own[key] for own in of_ranks if key in own]:
                metric._forward_cache = torch.full_like(metric._forward_cache, fmean(values))
                if metric.meta.on_step and not metric.meta.on_epoch:
                    metric.value = metric._forward_cache
