"""The learning rates of an experiment: the given or automatic one, its stages, and how far weights may enlarge it."""

import math
from collections.abc import Callable

from goco_mpi.compute.vectors import Array
from goco_mpi.config.compatibility import has_own_steps
from goco_mpi.config.families import family_of
from goco_mpi.config.schema import RunConfig
from goco_mpi.core import step_size
from goco_mpi.core.methods.options import ScheduleOptions, schedule_keys
from goco_mpi.core.step_size import StagedSchedule, StepSchedule
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives


def synchronous_curvature(
    config: RunConfig,
    hessian_product: Callable[[Array], Array],
    n_params: int,
    quadratic: bool,
    agreed: Callable[[bool], bool] = bool,
) -> float:
    """Return the curvature whose inverse is the automatic learning rate of an allreduce or a master.

    It is the largest curvature L at the start. Gradient descent with exact gradients on a quadratic loss takes longer
    steps: 2 / (L + mu), where mu is the smallest curvature, but at least L / 10. With a smaller mu the steepest
    component would converge too slowly.

    Parameters
    ----------
    config : RunConfig
    hessian_product : callable (ndarray of shape (n_params,)) -> ndarray of shape (n_params,)
        The Hessian of F at the start.
    n_params : int
    quadratic : bool
        Whether the Hessian is the same everywhere.
    agreed : callable (bool) -> bool
        See `goco_mpi.linear.objectives.extreme_curvatures`.

    References
    ----------
    Nesterov, "Lectures on convex optimization", 2018, theorem 2.1.15.
    """
    if not quadratic or config.method.solver != "descent":
        return objectives.curvature(hessian_product, n_params)
    smallest, largest = objectives.extreme_curvatures(hessian_product, n_params, agreed)
    return (largest + max(smallest, 0.1 * largest)) / 2.0


def needs_curvature(config: RunConfig) -> bool:
    """Return whether the learning rate follows from the curvature of the loss at the start."""
    return family_of(config.method.kind).needs_curvature(config)


def staged(config: RunConfig, base: Callable[[int], float]) -> Callable[[int], float]:
    """Return the learning rates that the rounds use: those of ``base``, with any warm-up and stepwise decay."""
    if not (keys := schedule_keys(config.method)):
        return base
    stages = ScheduleOptions(kind=config.method.kind, **keys)
    return StagedSchedule(base, stages.warmup_rounds, stages.decay_at, stages.decay_factor)


def step_schedule(config: RunConfig, curvature: float) -> StepSchedule:
    """Return the learning rates before `staged`; ``curvature`` is for an automatic one."""
    options = config.method
    if options.learning_rate is not None:
        return StepSchedule(options.learning_rate * options.learning_rate_scale, options.decay_rounds)
    if config.model.is_own:  # a factor on the rates of its optimizer
        return StepSchedule(options.learning_rate_scale, options.decay_rounds)
    if has_own_steps(config) and curvature == 0.0:
        curvature = 1.0  # only for the first step
    if not curvature > 0.0:
        raise InputError(
            "An automatic learning rate needs a loss with curvature, and this has none. Give method.learning_rate."
        )
    return StepSchedule(step_size.from_curvature(curvature, options.learning_rate_scale), options.decay_rounds)


def max_growth(config: RunConfig) -> float:
    """Return how much a worker's weights may grow.

    An automatic learning rate is stable for the weights without late workers, and little beyond.
    """
    if config.method.learning_rate is not None or config.model.is_own:
        return math.inf
    return max(step_size.STABLE / config.method.learning_rate_scale, 1.0)


def max_first_growth(config: RunConfig) -> float | None:
    """Return how much a worker's weights may grow before the learning rate decays; None if there is no such limit.

    The automatic learning rate with a preconditioner leaves no room for longer steps.
    """
    if not config.method.preconditioned or config.method.learning_rate is not None:
        return None
    return max(1.0 / config.method.learning_rate_scale, 1.0)
