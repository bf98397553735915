"""Find out whether a scored path contains the best penalty, and which strengths to try if it does not.

A flat end proves nothing: a column in small units, or the difference of two similar columns, only enters at a far
weaker penalty. One *probe* beyond that end shows it.
"""

from dataclasses import replace

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.paths.plan import PathPlan, PathScores

STILL_FALLING, NEGLIGIBLE = 1e-3, 1e-4
"""A path should go on if its last step lowers the held-out loss by these parts of its lowest and its first value."""
CLEAR_GAIN = 0.01
"""Relative difference of two held-out losses that matters."""
FLAT = 0.25
"""An end whose held-out loss is within this part of the lowest one may hide a second minimum."""
FURTHER = 1e4
"""Factor by which a probe, or the next path, goes beyond an end."""
NEAR = 10.0
"""The same for a probe beside an end at which the loss still falls."""
MAX_STEP = 3.5
"""Factor between two strengths from which a narrow minimum can lie between them."""
MIN_STRENGTHS, MAX_MOVES = 8, 3
"""A path of at least so many strengths moves at most so often."""


def with_probes(scores: PathScores, plan: PathPlan) -> PathScores:
    """Return a scored path with the strengths beyond its ends that may be better."""
    strengths, losses, _ = _curve(scores)
    if scores.landmarks is None or len(strengths) < 2:
        return scores
    (usual, free), probes = scores.landmarks[scores.best()[0]].tolist(), []
    falling, is_flat = _falling_end(scores, CLEAR_GAIN), losses <= (1.0 + FLAT) * losses.min()
    if falling and _needs_proof(scores, plan):
        probes.append(float(strengths[-1] / NEAR if falling == "weaker" else strengths[0] * NEAR))
        falling = ""
    is_worth_a_fit = strengths[-1] > 10.0 * free or (is_flat[-1] and strengths[-1] and len(strengths) >= MIN_STRENGTHS)
    if is_worth_a_fit and falling != "weaker":
        probes.append(min(0.1 * free, float(strengths[-1]) / FURTHER))
    if is_flat[0] and strengths[0] < 0.1 * usual and falling != "stronger":
        probes.append(usual)
    return replace(scores, probes=tuple(probes))


def after_probe(scores: PathScores, loss: float) -> PathScores:
    """Return the scores, given the held-out loss of the probe on its next fold. It goes on while it is ahead."""
    probed, (ratio, _), losses = (*scores.probed, loss), scores.best(), _curve(scores)[1]
    of_path = scores.table("loss")[: len(probed), ratio, np.argmin(losses)]
    is_scored, is_last = ~np.isnan(of_path), len(probed) == scores.shape[0]
    gain, total = (of_path - probed)[is_scored].sum(), of_path[is_scored].sum()
    if not gain >= (max(CLEAR_GAIN * total, NEGLIGIBLE * _first_loss(scores)) if is_last else STILL_FALLING * total):
        return replace(scores, probes=scores.probes[1:], probed=())
    return replace(scores, probes=(), probed=(), better=scores.probes[0]) if is_last else replace(scores, probed=probed)


def settled_or_moved(scores: PathScores, plan: PathPlan) -> PathScores:
    """Return a probed path as the last one; or the next one without fits, if the data decide about its range."""
    (ratio, _), n = scores.best(), scores.shape[2]
    is_free = plan.has_free_range(ratio) and n >= MIN_STRENGTHS
    can_move = is_free or (plan.is_default_range and (scores.n_moves > 0 or scores.better is not None))
    if not can_move or scores.n_moves >= MAX_MOVES or (ends := _better_ends(scores)) is None:
        return replace(scores, is_settled=True)
    strengths = scores.strengths.copy() if n >= MIN_STRENGTHS else np.empty((1, MIN_STRENGTHS))
    strengths[ratio] = np.geomspace(*ends, strengths.shape[1])
    scores = replace(scores, n_moves=scores.n_moves + 1, first_loss=_first_loss(scores))
    return replace(scores, strengths=strengths, fits=(), better=None)


