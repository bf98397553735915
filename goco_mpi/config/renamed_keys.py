"""The old names of keys and values, which are answered with the new ones."""

from __future__ import annotations

from typing import Any

from goco_mpi.errors import InputError

RENAMED = {
    "data.targets": "data.target",
    "data.target_column": "data.target",
    "data.features": 'data.source = "FILE:NAME"',
    "data.alpha": 'data.partition = "dirichlet:NUMBER"',
    "data.partition_column": 'data.partition = "column:NAME"',
    "data.batch_size": "method.batch_size",
    "data.n_samples": "data.synthetic.n_samples",
    "data.n_features": "data.synthetic.n_features",
    "data.n_classes": "data.synthetic.n_classes",
    "data.density": "data.synthetic.density",
    "data.condition_number": "data.synthetic.condition_number",
    "data.noise": "data.synthetic.noise",
    "data.heterogeneity": "data.synthetic.heterogeneity",
    "objective.kind": "model.kind",
    "objective.l2": "model.l2",
    "topology.p": "topology.edge_probability",
    "topology.mixing_matrix": "method.mixing_matrix",
    "method.late": "method.late_gradients",
    "method.mixing": "method.late_messages",
    "step.size": "method.learning_rate",
    "step.scale": "method.learning_rate_scale",
    "step.tau": "method.decay_rounds",
    "deadline.compute_s": "method.gradient_deadline_s",
    "deadline.gossip_s": "method.message_deadline_s",
    "deadline.progress_thread": "method.progress_thread",
    "deadline.shutdown_s": "stop.shutdown_s",
    "stragglers.kind": "inject.kind",
    "stragglers.ranks": "inject.ranks",
    "stragglers.factor": "inject.factor",
    "stragglers.work_s": "inject.work_s",
    "stragglers.p": "inject.probability",
    "stragglers.delay_p": "inject.probability",
    "stragglers.delay_s": "inject.delay_s",
    "stragglers.distribution": "inject.distribution",
    "stragglers.link_p": "inject.message_loss",
    "cost.compute_s": "simulate.gradient_s",
    "cost.trace": "simulate.trace",
    "cost.overhead_s": "simulate.overhead_s",
    "cost.latency_s": "simulate.latency_s",
    "cost.bytes_per_s": "simulate.bytes_per_s",
}
"""Old key, and what to write instead."""

REMOVED = {
    "data.format": "The format is recognised by the suffix of the file, or by its content.",
    "topology.rows": "A grid or torus is as square as possible.",
    "step.kind": "Without method.learning_rate it is automatic. With method.decay_rounds it decreases.",
    "deadline.compute_factor": "A learned deadline for gradients is twice a rank's usual time.",
    "deadline.gossip_factor": "Set method.message_deadline_s, or leave it out to have it learned.",
    "deadline.poll_s": "Ranks sleep between two looks at the messages only if they share cores.",
    "stop.every": "The loss and the gradient are checked every 10 rounds.",
    "cost.compute": 'Use simulate.trace, or inject.kind = "delays" for random delays.',
    "cost.rows": "simulate.gradient_s is the time of a gradient over an equal part of the samples.",
    "cost.spread": 'Use inject.kind = "delays" for random delays.',
    "cost.slow_p": 'Use inject.kind = "delays" with inject.probability.',
    "cost.slow_factor": 'Use inject.kind = "delays" with inject.delay_s.',
    "record.events": "Events are always recorded.",
    "record.status": "The status for goco watch is always written.",
    "checkpoint.keep": "The newest two checkpoints are kept.",
}
"""Old key without a new one, and what holds now."""

VALUES = {
    ("data.partition", "by_column"): '"column:NAME"',
    ("topology.kind", "rook"): '"exponential", as there are no rook graphs any more',
    ("method.late_gradients", "discard"): '"drop"',
    ("method.late_gradients", "memory"): '"reuse"',
    ("method.late_messages", "stale"): '"use_older"',
    ("method.late_messages", "fold"): '"skip"',
    ("method.late_messages", "symmetric"): '"pairwise"',
    ("method.late_messages", "running"): 'method.kind = "push_sum"',
    ("method.weights", "paper"): '"mean_rate"',
    ("method.weights", "own"): '"own_rate"',
    ("method.weights", "plain"): '"equal"',
    ("method.rates", "ema"): '"recent"',
    ("method.compression", "none"): 'method.kind = "goco"',
}
"""Key and old value, and what to write instead."""


def refuse_old_names(settings: dict[str, Any]) -> None:
    """Refuse old keys and values, and name the new ones.

    Parameters
    ----------
    settings : dict
        Keys with dots, and their values.

    Raises
    ------
    InputError
        If one of them is old.

    Examples
    --------
    >>> refuse_old_names({"stragglers.kind": "slow"})
    Traceback (most recent call last):
    goco_mpi.errors.InputError: stragglers.kind is now inject.kind.
    """
    for old, value in settings.items():
        if old in REMOVED:
            raise InputError(f"{old} no longer exists. {REMOVED[old]} Leave it out.")
        key = RENAMED.get(old, old)
        new = VALUES.get((key, value)) if isinstance(value, str) else None
        if new is not None:
            raise InputError(f"{old} = {value!r} is now {new if key == old or ' = ' in new else f'{key} = {new}'}.")
        if key != old:
            raise InputError(f"{old} is now {key}.")
