"""Bring the targets of a batch into the shape that the outputs of a module need, or say why they do not fit."""

from typing import Any

import torch

from goco_mpi.errors import InputError

PADDING = -100
"""The target of a position that does not count, as in `torch.nn.CrossEntropyLoss`."""


def has_one_logit(outputs: Any) -> bool:
    """Return whether a module has one output per row, which is for two classes."""
    if not isinstance(outputs, torch.Tensor):
        raise InputError(
            f"The module must return a tensor, or needs own losses and scores. Got a {type(outputs).__name__}."
        )
    return bool(outputs.ndim == 1 or outputs.shape[1] == 1)


def like(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return the targets in the shape of the outputs. Broadcasting would compare each row with all others."""
    if outputs.squeeze().shape != targets.squeeze().shape:
        raise _shape_error(outputs, targets)
    return targets.reshape(outputs.shape).to(outputs.dtype)


def chances(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return targets that have the probability of each class."""
    if ((targets.float().sum(dim=1) - 1.0).abs() > 0.01).any():
        raise InputError(
            "Targets with a number for each class must add up to 1. For several labels per row, give own losses and "
            "scores, such as losses=torch.nn.BCEWithLogitsLoss(reduction='none')."
        )
    return targets.to(outputs.dtype)


def class_numbers(outputs: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return the targets as class numbers, for outputs that have the classes on their second axis."""
    if targets.ndim == outputs.ndim:
        targets = targets.squeeze(1)
    if targets.shape != outputs.shape[:1] + outputs.shape[2:]:
        raise _shape_error(outputs, targets)
    labels = targets.long()
    is_padding = (labels == PADDING) & (labels.ndim > 1)
    if (is_wrong := (labels != targets) | ((labels < 0) & ~is_padding) | (labels >= outputs.shape[1])).any():
        raise InputError(
            f"The targets of a Classifier with {outputs.shape[1]} outputs must be whole numbers from 0 to "
            f"{outputs.shape[1] - 1}. Got {targets[is_wrong][0].item():g}. For numbers, use Regressor. For other "
            "labels, give own losses and scores."
        )
    return labels


def _shape_error(outputs: torch.Tensor, targets: torch.Tensor) -> InputError:
    return InputError(
        f"The outputs of the module must fit the targets. Got the shapes {tuple(outputs.shape)} and "
        f"{tuple(targets.shape)}."
    )


def axis_of_classes(outputs: torch.Tensor, targets: torch.Tensor) -> int:
    """Return 1 if outputs for several positions per row have the classes on their second axis, or -1 for the last."""
    if outputs.ndim <= 2 or targets.shape != outputs.shape[:-1]:
        return 1
    if targets.shape[1:] == outputs.shape[2:]:
        raise InputError(
            f"Outputs of the shape {tuple(outputs.shape)} may have the classes on their second or on their last axis. "
            "Give the Classifier class_axis=1 or class_axis=-1."
        )
    return -1


def mean_of_positions(values: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Return the mean of each row over its positions that are no padding. One shape may have further last axes."""
    if values.ndim == 1:
        return values
    if (counts := targets != PADDING).all():
        return values.flatten(1).mean(dim=1)
    if values.shape[: targets.ndim] != targets.shape[: values.ndim]:
        raise InputError(
            f"losses and scores of padded targets need a number for each row or position. Got the shape "
            f"{tuple(values.shape)} for targets of the shape {tuple(targets.shape)}."
        )
    shared = targets.shape[: values.ndim]
    values, counts = values.reshape(*shared, -1).mean(dim=-1), counts.reshape(*shared, -1).any(dim=-1)
    values, counts = values.reshape(len(values), -1), counts.reshape(len(counts), -1)
    return torch.where(counts, values, 0.0).sum(dim=1) / counts.sum(dim=1).clamp(min=1)


def without_padding(blocks: list[torch.Tensor]) -> torch.Tensor:
    """Return blocks of targets as one tensor. Of padded sequences, it has the positions that count as its rows."""
    if blocks[0].ndim == 1 or not (len({one.shape[1:] for one in blocks}) > 1 or any(PADDING in one for one in blocks)):
        return torch.cat(blocks)
    positions = torch.cat([one.flatten(0, 1) for one in blocks])
    return positions[(positions != PADDING).reshape(len(positions), -1).any(dim=1)]