def doubts(scores: PathScores, plan: PathPlan) -> list[str]:
    """Return the causes for which the choice of a complete path may be wrong."""
    found, (strengths, _, best), is_scored = list(scores.notices), _curve(scores), scores.has_numbers("score")
    if doubtful := [fit.doubt for fit in scores.fits if fit.doubt]:
        found.append(f"{len(doubtful)} of {len(scores.fits)} fits of the path may be inexact. {doubtful[0]}")
    if not is_scored.all():
        decides = "The other folds decide" if is_scored.any() else "The held-out loss decides instead"
        found.append(
            f"The score is not defined on {np.count_nonzero(~is_scored)} of {len(is_scored)} folds, which may have too "
            f"few rows or only one target. {decides}. Use fewer folds, or another scoring."
        )
    further, better = "" if _needs_proof(scores, plan) else _falling_end(scores, CLEAR_GAIN), scores.better
    if better is not None and further != (side := "weaker" if better < strengths[0] else "stronger"):
        value, further = plan.shown(np.array(better)), side
        cause = f"The best {plan.name} is beyond the end of the path: {value:.3g} has a lower held-out loss."
    elif further:
        value = plan.shown(strengths)[best]
        cause = (
            f"The best {plan.name}, {value:.3g}, is at the end of the path, and the held-out loss still falls there."
        )
    else:
        return found
    return [*found, f"{cause} Try {further} penalties with {plan.range_key}, or standardize."]


def _needs_proof(scores: PathScores, plan: PathPlan) -> bool:
    """Return whether only a better probe counts as a miss. Otherwise the choice stays that of scikit-learn."""
    return plan.is_default_range and not scores.n_moves


def _curve(scores: PathScores) -> tuple[Array, Array, int]:
    """Return the strengths of the best ratio, their held-out losses on all folds, and the place of the best one."""
    ratio, best = scores.best()
    return scores.strengths[ratio], np.nan_to_num(scores.total("loss")[ratio], nan=np.inf, posinf=np.inf), best


def _first_loss(scores: PathScores) -> float:
    return scores.first_loss or float(_curve(scores)[1][0])


def _falling_end(scores: PathScores, per_decade: float = 0.0) -> str:
    """Return ``'weaker'`` or ``'stronger'`` if the path should have gone on in that direction, and otherwise ''.

    The loss must also fall by a part ``per_decade``, which is a factor of 10 on the strength.
    """
    strengths, losses, best = _curve(scores)
    has_features = scores.table("n_nonzero")[:, *scores.best()].any()
    if len(strengths) < 2 or 0 < best < len(strengths) - 1 or not (has_features and strengths[best]):
        return ""
    fall = losses[-2 if best else 1] - losses[best]
    stronger, weaker = strengths[-2:] if best else strengths[:2]
    least = max(STILL_FALLING, -per_decade * np.log10(max(weaker / stronger, 0.1)))
    if not fall > max(least * losses[best], NEGLIGIBLE * _first_loss(scores)):
        return ""
    return "weaker" if best else "stronger"


def _better_ends(scores: PathScores) -> tuple[float, float] | None:
    """Return the first and the last strength of a path that is likely to have a better penalty."""
    (strengths, losses, best), further = _curve(scores), _falling_end(scores)
    if scores.better is not None:
        return (strengths[-2], scores.better) if scores.better < strengths[0] else (10.0 * scores.better, strengths[1])
    if further == "weaker":
        return strengths[-2], strengths[-1] / FURTHER
    if further:  # an L1 path begins near the constant model
        return strengths[0] * (MAX_STEP if scores.chosen()[1] else FURTHER), strengths[1]
    before, after = max(best - 1, 0), min(best + 1, len(strengths) - 1)
    bend = losses[before] + losses[after] - 2.0 * losses[best]
    is_narrow = bend > max(2.0 * CLEAR_GAIN * losses[best], NEGLIGIBLE * _first_loss(scores))
    return (strengths[before], strengths[after]) if is_narrow and strengths[0] > MAX_STEP * strengths[1] else None
