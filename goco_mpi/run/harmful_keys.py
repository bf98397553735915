"""Print a notice if ``data.standardize`` or the test rows harm a run. Only one rank looks."""

import numpy as np

from goco_mpi.config.schema import RunConfig
from goco_mpi.data.load import HeldRows
from goco_mpi.data.tasks import notify

RARE_ROWS, MANY_RARE = 10, 0.01
"""Rows below which a category learns mostly noise without a penalty, and the harmful number of such ones per row."""


def notify_of_rows(config: RunConfig, rows: HeldRows) -> None:
    """Print a notice if the model needs the test rows."""
    objective, is_exact = rows.objective, config.method.kind == "lbfgs" or config.refits
    assert objective is not None
    if config.data.test_fraction and not is_exact and config.path.weights_are_counts is not False:
        weights = rows.train.weights / objective.unit_weight
        if weights.max(initial=0.0) > 1.5 and np.allclose(weights, weights.round(), 1e-12, 0.0):
            notify(
                "if the weights are counts, the test rows take whole counts from the model. To fit them too, set "
                "data.test_fraction = 0."
            )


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
