"""Compute the step size of each round."""

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.compute.vectors import Array

STABLE = 2.0
"""Largest step size times curvature with which gradient descent on a quadratic does not diverge."""
MAX_EVEN_WEIGHT, MAX_MEAN_WEIGHT, MIN_FINISHING = 2.6, 1.5, 2.0
"""Limits of `late_weight`: the largest and the mean growth of a worker's weights, and the gradients per round."""
N_NOISE_SAMPLES, N_DIFFERENCES, MAX_DOUBLINGS, N_ITERATIONS = 4, 4, 50, 32
"""Work of `noisy_curvature`: pairs of gradients at one point, differences per direction, distances, and directions."""
N_CLEAR = 3
"""Successive distances at which the change of a gradient must exceed its noise. Fewer may be outliers."""
ROUNDED_NOISE = 0.01
"""Noise that is assumed for a gradient in single precision, relative to its norm; far above its rounding errors."""


@dataclass(frozen=True)
class StepSchedule:
    """The step sizes eta_t = size / (1 + t / tau), or the constant ``size`` if ``tau`` is None.

    Attributes
    ----------
    size : float
        eta_0, positive.
    tau : float or None
        Rounds after which the step size is half of the first.

    Examples
    --------
    >>> StepSchedule(0.5, tau=10.0)(10)
    0.25
    """

    size: float
    tau: float | None = None

    def __call__(self, round_: int) -> float:
        """Return the step size of round ``round_``, counted from 0."""
        return self.size if self.tau is None else self.size / (1.0 + round_ / self.tau)


@dataclass(frozen=True)
class StagedSchedule:
    """The step sizes of another schedule, with the warm-up and the decay of `ScheduleOptions`.

    Examples
    --------
    >>> schedule = StagedSchedule(StepSchedule(1.0), warmup_rounds=2, decay_at=(3,), decay_factor=0.1)
    >>> [schedule(round_) for round_ in range(4)]
    [0.5, 1.0, 1.0, 0.1]
    """

    base: Callable[[int], float]
    warmup_rounds: int
    decay_at: tuple[int, ...]
    decay_factor: float

    def __call__(self, round_: int) -> float:
        """Return the step size of round ``round_``, counted from 0."""
        warmth = min((round_ + 1) / max(self.warmup_rounds, 1), 1.0)
        passed = [first for first in self.decay_at if first <= round_]
        return self.base(round_) * warmth * self.decay_factor ** len(passed)


def ramped_momentum(beta: float, round_: int) -> float:
    """Return the momentum of a round. It begins at 0, as the first steps are the longest."""
    return min(beta, round_ / (round_ + 3))


def late_weight(weights: Array, usual: Array, at_random: bool = False) -> float:
    """Return the factor by which to shorten a step at the limit of stability, as weights make up for late gradients.

    It is 1 if the average with the neighbours evens out the larger weights. That needs moderate weights, and several
    workers that finish in each round. Otherwise it is the mean growth of the weights, or the root of the largest.

    Parameters
    ----------
    weights, usual : ndarray of shape (n_workers, n_shards)
        The encoding weights, and those without late workers.
    at_random : bool
        Whether late workers change in each round, and take part in its average. Slow workers are left out of it.

    Examples
    --------
    >>> late_weight(np.eye(8) * 1.25, np.eye(8)), late_weight(np.eye(1) * 1.25, np.eye(1))
    (1.0, 1.25)
    """
    has_shards = usual.any(axis=1)
    growth = weights.sum(axis=1)[has_shards] / usual.sum(axis=1)[has_shards]
    is_moderate = growth.max() <= MAX_EVEN_WEIGHT and (at_random or growth.mean() <= MAX_MEAN_WEIGHT)
    is_even = is_moderate and len(growth) / growth.mean() >= MIN_FINISHING
    return 1.0 if is_even else max(float(growth.mean()), float(np.sqrt(growth.max())), 1.0)


def from_curvature(curvature: float, scale: float) -> float:
    """Return ``scale / curvature`` to six significant digits.

    The rounding removes differences from the order of summation, so that any number of processes chooses exactly the
    same step size.

    Examples
    --------
    >>> from_curvature(3.0, 1.0)
    0.333333
    """
    return float(f"{scale / curvature:.6g}")


def difference_step(params: Array) -> float:
    """Return the distance for central differences of exact gradients. It balances rounding and truncation errors."""
    return float(np.finfo(np.float64).eps ** (1.0 / 3.0)) * (1.0 + float(np.linalg.norm(params)))


