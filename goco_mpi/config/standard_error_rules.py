"""The conditions for standard errors, and the one message that names all keys to change."""

from collections.abc import Mapping, Sequence

from goco_mpi.config.default_method import EXACT
from goco_mpi.config.schema import RunConfig
from goco_mpi.linear.objectives import Softmax, has_log_link, is_regression
from goco_mpi.linear.problem import MAX_WHOLE

KEY, COUNTS_KEY = "model.standard_errors", "path.weights_are_counts"
PENALTY, GOSSIP = "a penalty, which biases the coefficients", "a method without exact sums"
CLASSES, WEIGHTS = "the loss of more than two classes", "weights of an unstated kind"

Obstacles = dict[str, str]
"""The causes for which there can be no errors, each with the change that removes it."""


def refusal(key: str, obstacles: Mapping[str, str]) -> str:
    """Return the message for some obstacles; empty if there are none.

    Examples
    --------
    >>> refusal("errors", {"a penalty": "set l2 = 0", "hashes": "raise the limit"})
    'errors does not go with a penalty: set l2 = 0. Nor with hashes: raise the limit. Or leave errors out.'
    """
    causes = " Nor with ".join(f"{cause}: {change}." for cause, change in obstacles.items())
    return f"{key} does not go with {causes} Or leave {key} out." if obstacles else ""


def of_keys(config: RunConfig) -> Obstacles:
    """Return the obstacles in the keys of an experiment. A default penalty is one, too."""
    model, is_exact = config.model, config.method.kind == EXACT
    has_default = not is_regression(model.kind) or has_log_link(model.kind)
    changes = {
        "set model.l2 = 0": has_default if model.l2 is None else model.l2,
        "set model.l1 = 0": model.l1,
        "set model.positive = false": model.positive,
        "set model.search = false": model.search is True,
        "leave out [path] penalty": config.path.penalty,
    }
    found = {
        PENALTY: ", and ".join(change for change, is_needed in changes.items() if is_needed),
        GOSSIP: f"set method.kind = '{EXACT}'" * (not is_exact),
        CLASSES: "set model.kind = 'logistic' for two" * (model.kind == Softmax.name),
        "an end before the optimum": "leave out stop.target_loss" * (config.stop.target_loss is not None),
    }
    is_unstated = config.data.weights is not None and config.path.weights_are_counts is None
    return {cause: change for cause, change in found.items() if change} | of_weights(is_unstated, COUNTS_KEY)


def of_weights(is_unstated: bool, key: str, words: Sequence[str] = ("true", "false")) -> Obstacles:
    """Return the obstacle of weights that may be counts or not."""
    change = f"set {key} = {words[0]} if they count equal observations, or {words[1]} if a row is one observation"
    return {WEIGHTS: change} if is_unstated else {}


def of_features(n_features: int, hashed: Sequence[str]) -> Obstacles:
    """Return the obstacles in the features, given the names of the hashed columns."""
    if hashed:
        return {f"the hashes of {hashed[0]!r}": "leave out that column, or raise data.max_categories"}
    if n_features > MAX_WHOLE:
        return {f"{n_features} features": f"leave out columns, bins or pairs, until there are at most {MAX_WHOLE}"}
    return {}
