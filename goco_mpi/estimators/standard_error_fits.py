"""The parameter ``standard_errors`` of the linear models: its conditions and its sums."""

from collections.abc import Sequence
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config import standard_error_rules
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_input import FitInput
from goco_mpi.estimators.linear_solver import problems_of
from goco_mpi.linear.objectives import LinearLoss, Softmax
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.standard_errors import ErrorPlan, covariance_of
from goco_mpi.pieces.sums import Computation


def check_parameters(model: Any, without_penalty: str) -> None:
    """Refuse the parameters of a model with errors, given the change that removes its penalty."""
    if model.standard_errors not in ("classical", "robust"):
        raise ArgumentError(f"standard_errors must be 'classical', 'robust' or None. Got {model.standard_errors!r}.")
    changes = {
        standard_error_rules.PENALTY: without_penalty,
        standard_error_rules.GOSSIP: "set solver = 'lbfgs'" * (model.solver == "goco"),
        "weights of classes": "set class_weight = None" * (getattr(model, "class_weight", None) is not None),
    }
    _refuse({cause: change for cause, change in changes.items() if change})


def check_rows(model: Any, data: FitInput, losses: Sequence[LinearLoss]) -> None:
    """Refuse rows for which there are no errors. Collective."""
    categorical = model.encoding_.categorical if hasattr(model, "encoding_") else ()
    found = standard_error_rules.of_features(
        data.n_features, [column.name for column in categorical if column.n_hashes]
    )
    if losses[0].kind == Softmax.name:
        found[standard_error_rules.CLASSES] = "fit one class against the others"
    if len(losses) > 1:
        found["several targets"] = "fit each on its own"
    if model.weights_are_counts is None:
        n_weighted = data.total("weighted", lambda rows, _: np.count_nonzero(rows.weights != np.sign(rows.weights)))
        found |= standard_error_rules.of_weights(bool(n_weighted[0]), "weights_are_counts", ("True", "False"))
    _refuse(found)


def _refuse(obstacles: standard_error_rules.Obstacles) -> None:
    if obstacles:
        raise ArgumentError(standard_error_rules.refusal("standard_errors", obstacles))


def with_covariance(model: Any, data: FitInput, loss: LinearLoss, table: Array) -> Preparation:
    """Return the preparation of the rows with the covariance of an optimum. Collective."""
    intercept, plan = bool(model.fit_intercept), ErrorPlan(model.standard_errors, bool(model.weights_are_counts))
    problem = problems_of(data, intercept)(0, loss)
    found = data.ranks.run(Computation("errors", lambda: covariance_of(problem, table.ravel(), plan)))
    return found.stored_in(data.preparation, intercept)
