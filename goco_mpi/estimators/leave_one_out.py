"""Let scikit-learn choose the penalty of a ridge regression on one rank, as it leaves out each row in a single fit."""

from typing import Any

import numpy as np
import scipy.sparse as sp
import sklearn
from sklearn.linear_model import RidgeCV
from sklearn.preprocessing import StandardScaler

from goco_mpi.compute.vectors import Array
from goco_mpi.data.standardize import CONSTANT
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.scorers import RowScorer
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.linear.paths.plan import PathScores, ScoredFit
from goco_mpi.linear.paths.range_check import CLEAR_GAIN, NEAR
from goco_mpi.linear.paths.strengths import FREE_OF_L2

MAX_WORK, MAX_NUMBERS = 3e10, 1 << 24
"""The products, and the numbers in one array, up to which one rank does this in some seconds."""


def is_affordable(rows: WeightedRows, n_alphas: int) -> bool:
    """Return whether the rows are few enough."""
    short, long = sorted(map(int, rows.features.shape))
    return (
        long * short**2 * max(n_alphas, 5) <= 5 * MAX_WORK
        and max(rows.features.size, rows.n_rows * n_alphas) <= MAX_NUMBERS
    )


def chosen_by_scikit_learn(
    rows: WeightedRows, scales: Array | None, scorer: RowScorer | None, alphas: Array, **options: Any
) -> tuple[dict[str, Any], PathScores | None]:
    """Return the attributes of the choice, and for one target the scores of all ``alphas`` as one fold."""
    has_folds, scores = options["cv"] is not None, list[float]()
    counts = (rows.weights > 0.0) | (scorer is None or has_folds)  # a row without weight would be predicted as NaN

    def noted(model: Any, x: Any, y: Any, sample_weight: Any = None) -> float:
        assert scorer is not None
        scores.append(scorer.of_rows(model, x, y, counts.astype(np.float64)))
        return scores[-1]

    rows = rows if counts.all() else rows.chosen(np.flatnonzero(counts))
    x = rows.features if scales is None else rows.features @ sp.diags(1.0 / scales)
    y = rows.targets if rows.offsets is None else (rows.targets.T - rows.offsets).T
    scoring = scorer and (scorer.scorer if has_folds else noted)
    with sklearn.config_context(enable_metadata_routing=False):
        model = RidgeCV(alphas, scoring=scoring, store_cv_results=not has_folds, **options)
        try:
            model.fit(x, y, None if (rows.weights == 1.0).all() else rows.weights)
        except ValueError as error:
            raise ArgumentError(str(error).strip().partition("\n")[0]) from error
    found = {name: getattr(model, name) for name in ("alpha_", "best_score_", "cv_results_") if hasattr(model, name)}
    if not counts.all():
        found["cv_results_"] = np.full((len(counts), *model.cv_results_.shape[1:]), np.nan)
        found["cv_results_"][counts] = model.cv_results_
    if y.ndim > 1:
        return found, None
    squares = model.cv_results_ if scorer is None else rows.weights[:, None] * (model.cv_results_ - y[:, None]) ** 2
    losses = (0.5 * squares.sum(axis=0, dtype=np.float64) / rows.weights.sum()).tolist()
    falling = np.unique(-alphas, return_index=True)[1]
    fits = (ScoredFit(losses[k], scores[k] if scores else -losses[k], x.shape[1], 0) for k in falling)
    better = None
    if len(falling) > 1 and (probes := _probes(x, rows.weights.sum(), alphas, float(model.alpha_))):
        mode = None if sp.issparse(x) or min(probes) > alphas.min() else "svd"  # it keeps the digits of small units
        beyond = RidgeCV(probes, fit_intercept=model.fit_intercept, gcv_mode=mode)
        with sklearn.config_context(enable_metadata_routing=False), np.errstate(all="ignore"):
            is_better = -beyond.fit(x, y, rows.weights).best_score_ < (1.0 - CLEAR_GAIN) * squares.mean(axis=0).min()
        better = float(beyond.alpha_) if is_better else None
    return found, PathScores((0.0,), alphas[None, falling], np.ones(1), tuple(fits), better=better)


def _probes(x: Any, weight: float, alphas: Array, best: float) -> list[float]:
    """Return penalties beyond a ``best`` end of ``alphas``, and far ones that suit the units of the columns."""
    scaler = StandardScaler(with_mean=False).fit(x)
    if not len(curvatures := weight * scaler.var_[scaler.var_ > (CONSTANT * scaler.mean_) ** 2]):
        return []
    lowest, usual = float(curvatures.min()), float(np.median(curvatures)) * min(x.shape[1] / x.shape[0], 1.0)
    probes = [FREE_OF_L2 * lowest] * bool(lowest < alphas.min()) + [usual] * bool(usual > 10.0 * alphas.max())
    if best and best in (alphas.min(), alphas.max()):
        probes.append(best * NEAR if best == alphas.max() else best / NEAR)
    return probes
