"""All solvers on simulated ranks that round differently, and are late or frozen: make soak SOAK=schedules."""

import sys
from collections import Counter
from pathlib import Path

from soak_budget import Budget, soak_parser

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
from mixed_ranks import judge
from small_problems import PROBLEMS

LIMIT_S = 600
"""Of one run, which may simulate 40 ranks."""


def outcome(seed):
    """Return how the schedule of a seed has ended, and print its error."""
    names = [list(PROBLEMS)[number % len(PROBLEMS)] for number in (seed, seed // len(PROBLEMS))]
    try:
        return "right, as mixed ranks" if judge(seed, names) else "right, as equal ranks"
    except Exception as error:
        print(f"FAILED seed {seed}: {names} {repr(error)[:300]}", flush=True)
        return "wrong"


if __name__ == "__main__":
    with Budget(soak_parser(__doc__).parse_args()) as budget:
        counts = Counter(budget.in_processes(outcome, LIMIT_S))
    print(dict(counts))
    sys.exit(counts["wrong"] > 0)
