"""Poisson, Gamma and Tweedie regression, for targets whose variance is a power of their mean.

The loss is half the deviance, the integral of (m - target) / m^power over m from the target to the prediction. It is
computed from u = log(prediction / target), as the terms of the usual formula cancel for large counts:

    target^(2 - power) (E(2 - power) - E(1 - power)),      E(a) = (exp(a u) - 1) / a,  E(0) = u
"""

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import check_one_of
from goco_mpi.linear.objectives.base import Objective
from goco_mpi.linear.objectives.logistic import MAX_EXPONENT


class Tweedie(Objective):
    """Tweedie regression. The ``link`` 'auto' is 'log' for a ``power`` above 0, and otherwise 'identity'."""

    name = "tweedie"
    is_regression = True
    score_name = "D2"

    def __init__(self, n_features: int, l2: float | Array, power: float = 1.5, link: str = "auto") -> None:
        super().__init__(n_features, l2)
        check_one_of("link", link, ("auto", "identity", "log"))
        self.power = self.deviance_power = float(power)
        self._is_log = link == "log" or (link == "auto" and power > 0.0)
        self.quadratic = not (power or self._is_log)

    def link(self, means: Array) -> Array:
        """See `Objective`."""
        return np.log(means) if self._is_log else means

    def inverse_link(self, outputs: Array) -> Array:
        """See `Objective`."""
        return np.exp(outputs) if self._is_log else outputs

    def first_intercept(self, mean_target: float) -> float:
        """See `Objective`."""
        return super().first_intercept(mean_target if mean_target > 0.0 or self.quadratic else 1.0)

    def first_outputs(self, targets: Array) -> Array:
        """See `Objective`. Each row predicts its own target, but at least a tenth of their mean."""
        return self.link(np.maximum(targets, 0.1 * float(np.maximum(targets, 0.0).mean()) or 0.5))[:, None]

    def nearest(self, outputs: Array, earlier: Array, reach: float | Array) -> Array:
        """See `Objective`. Without a logarithm in the link, outputs move by factors and stay above 0."""
        reach = reach / max(1.0, abs(2.0 * self._is_log - self.power))
        if self._is_log:
            limit = MAX_EXPONENT / max(1.0, abs(1.0 - self.power), abs(2.0 - self.power))  # so that no power overflows
            return np.clip(super().nearest(outputs, earlier, reach), -limit, limit)
        return np.clip(outputs, earlier * np.exp(-reach), earlier * np.exp(reach))

    def target_error(self, targets: Array) -> str | None:
        """See `Objective`."""
        lowest = targets.min(initial=1.0)
        if self.power >= 2.0 and lowest <= 0.0:
            return f"must be above 0. Got {lowest:g}."
        return f"must be at least 0. Got {lowest:g}." if self.power > 0.0 and lowest < 0.0 else None

    def residuals(self, outputs: Array, targets: Array, losses: Array | None) -> None:
        """See `Objective`."""
        with np.errstate(all="ignore"):  # the caller notices a loss that is not finite
            means = self.inverse_link(outputs)
            factors = self._raised(outputs, self._is_log - self.power)
            if losses is not None:
                losses[:] = self._half_deviances(outputs, means, targets)
            np.subtract(means, targets, out=outputs)
            outputs *= factors

    def curvatures(self, outputs: Array, targets: Array) -> Array:
        """See `Objective`. Where the loss is not convex, these are the expected values."""
        power = self.power
        result = np.ones_like(outputs) * self._raised(outputs, 2.0 * self._is_log - power)
        if self._is_log and 1.0 < power <= 2.0:
            return (2.0 - power) * result + (power - 1.0) * targets * self._raised(outputs, 1.0 - power)
        return result

    def _raised(self, outputs: Array, exponent: float) -> Array | float:
        """Return a power of the predictions."""
        if not exponent:
            return 1.0
        return np.exp(exponent * outputs) if self._is_log else outputs**exponent

    def _half_deviances(self, outputs: Array, means: Array, targets: Array) -> Array:
        if not self.power:
            return 0.5 * (means - targets) ** 2
        high, low, is_positive = 2.0 - self.power, 1.0 - self.power, targets > 0.0
        bases = np.maximum(targets, ~is_positive)
        logs = outputs - np.log(bases) if self._is_log else np.log(means / bases)
        losses: Array = bases**high * (_grown(logs, high) - _grown(logs, low))
        if is_positive.all():
            return losses
        others = means**high / high + 0.0 * logs  # NaN for a prediction that is not above 0
        return np.where(is_positive, losses, others - targets * means**low / low if self.power < 0.0 else others)


def _grown(logs: Array, exponent: float) -> Array:
    return np.expm1(exponent * logs) / exponent if exponent else logs


class Poisson(Tweedie):
    """Poisson regression, for counts."""

    name = "poisson"

    def __init__(self, n_features: int, l2: float | Array) -> None:
        super().__init__(n_features, l2, 1.0)


class Gamma(Tweedie):
    """Gamma regression, for positive amounts."""

    name = "gamma"

    def __init__(self, n_features: int, l2: float | Array) -> None:
        super().__init__(n_features, l2, 2.0)
