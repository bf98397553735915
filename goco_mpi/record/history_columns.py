"""The columns of a history that measure the test rows, and the parameters of single ranks."""

import math

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import RecordConfig

RANK_SCORES = "rank_score_mean", "rank_score_min", "rank_score_max"
FURTHER_COLUMNS = "rank_loss", "test_loss", *RANK_SCORES
"""A history only has those of these columns that its last row has."""


def of_test_rows(scores: float, n_rows: float, losses: float) -> dict[str, float | None]:
    """Return the test score, and any test loss, from their sums over all test rows.

    Examples
    --------
    >>> of_test_rows(3.0, 4.0, 2.0), of_test_rows(0.0, 0.0, math.nan)
    ({'test_score': 0.75, 'test_loss': 0.5}, {'test_score': None})
    """
    found = {"test_score": float(scores / n_rows) if n_rows else None}
    return found if math.isnan(losses) or not n_rows else found | {"test_loss": float(losses / n_rows)}


def of_ranks(sums: Array, record: RecordConfig) -> dict[str, float | None]:
    """Return the columns that ``record`` asks for. ``sums`` has a row for each rank: its loss, scores and test rows."""
    found: dict[str, float | None] = {"rank_loss": float(np.median(sums[:, 0]))} if record.rank_loss else {}
    if record.rank_scores and sums[:, 2].all():
        scores = sums[:, 1] / sums[:, 2]
        found |= zip(RANK_SCORES, map(float, (scores.mean(), scores.min(), scores.max())), strict=True)
    return found
