"""Errors for the user, with the exit codes of the command line, and checks of values."""

from __future__ import annotations

from collections.abc import Iterable


class GocoError(Exception):
    """Base class of all errors whose text is meant for the user."""

    exit_code = 1
    agreed = False
    """Whether every rank raised this same error, so that only one of them prints it."""
    silent = False
    """Whether another process prints the message."""


class InputError(GocoError):
    """Invalid input. The text names the parameter, the rule, the value and a way out."""

    exit_code = 2


class ArgumentError(InputError, ValueError):
    """Invalid input of an estimator, for which tools of scikit-learn expect a ValueError."""


class RunError(GocoError):
    """A run that could not be finished, or whose result is not usable."""


def divergence(round_: int, step_size: float | None) -> RunError:
    """Return the error for a run whose parameters grow without bound; see `divergence_advice` for ``step_size``."""
    return RunError(
        f"The run diverged in round {round_}: the parameters grow without bound. {divergence_advice(step_size)}"
    )


def divergence_advice(step_size: float | None) -> str:
    """Return why the loss has increased, and which key to change.

    ``step_size`` is None for methods without a learning rate.
    """
    if step_size is None:
        return "The loss is not convex enough for this method. Raise model.l2, or use method.kind = 'push_pull'."
    return (
        f"The learning rate {step_size:g} is too large. Set method.learning_rate = {step_size / 10.0:g} or less, or "
        "leave it out for an automatic one. The default method, lbfgs, needs none."
    )


def check_range(name: str, value: float, low: float, high: float, hint: str = "") -> None:
    """Check that a number is within [low, high].

    Parameters
    ----------
    name : str
        Name of the parameter for the user, such as ``placement.replication``.
    value, low, high : float
        The value and its inclusive bounds.
    hint : str, optional
        Advice that is added to the message.

    Raises
    ------
    InputError
        If ``value`` is out of bounds or NaN.

    Examples
    --------
    >>> check_range("rounds", 3, 1, 10)
    """
    if not low <= value <= high:
        shown = str(value) if isinstance(value, int) else f"{value:g}"  # an int may exceed all floats
        text = f"{name} must be between {low:g} and {high:g}. Got {shown}."
        raise InputError(f"{text} {hint}".strip())


def check_one_of(name: str, value: str, known: Iterable[str]) -> None:
    """Check that a name is one of ``known``.

    Raises
    ------
    InputError
        If ``value`` is not among ``known``.
    """
    names = list(known)
    if value not in names:
        raise InputError(f"{name} must be one of {', '.join(names)}. Got {value!r}.")
