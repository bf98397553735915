"""Train a LightningModule on all ranks of an MPI job, without waiting for slow ones within an epoch."""

import contextlib
import os
from collections.abc import Iterator
from typing import Any

import torch

from goco_mpi.errors import InputError, RunError, check_one_of
from goco_mpi.partial_means.rank_values import rank_values
from goco_mpi.torch import divided_loader, lightning_versions
from goco_mpi.torch.data_parallel import GOSSIP, DataParallel
from goco_mpi.torch.equal_state import say, values_for
from goco_mpi.torch.lightning_clocks import LightningClocks
from goco_mpi.torch.lightning_progress import LightningProgress, finished_epochs
from goco_mpi.torch.parallel_steps import ParallelSteps
from goco_mpi.torch.sampler import Sampler

try:
    import lightning
    from lightning.fabric.utilities.rank_zero import rank_zero_only
    from lightning.pytorch.callbacks import BaseFinetuning, Timer
    from lightning.pytorch.strategies import ParallelStrategy
except ImportError as error:
    raise InputError(
        f"LightningStrategy needs Lightning {lightning_versions.SUPPORTED}: {error}. {lightning_versions.ADVICE}"
    ) from None

from goco_mpi.torch.lightning_meetings import GossipMeetings, MeanMeetings

SAMPLERS_KEY = "goco_mpi_samplers"
"""Key of the samplers' states in a checkpoint."""
BATCHES_KEY = "goco_mpi_batches"
"""Key of the number of batches of an epoch."""
RESIZED_KEY = "goco_mpi_resized"
"""Key of whether that number has changed since the start of the training."""
TASKS_PER_NODE = "SLURM_NTASKS_PER_NODE"
"""Lightning refuses a Slurm job without this variable. Its value is not used, as the ranks come from MPI."""
REDUCTIONS = {"sum": torch.sum, "mean": torch.sum, "avg": torch.sum, "max": torch.amax, "min": torch.amin}


