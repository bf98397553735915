"""Compute the progress of runs against its cost, in rounds, seconds, bytes or passes, and the cost to a target.

The progress is the remaining error (F - F*) / (F(start) - F*), in the column ``suboptimality`` of a history. If the
optimum F* is unknown it is the loss F / F(start).
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array

if TYPE_CHECKING:
    from goco_mpi.record.run_directory import RunRecord

History = Mapping[str, Array]
"""Columns of ``history.csv``, with those of `progress_of` and `goco_mpi.report.comparison.history_of` if known."""

COSTS = {
    "round": ("rounds", 1.0),
    "wall_s": ("seconds", 1.0),
    "bytes_sent": ("MB sent per rank", 1e6),
    "passes": ("passes over a share", 1.0),
}
"""Columns of a history that count costs, each with its title and unit."""
LABELS = {
    "suboptimality": "remaining error",
    "loss": "loss relative to the start",
    "consensus_distance": "consensus distance",
}
"""Names for the columns of a history that are shown against a cost."""
SHORTFALL = "shortfall"
HIGHER_IS_BETTER = re.compile(r"(?<!in)accuracy|likelihood|^[RD]2$", re.IGNORECASE)
NEGATIVE = re.compile(r"\bneg(ative)?[ _-]", re.IGNORECASE)
LOWER_IS_BETTER = re.compile(r"loss|error|perplexity|entropy|\b(r?mse|mae|nll|wer)\b", re.IGNORECASE)
MIN_ERROR = 1e-13
"""Lowest remaining error in a curve. The optimum itself is not known more accurately."""


def progress_of(run: RunRecord) -> History:
    """Return the history of a run with further columns, which matter if the run was resumed.

    ``loss_start`` is the loss in round 0. ``rows_missing`` is 1 in a row that follows rounds of a job without a record.
    ``every`` is the key ``record.every``.
    """
    history, result = run.history, run.run["result"]
    rounds, first_loss = history["round"], history["loss"][0]
    return {
        **history,
        "loss_start": np.full(len(rounds), result.get("loss_start", first_loss) if rounds[0] else first_loss),
        "rows_missing": np.isin(rounds, result.get("rows_missing_before", ())).astype(float),
        "every": np.full(len(rounds), float(run.run["config"].get("record", {}).get("every", 1))),
    }


def with_shortfall(history: History, sign: float) -> History:
    """Return a history with the column `SHORTFALL`, which falls when the test score with this sign gets better."""
    return {**history, SHORTFALL: -sign * history["test_score"]}


def follows_missing_rows(history: History) -> NDArray[np.bool_]:
    """Return for each row whether rows before it are missing, as are those before the checkpoint after a crash."""
    is_after = history.get("rows_missing", np.zeros(len(history["round"]))) > 0.0
    is_after[0] = history["round"][0] > 0.0
    return is_after


def measure(histories: Iterable[History]) -> str:
    """Return the column that measures the progress of all runs: ``suboptimality`` if all have it, or else ``loss``."""
    known = all(np.isfinite(history["suboptimality"]).all() for history in histories)
    return "suboptimality" if known else "loss"


def sign_of_score(name: str, histories: Iterable[History]) -> float:
    """Return 1 if a higher test score is better, and -1 if a lower one is.

    If the name does not say, the better side is that to which the score moves while the training loss first falls.

    Examples
    --------
    >>> falling = {"loss": np.array([2.0, 1.0, 0.5]), "test_score": np.array([2.1, 1.2, 2.5])}
    >>> sign_of_score("accuracy", []), sign_of_score("word error rate", []), sign_of_score("score", [falling])
    (1.0, -1.0, -1.0)
    """
    for words, sign in ((HIGHER_IS_BETTER, 1.0), (LOWER_IS_BETTER, -1.0)):
        if words.search(name):
            return -sign if NEGATIVE.search(name) else sign
    votes = 0.0
    for history in histories:
        is_scored = np.isfinite(history["test_score"])
        losses, scores = history["loss"][is_scored], history["test_score"][is_scored]
        if (gains := losses[:1] - losses[1:]).max(initial=0.0) > 0.0:
            halfway = 1 + int(np.argmax(gains >= gains.max() / 2.0))
            votes += gains.max() * np.sign(scores[halfway] - scores[0])
    return -1.0 if votes < 0.0 else 1.0


def has_cost(history: History, cost: str) -> bool:
    """Return whether a run recorded a cost. A simulation without time has no seconds."""
    return cost in history and bool(np.isfinite(history[cost]).all())


def relative(history: History, column: str) -> Array:
    """Return a column of a history; the loss is divided by that at the start."""
    values = history[column]
    return values / history.get("loss_start", values)[0] if column == "loss" else values


def cost_to(history: History, cost: str, target: float, column: str = "suboptimality") -> float:
    """Return the cost of a run until its progress is first at or below ``target``; inf if never, NaN if not recorded.

    Examples
    --------
    >>> history = {"round": np.array([0.0, 5.0, 10.0]), "suboptimality": np.array([1.0, 0.2, 0.05])}
    >>> cost_to(history, "round", 0.1), cost_to(history, "round", 0.01)
    (10.0, inf)
    """
    if not has_cost(history, cost):
        return float("nan")
    reached = np.flatnonzero(relative(history, column) <= target)
    return float(history[cost][reached[0]]) if reached.size else float("inf")


def is_upper_bound(history: History, target: float, column: str = "suboptimality") -> bool:
    """Return whether `cost_to` may be too high, as the run has reached the target in rounds without rows.

    Examples
    --------
    >>> history = {"round": np.array([80.0, 90.0]), "suboptimality": np.array([0.2, 0.05])}
    >>> is_upper_bound(history, 0.5), is_upper_bound(history, 0.1)
    (True, False)
    """
    return bool(follows_missing_rows(history)[relative(history, column) <= target][:1].any())


def at_most(cost: str, is_bound: bool) -> str:
    """Return the text of a cost, with the words for an upper bound if it is one."""
    return f"at most {cost}" if is_bound else cost


def resolution(histories: Iterable[History]) -> str | None:
    """Return a sentence if the runs recorded only some rounds, so that their costs to a target are too high.

    Examples
    --------
    >>> resolution([{"round": np.array([0.0, 20.0, 40.0, 45.0])}])
    'Rounds were recorded in steps of 20, so that a cost may be up to 19 rounds too high. Set record.every = 1.'
    """
    step = max(map(_step, histories), default=1)
    if step <= 1:
        return None
    return (
        f"Rounds were recorded in steps of {step}, so that a cost may be up to {step - 1} round{'s' * (step > 2)} too "
        "high. Set record.every = 1."
    )


def _step(history: History) -> int:
    """Return the rounds between two rows. The last row, and those at which a job began, may be closer to the others."""
    rounds = history["round"]
    is_regular = rounds % history.get("every", 1.0) == 0.0
    is_regular[-1] = False
    if is_regular.sum() < 2:
        is_regular[:2] = True
    steps = np.diff(rounds[is_regular])[~follows_missing_rows(history)[is_regular][1:]]
    return int(steps.min()) if steps.size else 1


def curves(histories: Sequence[History], cost: str, column: str) -> tuple[Array, Array]:
    """Return the curves of several runs at common points: costs (n_points,) and values (n_runs, n_points).

    The curves cover the costs for which all runs have rows. Test scores are interpolated between the recorded rounds.
    Other columns are for a logarithmic axis: their logarithms are interpolated, and all values are positive or NaN.

    Examples
    --------
    >>> first = {"round": np.array([0.0, 2.0]), "suboptimality": np.array([1.0, 0.01])}
    >>> second = {"round": np.array([0.0, 1.0, 2.0, 3.0]), "suboptimality": np.array([1.0, 0.5, 0.2, 0.1])}
    >>> points, values = curves([first, second], "round", "suboptimality")
    >>> points.tolist(), values.round(3).tolist()
    ([0.0, 1.0, 2.0], [[1.0, 0.1, 0.01], [1.0, 0.5, 0.2]])
    """
    is_linear = column == "test_score"
    values = [one[column] if is_linear else _positive(relative(one, column), column) for one in histories]
    if len(histories) == 1:
        return histories[0][cost], np.array(values)
    points = np.unique(np.concatenate([history[cost] for history in histories]))
    first = max((history[cost][0] for history in histories if history["round"][0] > 0.0), default=0.0)
    points = points[(first <= points) & (points <= min(history[cost][-1] for history in histories))]
    drawn = values if is_linear else map(np.log10, values)
    found = np.array([np.interp(points, history[cost], own) for history, own in zip(histories, drawn, strict=True)])
    return points, found if is_linear else np.power(10.0, found)


def _positive(values: Array, column: str) -> Array:
    if column == "consensus_distance":
        return np.where(values > 0.0, values, np.nan)  # 0 at the start, where all ranks have the same parameters
    return np.maximum(values, MIN_ERROR)


def percent(value: float) -> str:
    """Return a fraction as text with two digits.

    Examples
    --------
    >>> percent(0.256), percent(0.0004), percent(0.0), percent(1.04)
    ('26 %', '0.04 %', '0 %', '104 %')
    """
    value = 100 * max(value, 0.0)
    return f"{value:.0f} %" if value >= 10.0 else f"{value:.2g} %"
