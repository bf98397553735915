"""Name the key for a better model, if a default before edition 3 or the scaling harms a run. Only one rank looks."""

import numpy as np

from goco_mpi.config.schema import RunConfig
from goco_mpi.data.load import HeldRows
from goco_mpi.data.tasks import notify
from goco_mpi.linear import objectives
from goco_mpi.record.outcome import Outcome

SMALL_UNIT = 0.1
"""Standard deviation below which a number may be in too large a unit for its penalty."""
HELD_BACK = 0.1
"""Ratio of a number's penalty to the curvature of the loss along it, from which its coefficient shrinks notably."""
RARE_ROWS, MANY_RARE = 10, 0.01
"""Rows below which a category learns mostly noise without a penalty, and the harmful number of such ones per row."""


def notify_of_rows(config: RunConfig, rows: HeldRows) -> None:
    """Print a notice if the model needs the test rows, or if its categories need a penalty."""
    objective, can_refit = rows.objective, config.method.kind == "lbfgs"
    assert objective is not None
    if config.data.test_fraction and not config.refits and (config.model.refit is None or not can_refit):
        way = "set model.refit = true, or data.test_fraction = 0" if can_refit else "set data.test_fraction = 0"
        weights = rows.train.weights / objective.unit_weight
        if config.data.time is not None and can_refit:
            notify(
                f"the model does not learn from the latest rows, which are the test rows. It treats a category that "
                f"only they have as a new one. To fit them too, {way}."
            )
        elif (
            weights.max(initial=0.0) > 1.5
            and config.path.weights_are_counts is not False
            and np.allclose(weights, weights.round(), 1e-12, 0.0)
        ):
            notify(
                f"if the weights are counts, the test rows take whole counts from the model. To fit them too, {way}."
            )
    may_take_penalty = not (config.chosen_penalty or config.model.standard_errors)
    if rows.preparation.category_counts is not None and objective.is_regression and may_take_penalty:
        way = "model.search = true" if can_refit else "model.l2"
        notify(f"without a penalty, a rare category may get an extreme rate. Set {way}.")


def notify_of_scaling(config: RunConfig, rows: HeldRows) -> None:
    """Print a notice if ``data.standardize`` frees many rare categories from the penalty."""
    prepared, n_rows = rows.preparation, sum(rows.sizes)
    if prepared.scale is None or prepared.category_starts is None or config.model.standard_errors:
        return
    n_rare = np.count_nonzero(n_rows * prepared.scale[prepared.category_starts[0] :] ** 2 < RARE_ROWS)
    needs_scaling = config.method.kind != "lbfgs" and not config.method.preconditioned
    if n_rare >= max(RARE_ROWS, MANY_RARE * n_rows) and not needs_scaling:
        notify(
            f"data.standardize weakens the penalty of {n_rare:,} categories with under {RARE_ROWS} rows, which then "
            "learn noise. Set it to false; model.scaled_penalty scales only the numbers."
        )


def notify_of_units(config: RunConfig, outcome: Outcome) -> None:
    """Print a notice if the penalty holds back a number of a table only because of its unit."""
    prepared, penalty = outcome.preparation, outcome.penalty
    if config.scales_penalty or config.model.scaled_penalty is not None or penalty is None or not penalty["l2"]:
        return
    if prepared is None or prepared.encoding is None or prepared.deviations is None or outcome.model is None:
        return
    curvature, deviations = 1.0 if objectives.is_regression(outcome.model.kind) else 0.25, prepared.deviations
    is_held = (deviations > 0.0) & (deviations < SMALL_UNIT) & (penalty["l2"] > HELD_BACK * curvature * deviations**2)
    # A column gives at most one number, and the numbers come first. Decoding a wide table would take long.
    if not is_held[: 0 if prepared.feature_names is None else len(prepared.feature_names)].any():
        return
    from goco_mpi.data.tables.columns import listed
    from goco_mpi.data.tables.encoding import Encoding

    numbers = Encoding.from_array(prepared.encoding).numeric
    if names := [one.name for one, held in zip(numbers, is_held, strict=False) if held and one.kind == "number"]:
        notify(f"the penalty holds back {listed(names)}, whose numbers are small. Set model.scaled_penalty = true.")
