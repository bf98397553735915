"""Make a module and its datasets the model of an experiment: see docs/own-model.md.

Ranks exchange only the trained parameters. BatchNorm gets its statistics from a fixed sample of the training rows
before each evaluation, so that they belong to the evaluated parameters, and are the same on all ranks.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from functools import cached_property
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray
from torch.nn import functional
from torch.nn.modules.batchnorm import _BatchNorm, _NormBase

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array
from goco_mpi.core.own_rows import Rows
from goco_mpi.data.own_model.global_seeds import seed_globals
from goco_mpi.errors import InputError
from goco_mpi.torch.labelled_rows import BLOCK, Batch, Collate, LabelledRows
from goco_mpi.torch.rank_threads import set_threads
from goco_mpi.torch.recipe import Recipe, parts_of
from goco_mpi.torch.target_shapes import (
    axis_of_classes,
    chances,
    class_numbers,
    has_one_logit,
    like,
    mean_of_positions,
    without_padding,
)

Measure = Callable[[Any, torch.Tensor], torch.Tensor]
"""(outputs, targets) -> one or more numbers for each row"""


class ModuleModel(ABC):
    """The base class of `Classifier` and `Regressor`, with the members of `goco_mpi.core.own_rows.OwnModel`."""

    score_name: str

    def __init__(
        self,
        module: torch.nn.Module,
        train: Any,
        test: Any = None,
        *,
        optimizer: Callable[..., torch.optim.Optimizer] | None = None,
        schedule: Callable[..., Any] | None = None,
        clip: float | None = None,
        plain: bool = False,
        losses: Measure | None = None,
        scores: Measure | None = None,
        targets: Any = None,
        columns: Mapping[str, Any] | None = None,
        collate: Collate | None = None,
        class_axis: int | None = None,
        weight_decay: float = 0.0,
        loss_rows: int | None = 4096,
    ) -> None:
        set_threads()
        self.module, self.loss_rows, self._weight_decay = module, loss_rows, weight_decay
        self.columns, self._class_axis, self._may_pad = columns, class_axis, collate is not None
        self._train = LabelledRows("train", train, collate)
        self._test = LabelledRows("test", () if test is None else test, collate)
        if not len(self._train):
            raise InputError("train must have rows. Got none.")
        self._losses, self._scores = losses or self._usual_losses, scores or self._usual_scores
        if scores is not None:
            self.score_name = "score"
        self.targets = self._one_target_per_row() if targets is None else np.asarray(targets)
        if len(self.targets) != len(self._train):
            raise InputError(f"targets must have an entry for each of {len(self._train)} rows. Got {len(targets)}.")
        if not isinstance(module, torch.nn.Module):
            raise InputError(f"module must be a torch.nn.Module. Got a {type(module).__name__}.")
        self._left_in_eval = _layers_left_in_eval(module)
        self._parameters = _trained_parameters(module, self._first_pass)
        self.x0 = np.concatenate([one.detach().reshape(-1).double().numpy() for one in self._parameters])
        self.goco_recipe = None if optimizer is None else Recipe(self._parameters, optimizer, schedule, clip, plain)
        if optimizer is None and (schedule is not None or clip is not None):
            raise InputError(
                "schedule and clip need an optimizer. Got none. Add one, such as optimizer=torch.optim.SGD."
            )
        self._set_training_mode()
        layers = list(module.modules())
        self._norms = [one for one in layers if isinstance(one, _NormBase) and one.training and one.track_running_stats]
        self.mixes_rows = any(
            isinstance(one, _BatchNorm) and (one.training or one.running_mean is None) for one in layers
        )
        self._other_buffers = [
            (f"{prefix}.{name}".lstrip("."), layer, name, buffer.clone())
            for prefix, layer in module.named_modules()
            for name, buffer in layer.named_buffers(recurse=False)
            if layer not in self._norms
        ]
        self._measured_at: Array | None = None

    @abstractmethod
    def _usual_losses(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        """Return the default of ``losses``."""

    @abstractmethod
    def _usual_scores(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        """Return the default of ``scores``."""

    @abstractmethod
    def _sort_keys(self, targets: torch.Tensor) -> torch.Tensor:
        """Return one number for each row of several targets, shape (n_rows, n_targets)."""

    def _one_target_per_row(self) -> NDArray[Any]:
        if (listed := self._train.listed_targets()) is not None:
            return listed
        tables = (block.detach().reshape(len(block), -1) for block in self._train.targets())
        keys = [(table[:, 0] if table.shape[1] == 1 else self._sort_keys(table)).double() for table in tables]
        return np.asarray(torch.cat(keys).numpy())

    @property
    def compared_arrays(self) -> list[NDArray[Any]]:
        """The arrays that must be the same on all ranks: the datasets, and the parameters that are not trained."""
        frozen = [one.detach().float().numpy() for one in self.module.parameters() if not one.requires_grad]
        return [*self._train.arrays(), *self._test.arrays(), *frozen]

    # --- the passes ---

    def _parts(self, vector: Array) -> Iterator[tuple[torch.Tensor, torch.Tensor]]:
        """Return each parameter with its part of a vector."""
        return zip(self._parameters, parts_of(vector, self._parameters), strict=True)

    def _take(self, x: Array) -> None:
        self._measured_at = None
        for parameter, part in self._parts(x):
            parameter.detach().copy_(part)

    def _outputs(self, inputs: list[Any]) -> Any:
        """Return the outputs of the module. Numbers from numpy often have another precision than its parameters."""
        dtype = next(self.module.parameters()).dtype
        return self.module(*(one.to(dtype) if _is_float(one) else one for one in inputs))

    def _set_training_mode(self) -> None:
        self.module.train()
        for layer in self._left_in_eval:
            layer.eval()

    def _first_pass(self) -> None:
        self.module.eval()
        with torch.no_grad():
            self._outputs(self._train.batch(np.arange(min(2, len(self._train))))[0])

    def _of_rows(self, batch: Batch, *measures: Measure) -> list[torch.Tensor]:
        """Return the mean of each measure in each row."""
        inputs, targets = batch
        outputs = self._outputs(inputs)
        return [self._row_means(measure(outputs, targets), targets) for measure in measures]

    def _row_means(self, found: Any, targets: torch.Tensor) -> torch.Tensor:
        if not isinstance(found, torch.Tensor) or found.shape[:1] != targets.shape[:1]:
            got = f"the shape {tuple(found.shape)}" if isinstance(found, torch.Tensor) else f"a {type(found).__name__}"
            raise InputError(
                f"losses and scores must return a tensor with an entry for each of {len(targets)} rows. Got {got}. "
                "Give PyTorch's loss reduction='none'."
            )
        found = found if found.is_floating_point() else found.float()
        if self._may_pad:
            return mean_of_positions(found, targets)
        return found if found.ndim == 1 else found.flatten(1).mean(dim=1)

    def gradient(self, x: Array, rows: Rows, weights: Array, out: Array, seed: int) -> None:
        """See `OwnModel`."""
        seed_globals(seed)
        self._take(x)
        if not self.module.training:
            self._set_training_mode()
        with torch.enable_grad():
            (losses,) = self._of_rows(self._train.batch(rows), self._losses)
            total = (losses * torch.from_numpy(weights).to(losses)).sum()  # grad_outputs would import SymPy
        found = torch.autograd.grad(total, self._parameters, allow_unused=True)
        decay = self._weight_decay * float(weights.sum())
        for (parameter, part), gradient in zip(self._parts(out), found, strict=True):
            gradient = torch.zeros_like(parameter) if gradient is None else gradient.to_dense()
            part.copy_(gradient.add(parameter.detach(), alpha=decay) if decay else gradient)
        self._check_buffers()

    def _check_buffers(self) -> None:
        for full_name, layer, name, first in self._other_buffers:
            if not torch.equal(getattr(layer, name), first):
                raise InputError(
                    f"Training must change no buffers but those of BatchNorm, as ranks do not exchange them. Got a "
                    f"change of {full_name!r}. Train this module with goco_mpi.torch.DataParallel."
                )

    def at(self, x: Array) -> torch.nn.Module:
        """Return the module in evaluation mode, with these parameters and their statistics of BatchNorm."""
        if self._measured_at is None or not np.array_equal(x, self._measured_at):
            self._take(x)
            if self._norms:
                self._measure_statistics()
                self._measured_at = x.copy()
        seed_globals(0)  # of any augmentation
        return self.module.eval()

    def _measure_statistics(self) -> None:
        seed_globals(0)
        self.module.eval()
        momenta = [layer.momentum for layer in self._norms]
        for layer in self._norms:
            layer.reset_running_stats()
            layer.train().momentum = 1.0
        rows = stream(0, Purpose.SAMPLE).choice(len(self._train), min(BLOCK, len(self._train)), replace=False)
        with torch.no_grad():
            self._outputs(self._train.batch(rows)[0])
        for layer, momentum in zip(self._norms, momenta, strict=True):
            layer.momentum = momentum

    def _evaluated(self, x: Array, dataset: LabelledRows, rows: Rows, *measures: Measure) -> Array:
        """Return each measure of each row, shape (n_measures, n_rows)."""
        self.at(x)
        with torch.no_grad():
            blocks = [self._of_rows(batch, *measures) for batch in dataset.blocks(rows)]
        return np.hstack([[one.double().numpy() for one in block] for block in blocks])

    def loss(self, x: Array, rows: Rows, weights: Array) -> float:
        """See `OwnModel`."""
        total = float(weights @ self._evaluated(x, self._train, rows, self._losses)[0])
        return total + 0.5 * self._weight_decay * float(weights.sum() * (x @ x)) if self._weight_decay else total

    def score(self, x: Array, part: slice) -> tuple[float, float, float]:
        """See `OwnModel`. The test loss has no weight decay."""
        if not (rows := np.arange(len(self._test))[part]).size:
            return 0.0, 0, 0.0
        scores, losses = self._evaluated(x, self._test, rows, self._scores, self._losses).sum(axis=1).tolist()
        return scores, len(rows), losses

    def state(self, x: Array) -> dict[str, NDArray[Any]]:
        """Return the ``state_dict`` for these parameters as arrays. numpy has no bfloat16."""
        tensors = {name: one for name, one in self.at(x).state_dict().items() if isinstance(one, torch.Tensor)}
        return {name: (one.float() if one.dtype == torch.bfloat16 else one).numpy() for name, one in tensors.items()}


class Classifier(ModuleModel):
    """A module that predicts classes, as the result of the function in ``model.kind = "FILE.py:FUNCTION"``.

    The loss is the cross-entropy, and the score is the accuracy. The module returns one logit for each class, or a
    single one for the targets 0 and 1.

    Parameters
    ----------
    module : torch.nn.Module
        On the CPU, with its first parameters. Those without ``requires_grad`` are not trained. A frozen part in
        evaluation mode stays in it, and so does BatchNorm if only a part of the module has that mode.
    train, test : torch.utils.data.Dataset
        Each item is one or more inputs, and then the target. Without ``test`` there is no score.
    optimizer : callable (parameters) -> torch.optim.Optimizer, optional
        It takes the steps of ``goco``, ``dgd`` and ``allreduce``, in the precision of the module. A
        ``method.learning_rate`` replaces its largest rate. Default: the steps of the method, in float64.
    schedule : callable (optimizer) or (optimizer, rounds) -> LRScheduler, optional
        It advances with each round.
    clip : float, optional
        The largest norm of the gradient in a step.
    plain : bool
        By default, gossip lengthens Adam's steps by a measured gain, and averages its second moment unless the shards
        are ``iid``. True leaves out both.
    losses, scores : callable (outputs, targets) -> tensor, optional
        They replace the default ones. The first axis of the result has the rows, and further axes are averaged.
    targets : array of shape (n_rows,), optional
        The labels for ``data.partition``. Default: ``train.targets``, or else those of all its items.
    columns : mapping of str to array of shape (n_rows,), optional
        Values of the training rows for ``data.partition = "column:NAME"``, such as their speakers.
    collate : callable (list of items) -> (inputs..., targets), optional
        It makes a batch, such as one of padded sequences. A target of -100 marks padding, which does not count.
    class_axis : int, optional
        The axis of the classes in outputs for several positions per row. Default: the one that the targets lack.
    weight_decay : float
        Half of it times the sum of the squared parameters is added to the loss, as in `torch.optim.SGD`.
    loss_rows : int or None
        The recorded loss is that of so many random training rows. None: all rows.

    Attributes
    ----------
    module : torch.nn.Module
    x0 : ndarray of shape (n_params,)
    """

    score_name = "accuracy"

    def _aligned(self, outputs: Any, targets: torch.Tensor) -> tuple[Any, torch.Tensor]:
        """Return both with the classes on their second axis. The first batch decides where these are."""
        if not isinstance(outputs, torch.Tensor) or outputs.ndim <= 2:
            return outputs, targets
        axis = self._class_axis = self._class_axis or axis_of_classes(outputs, targets)
        return outputs.movedim(axis, 1), targets.movedim(axis, 1) if targets.shape == outputs.shape else targets

    def _usual_losses(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        outputs, targets = self._aligned(outputs, targets)
        if has_one_logit(outputs):
            if ((targets < 0) | (targets > 1)).any():
                raise InputError("A module with one output needs targets from 0 to 1. Give it one for each class.")
            return functional.binary_cross_entropy_with_logits(outputs, like(outputs, targets), reduction="none")
        if targets.shape == outputs.shape:
            return functional.cross_entropy(outputs, chances(outputs, targets), reduction="none")
        labels = class_numbers(outputs, targets)
        return mean_of_positions(functional.cross_entropy(outputs, labels, reduction="none"), labels)

    def _usual_scores(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        outputs, targets = self._aligned(outputs, targets)
        if has_one_logit(outputs):
            is_right = (outputs > 0.0) == (like(outputs, targets) > 0.5)
            return torch.where(outputs.isnan(), torch.nan, is_right.float())
        labels = targets.argmax(dim=1) if targets.shape == outputs.shape else class_numbers(outputs, targets)
        scores = torch.where(outputs.amax(dim=1).isnan(), torch.nan, (outputs.argmax(dim=1) == labels).float())
        return mean_of_positions(scores, labels)

    def _sort_keys(self, targets: torch.Tensor) -> torch.Tensor:
        return targets.argmax(dim=1) if targets.is_floating_point() else targets[:, 0]


class Regressor(ModuleModel):
    """A module that predicts numbers. The loss is the mean squared error, and the score is R2.

    With several targets per row, R2 weighs them by their variance. Parameters and attributes are those of `Classifier`.
    """

    score_name = "R2"

    def _usual_losses(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        return (outputs - like(outputs, targets)) ** 2

    def _usual_scores(self, outputs: Any, targets: torch.Tensor) -> torch.Tensor:
        return 1.0 - self._usual_losses(outputs, targets).double() / self._test_variance

    @cached_property
    def _test_variance(self) -> float:
        blocks = list(self._test.targets())
        targets = without_padding(blocks) if self._may_pad else torch.cat(blocks)
        variance = float(targets.double().var(dim=0, correction=0).mean())
        if not variance > 0.0:
            raise InputError("R2 needs finite test targets that are not all equal. Give other rows, or own scores.")
        return variance

    def _sort_keys(self, targets: torch.Tensor) -> torch.Tensor:
        return self._row_means(targets.double(), targets)


def _trained_parameters(module: torch.nn.Module, first_pass: Callable[[], None]) -> list[torch.Tensor]:
    """Return the parameters that need gradients. Lazy layers get their shapes in a first pass."""
    if any(map(torch.nn.parameter.is_lazy, module.parameters())):
        first_pass()
    found = [one for one in module.parameters() if one.requires_grad]
    if not found:
        raise InputError("module must have parameters with requires_grad. Got none.")
    for one in found:
        if one.device.type != "cpu" or not one.is_floating_point():
            raise InputError(
                f"The parameters of module must be real numbers on the CPU. Got {one.dtype} on {one.device}. Train "
                "this module with goco_mpi.torch.DataParallel."
            )
    return found


def _layers_left_in_eval(module: torch.nn.Module) -> list[torch.nn.Module]:
    """Return the parts in evaluation mode that stay in it: frozen ones, and BatchNorm in a module that trains."""

    def is_frozen(layer: torch.nn.Module) -> bool:
        needs_gradients = [one.requires_grad for one in layer.parameters()]
        return bool(needs_gradients) and not any(needs_gradients)

    in_eval = [layer for layer in module.modules() if not layer.training]
    return [layer for layer in in_eval if is_frozen(layer) or (module.training and isinstance(layer, _NormBase))]


def _is_float(value: object) -> bool:
    return isinstance(value, torch.Tensor) and value.is_floating_point()
