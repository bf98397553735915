"""The command ``goco score``: the scores of a trained model on samples with targets, beside those of a constant."""

import argparse
import json
import math
from typing import TYPE_CHECKING

from goco_mpi.cli.model_pass import ModelPass, run_command
from goco_mpi.data.tasks import notify

if TYPE_CHECKING:
    from goco_mpi.estimators.block_scores import Scores
    from goco_mpi.pieces.ranks import Ranks

TITLES = {"log_loss": "log loss", "auc": "AUC", "r2": "R2", "d2": "D2"}


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    return run_command(lambda: _Scoring(options))


class _Scoring:
    def __init__(self, options: argparse.Namespace) -> None:
        self._pass, self._as_json = ModelPass(options, "scoring", labelled=True), options.json

    def run(self, ranks: Ranks) -> None:
        """Score all rows, and print the result on rank 0. Collective."""
        from goco_mpi.estimators.block_scores import ClassScores, ClassWins, RegressionScores

        model, wins = self._pass.model, None
        sums = ClassScores(model) if model.labels else RegressionScores(model)
        self._pass.run(ranks, sums)
        ranks.from_root(sums.check)
        if isinstance(sums, ClassScores) and len(model.labels) > 2:
            wins = ClassWins(model, ranks.from_root(sums.ranking))
            self._pass.run(ranks, wins)
        if ranks.root:
            scores = sums.scores(wins) if isinstance(sums, ClassScores) else sums.scores()
            self._pass.notify()
            for text in scores.notices:
                notify(text)
            print(_as_json(scores, self._pass.n_unseen_labels) if self._as_json else _as_text(scores))


def _as_json(scores: Scores, n_unseen_labels: int) -> str:
    def finite(values: dict[str, float]) -> dict[str, float | None]:
        return {name: value if math.isfinite(value) else None for name, value in values.items()}

    counts = {"rows": scores.n_rows, "weight": scores.weight, "weighted": scores.is_weighted}
    if n_unseen_labels:
        counts["unseen_labels"] = n_unseen_labels
    return json.dumps({**counts, "model": finite(scores.model), "baseline": finite(scores.baseline)}, indent=2)


def _as_text(scores: Scores) -> str:
    def cell(name: str, value: float) -> str:
        if math.isnan(value):
            return "-"
        if name == "accuracy":
            return f"{100 * value:.2f} %"
        return f"{value:.4f}" if name in ("auc", "r2", "d2") and abs(value) < 1e6 else f"{value:.6g}"

    weights = f" with a total weight of {scores.weight:.10g}" if scores.is_weighted else ""
    lines = [f"{scores.n_rows} row{'s' * (scores.n_rows != 1)}{weights}", f"{'':8}  {'model':>12}  {'baseline':>12}"]
    for name, value in scores.model.items():
        lines.append(f"{TITLES.get(name, name):8}  {cell(name, value):>12}  {cell(name, scores.baseline[name]):>12}")
    return "\n".join([*lines, scores.explanation])
