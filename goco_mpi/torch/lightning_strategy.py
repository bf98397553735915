"""Train a LightningModule on all ranks of an MPI job, without waiting for slow ones."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from lightning.fabric.utilities.rank_zero import rank_zero_only
from lightning.pytorch.strategies import SingleDeviceStrategy

from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.torch.data_parallel import DataParallel
from goco_mpi.torch.sampler import Sampler


class LightningStrategy(SingleDeviceStrategy):  # type: ignore[misc]  # lightning may not be installed here
    """Takes the place of Lightning's "ddp": ``Trainer(strategy=LightningStrategy())``.

    Rank 0 writes logs and checkpoints. Its metrics are those of its own batches.

    Parameters
    ----------
    device : str, optional
        Default: a GPU for each rank of a node, if PyTorch finds any.
    **options
        Of `DataParallel`, such as ``out``.
    """

    def __init__(self, device: str | None = None, **options: Any) -> None:
        with Session(options.get("comm")) as session:
            rank, size, n_local = session.rank, session.size, session.ranks_on_node
        if device is None:
            device = f"cuda:{rank % min(n_local, torch.cuda.device_count())}" if torch.cuda.is_available() else "cpu"
        super().__init__(device)
        self.global_rank, self.world_size = rank, size
        rank_zero_only.rank = rank  # of all that Lightning prints
        self._options = options
        self._parallel: DataParallel | None = None

    @property
    def is_global_zero(self) -> bool:
        """Whether this rank writes logs and checkpoints."""
        return bool(self.global_rank == 0)

    def on_train_start(self) -> None:
        """Give all ranks the parameters of rank 0, and average gradients from now on."""
        sampler = getattr(self.lightning_module.trainer.train_dataloader, "sampler", None)
        schedules = [config.scheduler for config in self.lr_scheduler_configs]
        scaler = getattr(self.precision_plugin, "scaler", None)
        followers = [*schedules, *([scaler] if scaler else [])]
        if isinstance(sampler, Sampler):
            sampler.ends_epochs = False  # Lightning does not validate after an epoch that ends early
            followers.append(sampler)
        if len(self.optimizers) != 1:
            raise InputError(f"LightningStrategy needs a module with one optimizer. Got {len(self.optimizers)}.")
        self._parallel = DataParallel(self.lightning_module, self.optimizers[0], *followers, **self._options)

    def optimizer_step(self, optimizer: Any, closure: Callable[[], Any], model: Any = None, **options: Any) -> Any:
        """Compute and average the gradients, and then make the step, for which all ranks use the same settings."""
        result = closure()
        assert self._parallel is not None
        if self._parallel.finished:
            self.lightning_module.trainer.should_stop = True
            return result  # momentum would change the final parameters before Lightning saves them
        return super().optimizer_step(optimizer, lambda: result, model, **options)

    def on_train_end(self) -> None:
        """Wait for all ranks, which then have the same parameters."""
        assert self._parallel is not None
        self._parallel.finish()