def noisy_curvature(
    gradient: Callable[[Array], Array],
    params: Array,
    measured: float,
    is_rounded: bool = False,
    agreed: Callable[[bool], bool] = bool,
) -> float:
    """Return the largest curvature at ``params`` for gradients that may be random or rounded; 0 if none is found.

    Differences over `difference_step` magnify any noise. The power iteration therefore uses the distance over which
    the gradient changes by twice its noise. The result is E|Hv|^2 / |E Hv| for the random Hessian H, so that the steps
    are also stable for small batches.

    Parameters
    ----------
    gradient : callable (ndarray of shape (n_params,)) -> ndarray of shape (n_params,)
    params : ndarray of shape (n_params,)
    measured : float
        The curvature from differences over `difference_step`. It is the result unless the noise has changed it.
    is_rounded : bool
        Whether the gradients have single precision.
    agreed : callable (bool) -> bool
        If all ranks compute each gradient together: returns the decision of one of them.

    Examples
    --------
    >>> rng = np.random.default_rng(0)
    >>> 3.0 < noisy_curvature(lambda x: 3.0 * x + 0.1 * rng.standard_normal(2), np.zeros(2), measured=1e4) < 5.0
    True
    """

    def noise() -> float:
        return float(np.linalg.norm(gradient(params) - gradient(params)))

    noises, step = [noise() for _ in range(N_NOISE_SAMPLES)], difference_step(params)
    rounding = ROUNDED_NOISE * float(np.linalg.norm(gradient(params))) if is_rounded else 0.0
    if agreed(not max(*noises, rounding) > 1e-3 * step * measured):
        return measured
    direction = stream(0, Purpose.CURVATURE).standard_normal(len(params))
    direction /= np.linalg.norm(direction)

    def changes(distance: float) -> tuple[Array, float, float]:
        """Return the norms of some differences, and their mean's norm and part along the direction, which it turns."""
        shift = distance * direction
        differences = np.array([gradient(params + shift) - gradient(params - shift) for _ in range(N_DIFFERENCES)])
        mean = differences.mean(axis=0)
        size, along = float(np.linalg.norm(mean)), float(mean @ direction)
        if 0.0 < size < np.inf:
            direction[:] = mean / size
        return np.linalg.norm(differences, axis=1), size, along

    with np.errstate(all="ignore"):  # the gradient may overflow far from the parameters
        noises += [noise() for _ in range(3 * N_NOISE_SAMPLES)]
        rises, n_clear = np.empty(0), 0
        while len(rises) < MAX_DOUBLINGS and agreed(n_clear < N_CLEAR):
            sizes, _, along = changes(step * 2.0 ** len(rises))
            n_clear = 0 if np.median(sizes) <= 2.0 * max(*noises, rounding) else n_clear + 1
            rises = np.append(rises, along)
        rises = rises[np.isfinite(rises)]
        far = rises[-(N_CLEAR if n_clear == N_CLEAR else MAX_DOUBLINGS // 3) :]
        if agreed(not far.size or (n_clear < N_CLEAR and not far.mean() > 0.75 * far.std())):
            return 0.0
        # The gradient of a classification is bounded. Go no further than to half of its rise.
        half_rise = abs(float(far.mean())) / 2.0
        step *= 2.0 ** int(np.argmin(np.cumsum(rises * np.sign(far.mean()) - half_rise)))
        rows: list[Array] = []
        wanted = 2.0 * max(float(np.mean(noises)), rounding)
        for _ in range(N_ITERATIONS):
            sizes, size, along = changes(step)
            if np.isfinite(size):
                rows.append(np.array([np.mean(sizes**2), size**2, along * 2.0 * step, (2.0 * step) ** 2]))
            step *= 1.5 if np.median(sizes) < wanted and along < half_rise else 1.0 / 1.5
        square, square_of_mean, rise, length = np.sum(rows[len(rows) // 2 :] or [np.zeros(4)], axis=0)
        # The second estimate of |E Hv| is less exact, but also holds at a saddle point.
        unbiased = (N_DIFFERENCES * square_of_mean - square) / (N_DIFFERENCES - 1)
        found = float(np.nan_to_num(square / max(abs(rise), np.sqrt(max(unbiased, 0.0) * length))))
    return measured if 0.75 * found <= measured <= 1.5 * found else found