class LightningStrategy(ParallelStrategy):  # type: ignore[misc]  # lightning may not be installed here
    """Takes the place of Lightning's "ddp": ``Trainer(strategy=LightningStrategy())``.

    All ranks meet before a validation, a checkpoint and the end of an epoch. The other steps do not wait for slow
    ranks. Rank 0 writes logs and checkpoints.

    Parameters
    ----------
    device : str, optional
        Default: a GPU for each rank of a node, if PyTorch finds any.
    **options
        Of `DataParallel`, such as ``method`` and ``out``.
    """

    is_distributed = True
    # Plain attributes in the place of the base class's properties, which ask Lightning's view of the cluster.
    global_rank = local_rank = node_rank = 0
    world_size = 1

    def __init__(self, device: str | None = None, **options: Any) -> None:
        self._ranks = ranks = rank_values(options.get("comm"))
        if ranks.rank == 0 and (notice := lightning_versions.version_notice(lightning.__version__)):
            say(notice)
        if device is None:
            device = f"cuda:{ranks.local_rank % torch.cuda.device_count()}" if torch.cuda.is_available() else "cpu"
        super().__init__(parallel_devices=[torch.device(device)])
        self.global_rank, self.world_size = ranks.rank, ranks.size
        self.local_rank, self.node_rank = ranks.local_rank, ranks.node_rank
        rank_zero_only.rank = ranks.rank  # of all that Lightning prints
        self._options = options
        self._parallel: DataParallel | None = None
        self._samplers: list[Sampler] = []
        self._saved_samplers: list[dict[str, Any]] = []
        self._saved_batches: float | None = None
        self._saved_epochs: int | None = None
        self._is_resized = False
        self._draws_of_ranks: list[Any] = []
        self._divides_data: bool | None = None
        self._divided_stages: set[str] = set()
        # A cluster_environment of our own would conflict with one among the plugins of the program.
        self._sets_tasks = "SLURM_NTASKS" in os.environ and TASKS_PER_NODE not in os.environ
        if self._sets_tasks:
            os.environ[TASKS_PER_NODE] = "1"

    def set_world_ranks(self) -> None:
        """Restore the environment, which srun reads too. The trainer calls this when it has examined the cluster."""
        if self._sets_tasks:
            os.environ.pop(TASKS_PER_NODE, None)

    @property
    def root_device(self) -> torch.device:
        """The device of this rank."""
        return self.parallel_devices[0]

    @property
    def distributed_sampler_kwargs(self) -> dict[str, int]:
        """The arguments of a ``DistributedSampler``."""
        return {"num_replicas": self.world_size, "rank": self.global_rank}

    @property
    def is_global_zero(self) -> bool:
        """Whether this rank writes the checkpoints: rank 0, unless the job has excluded it."""
        return self._ranks.is_first

    @property
    def _trainer(self) -> Any:
        return self.lightning_module.trainer

    def model_to_device(self) -> None:
        """Move the module to the device of this rank."""
        self.model.to(self.root_device)

    # --- data and checkpoints ---

    def setup(self, trainer: Any) -> None:
        """Keep Lightning from wrapping samplers: `process_dataloader` divides the data."""
        if self._layer_sync is not None and self.world_size > 1 and trainer.state.fn == "fit":
            raise InputError(
                "LightningStrategy needs sync_batchnorm=False, as SyncBatchNorm would only see the batch of its own "
                "rank. Leave the option out, or use GroupNorm or LayerNorm."
            )
        if self._divides_data is None:
            connector = trainer._accelerator_connector
            self._divides_data, connector.use_distributed_sampler = connector.use_distributed_sampler, False
        super().setup(trainer)

    def process_dataloader(self, dataloader: Any) -> Any:
        """Prepare a `Sampler`, or divide the draws of training data as "ddp" does. Other data stay whole."""
        sampler, trainer = divided_loader.sampler_of(dataloader), self._trainer
        if not trainer.training:
            if sampler is not None:
                self._divided_stages.add(self._stage)
        elif isinstance(sampler, Sampler) and self._parallel is None:  # before workers draw from it
            sampler.ends_epochs = False  # Lightning does not validate after an epoch that ends early
            if self._saved_samplers:
                sampler.load_state_dict(sampler.for_own_data(self._saved_samplers.pop(0), self._saved_epochs))
            sampler.attach(self.global_rank, self.world_size, self._gather("the hosts", self.node_rank) or ())
        elif self._divides_data and self.world_size > 1 and divided_loader.can_divide(dataloader):
            if not divided_loader.has_default_sampler(dataloader):
                seed = int(os.environ.get("PL_GLOBAL_SEED", 0))  # of seed_everything
                return divided_loader.divided(
                    dataloader, self.global_rank, self.world_size, seed, trainer.current_epoch, self._gather_draws
                )
            trainer._accelerator_connector.use_distributed_sampler = True
            dataloader = trainer._data_connector._prepare_dataloader(dataloader, shuffle=True, mode=trainer.state.stage)
            trainer._accelerator_connector.use_distributed_sampler = False
        return dataloader

    def _gather_draws(self, own: Any) -> list[Any]:
        """Return the first draws of all ranks; those of the last loader if the ranks are at different batches."""
        self._draws_of_ranks = self._gather("a sampler", own, is_needed=False) or self._draws_of_ranks
        return self._draws_of_ranks

    @property
    def _stage(self) -> str:
        return "test" if self._trainer.testing else "validation"

    def save_checkpoint(self, checkpoint: dict[str, Any], *arguments: Any, **options: Any) -> None:
        """Save a checkpoint with the states of the samplers."""
        states = [sampler.state_dict() for sampler in self._samplers]
        own = {SAMPLERS_KEY: states, BATCHES_KEY: self._trainer.num_training_batches, RESIZED_KEY: self._is_resized}
        super().save_checkpoint({**checkpoint, **own}, *arguments, **options)

    def load_checkpoint(self, *arguments: Any, **options: Any) -> Any:
        """Load a checkpoint, and keep the states of the samplers until the loaders exist."""
        checkpoint = super().load_checkpoint(*arguments, **options)
        self._saved_samplers, self._saved_batches = list(checkpoint.get(SAMPLERS_KEY, [])), checkpoint.get(BATCHES_KEY)
        self._saved_epochs = finished_epochs(checkpoint, self._saved_batches)
        self._is_resized = checkpoint.get(RESIZED_KEY, False)
        return checkpoint

    # --- training ---

    def on_train_start(self) -> None:
        """Give all ranks the parameters of rank 0, and average gradients from now on."""
        if not self.optimizers:
            raise InputError("LightningStrategy needs a module with an optimizer. Got none from configure_optimizers.")
        trainer = self._trainer
        progress = self._progress = LightningProgress(trainer)
        clocks = LightningClocks(trainer, [callback for callback in trainer.callbacks if isinstance(callback, Timer)])
        self._samplers = [one for one in map(divided_loader.sampler_of, progress.loaders) if isinstance(one, Sampler)]
        if self._samplers and self._saved_batches is not None:
            progress.rescale(self._saved_batches)
        schedules = [config.scheduler for config in self.lr_scheduler_configs]
        averages = [getattr(callback, "_average_model", None) for callback in trainer.callbacks]
        followers = [*schedules, *averages, getattr(self.precision_plugin, "scaler", None), *self._samplers]
        with self._thawed():
            self._parallel = DataParallel(
                self.lightning_module, *self.optimizers, *followers, progress, clocks, **self._options
            )
        steps = self._parallel._steps
        self._is_resized |= self._saved_batches not in (None, trainer.num_training_batches)
        if self._is_resized:  # otherwise each epoch has the steps for which the schedules were planned
            steps.schedules.place = progress.loop_place
        self._meetings: MeanMeetings | GossipMeetings
        if isinstance(steps, ParallelSteps):
            self._meetings = MeanMeetings(trainer, steps, progress, clocks, self._samplers)
        else:
            self._meetings = GossipMeetings(trainer, steps, progress, clocks, self._samplers)

    @contextlib.contextmanager
    def _thawed(self) -> Iterator[None]:
        """Give the messages of GOCO room for the parameters that a callback for fine-tuning will thaw."""
        thaws = any(isinstance(callback, BaseFinetuning) for callback in self._trainer.callbacks)
        parameters = self.lightning_module.parameters() if thaws and self._options.get("method") == GOSSIP else ()
        frozen = [one.requires_grad_() for one in parameters if one.is_floating_point() and not one.requires_grad]
        try:
            yield
        finally:
            for parameter in frozen:
                parameter.requires_grad_(False)

    def on_train_batch_start(self, batch: Any, batch_idx: int) -> None:
        """Note a new batch."""
        self._progress.begin_batch()
        self._meetings.batch_begins()

    def block_backward_sync(self) -> contextlib.AbstractContextManager[None]:
        """Return the context of batches that only accumulate gradients."""
        return contextlib.nullcontext() if self._parallel is None else self._parallel.no_sync()

    def pre_backward(self, closure_loss: torch.Tensor) -> None:
        """Note a backward pass."""
        if self._parallel is not None:
            self._meetings.backward_begins()

    def post_backward(self, closure_loss: torch.Tensor) -> None:
        """Note the end of a backward pass."""
        if self._parallel is not None:
            self._meetings.backward_ended()

    def on_train_end(self) -> None:
        """Wait for all ranks, which then have the same parameters."""
        assert self._parallel is not None
        self._parallel.finish()
        self._meetings.release()
        self._parallel = None

    def teardown(self) -> None:
        """Leave a training, which an exception may have ended."""
        if self._parallel is not None:
            self._meetings.steps.abandon()
            self._meetings.release()
        self._parallel, self._saved_samplers, self._divided_stages = None, [], set()
        self._saved_batches, self._is_resized = None, False
        super().teardown()

    # --- collectives ---

    def _gather(self, purpose: str, value: Any, is_needed: bool = True) -> list[Any] | None:
        """Return the values of all ranks; None if they are at different batches."""
        if self._parallel is None:
            return values_for(purpose, self._ranks.gather((purpose, value)))
        return self._meetings.gather(purpose, value, is_needed)

    def barrier(self, name: str | None = None) -> None:
        """Wait for all ranks."""
        if self._parallel is None or name != "Trainer.save_checkpoint":  # during a training rank 0 may save alone
            self._gather(f"barrier({name or ''})", None, is_needed=False)

    def broadcast(self, obj: Any, src: int = 0) -> Any:
        """Return the object of one rank. Between meetings each rank keeps its own object."""
        sent = self._gather("broadcast", [obj] if self.global_rank == src else [], is_needed=not isinstance(obj, bool))
        return next((one[0] for one in sent or [] if one), obj)

    def reduce_boolean_decision(self, decision: bool, all: bool = True) -> bool:
        """Return whether all ranks, or any of them, have decided for something."""
        decisions = self._gather("a decision", bool(decision), is_needed=False) or [decision]
        return bool(min(decisions) if all else max(decisions))

    def reduce(self, tensor: Any, group: Any = None, reduce_op: Any = "mean") -> Any:
        """Return the sum, mean, maximum or minimum over the ranks."""
        if not isinstance(tensor, torch.Tensor):
            return tensor
        name = str(getattr(reduce_op, "name", reduce_op or "sum")).lower()
        check_one_of("reduce_op", name, REDUCTIONS)
        own = tensor.detach().cpu()
        values = torch.stack(self._gather("reduce", own) or [own] * self.world_size)
        evaluates = self.lightning_module is not None and (self._trainer.evaluating or self._trainer.sanity_checking)
        if evaluates and self._stage not in self._divided_stages and (values == own).all():
            return tensor  # all ranks have evaluated the same samples, which count once in a sum
        result = REDUCTIONS[name](values, 0).to(tensor.device)
        return result / len(values) if name in ("mean", "avg") else result

    def all_gather(self, tensor: torch.Tensor, group: Any = None, sync_grads: bool = False) -> torch.Tensor:
        """Return the tensors of all ranks along a new first dimension.

        Raises
        ------
        InputError
            If ``sync_grads`` is set.
        RunError
            If the ranks are at different batches.
        """
        if sync_grads and self.world_size > 1:
            raise InputError("LightningStrategy passes no gradients through all_gather. Use sync_grads=False.")
        if self.world_size == 1:
            return tensor
        values = self._gather("all_gather", tensor.detach().cpu())
        if values is None and not (self._meetings.steps.is_stopped or self._trainer.should_stop):
            raise RunError("all_gather needs all ranks at the same batch. Use LightningStrategy(wait=True).")
        return torch.stack(values or [tensor.detach()]).to(tensor.device)
