"""The methods and learning rates that go with the mixing weights of ``topology.matrix``, or of a schedule."""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import MethodOptions, RunConfig
from goco_mpi.core.schedule import Schedule
from goco_mpi.errors import InputError

MAX_CHECKED_RANKS = 256
"""With more ranks, the eigenvalues that show whether ``push_pull`` diverges would take too long."""


def with_rate_of_schedule(config: RunConfig) -> RunConfig:
    """Halve the automatic learning rate with a preconditioner if the weights change from round to round.

    That rate is near the limit of stability, and relies on an average with several neighbours after each step.
    """
    changes = config.topology.kind == "one_peer" or len(config.topology.schedule) > 1
    if changes and config.method.preconditioned and config.method.learning_rate is None:
        return config.with_decided({"method.learning_rate_scale": 0.5})
    return config


def check_method(config: RunConfig, schedule: Schedule) -> None:
    """Refuse the methods and options that would ignore the weights of a schedule, or diverge with them."""
    options, given = config.method, f"topology.kind = '{config.topology.kind}'"
    if options.kind == "push_sum":
        raise InputError(f"method.kind = 'push_sum' has its own weights. Got {given}. Use 'goco' or 'dgd'.")
    if options.mixing_matrix != "metropolis":
        raise InputError(f"method.mixing_matrix has no effect with {given}, which has the weights. Leave it out.")
    if schedule.is_fixed:
        _check_oscillation(options, schedule, given)
        return
    has = "one that is not symmetric" if len(schedule.rounds) == 1 else f"{len(schedule.rounds)} rounds"
    rule = f"needs one symmetric mixing matrix. Got {given} with {has}"
    if options.kind not in ("goco", "dgd"):
        raise InputError(f"method.kind = '{options.kind}' {rule}, on which it may diverge. Use 'goco' or 'dgd'.")
    if options.late_messages == "pairwise":
        raise InputError(f"method.late_messages = 'pairwise' {rule}. Use method.message_deadline_s = inf instead.")


def _check_oscillation(options: MethodOptions, schedule: Schedule, given: str) -> None:
    """Refuse a method whose memory makes the ranks oscillate against each other. ``goco`` scales its weights."""
    rule, remedy = f"method.kind = '{options.kind}' diverges with {given}", "or give the ranks more of their own weight"
    if options.kind == "qg_momentum":
        beta, smallest = getattr(options, "momentum", 0.0), np.linalg.eigvalsh(schedule.product().toarray())[0]
        if -smallest * (1.0 + 2.0 * beta * (1.0 - beta) / (1.0 + beta)) > 1.0:
            raise InputError(f"{rule}, which has the eigenvalue {smallest:.3g}. Set method.kind = 'goco', {remedy}.")
    if options.kind == "push_pull" and options.learning_rate is None and schedule.n_workers <= MAX_CHECKED_RANKS:
        step = options.learning_rate_scale / (2.0 if options.preconditioned else 1.0)
        if _push_pull_grows(schedule.product().toarray(), step):
            raise InputError(f"{rule} at this learning rate. Halve method.learning_rate_scale, {remedy}.")


def _push_pull_grows(matrix: Array, step: float) -> bool:
    """Return whether ``push_pull`` diverges on a quadratic. ``step`` is the learning rate times its curvature."""
    x, x_before, tracker, u_before = np.split(np.eye(4 * len(matrix)), 4)  # as linear maps of the state
    is_neighbor = (matrix != 0.0) & ~np.eye(len(matrix), dtype=bool)
    share = 1.0 / (1.0 + is_neighbor.sum(axis=1, keepdims=True))
    u = tracker + step * (x - x_before)
    tracker = share * u + is_neighbor @ (share * u_before)
    one_round = np.vstack([matrix @ (x - tracker), x, tracker, u])
    return bool(np.abs(np.linalg.eigvals(one_round)).max() > 1.0 + 1e-6)  # it keeps one sum, with the eigenvalue 1
