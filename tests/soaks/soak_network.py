"""Check the invariants of gossip, exact sums and partial means on the simulated network: make soak SOAK=network.

Each seed gives a random schedule on up to 12 ranks. With --sweep (SOAK=sweep), each rank stops after each of its sends
instead, and ranks pause. A seed then selects one of N parts of these schedules, so N seeds in a row cover them all.
"""

import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from pathlib import Path

from soak_budget import Budget, above, soak_parser, within_limit

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
from schedules import PAUSED, SAMPLED, SWEPT, sample, sweep, sweep_pauses

SERIES = {
    "sweep": lambda name, n_ranks, *part: sweep(SWEPT[name], n_ranks, [None, 0], *part),
    "pauses": lambda name, n_ranks, *part: sweep_pauses(PAUSED[name], n_ranks, 3, [0.4, 1.6, 3.9], *part),
    "long pauses": lambda name, n_ranks, *part: sweep_pauses(PAUSED[name], n_ranks, 1, [35.3], *part),
    "many ranks": lambda name, n_ranks, *part: sweep_pauses(PAUSED[name], n_ranks, 1, [1.6], *part),
}
PAUSE_SIZES = [("many ranks", 8), ("long pauses", 3), ("pauses", 4), ("pauses", 3), ("pauses", 2)]
TASKS = [("sweep", name, n_ranks) for n_ranks in (5, 4, 3, 2) for name in SWEPT]
TASKS += [(kind, name, n_ranks) for kind, n_ranks in PAUSE_SIZES for name in PAUSED]


def outcome(make_run, seed):
    """Return how a run has ended, and print a violation. Return None if there is no further run."""
    try:
        run = make_run()
    except Exception as error:
        print(f"FAILED seed {seed}: {error!r}", *getattr(error, "__notes__", ()), sep="\n", flush=True)
        return "violation"
    if run is None:
        return None
    return "result" if run.error is None else "message"


def sampled_outcome(seed):
    name = list(SAMPLED)[seed % len(SAMPLED)]
    return outcome(partial(sample, name, seed), seed)


def swept_outcomes(seed, n_parts, task):
    """Return how the runs of a task's part have ended. Each one has its own limit."""
    kind, name, n_ranks = task
    runs, counts = SERIES[kind](name, n_ranks, n_parts, seed % n_parts), Counter()
    while found := within_limit(partial(outcome, partial(next, runs, None)), seed):
        counts[found] += 1
    return counts


def main():
    parser = soak_parser(__doc__)
    parser.add_argument("--sweep", action="store_true", help="stop each rank after each send, and let ranks pause")
    parser.add_argument("--every", type=above(0), default=29, metavar="N", help="number of parts of the sweep")
    options = parser.parse_args()
    counts = Counter()
    with Budget(options) as budget:
        if options.sweep:
            with ProcessPoolExecutor() as pool:
                for seed in budget.seeds():
                    counts += sum(pool.map(partial(swept_outcomes, seed, options.every), TASKS), Counter())
        else:
            counts.update(budget.in_processes(sampled_outcome))
    print(dict(counts))
    sys.exit(counts["violation"] > 0)


if __name__ == "__main__":
    main()
