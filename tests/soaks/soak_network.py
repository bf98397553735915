"""Check the invariants of gossip, exact sums and partial means on the simulated network.

python tests/soaks/soak_network.py --sweep
python tests/soaks/soak_network.py --runs 20000
"""

import argparse
import itertools
import sys
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "protocol"))
from schedules import PAUSED, SAMPLED, SWEPT, sample, sweep, sweep_pauses

RUNS = {
    "sweep": lambda name, n_ranks, every: sweep(SWEPT[name], n_ranks, [None, 0], every),
    "pauses": lambda name, n_ranks, every: sweep_pauses(PAUSED[name], n_ranks, 3, [0.4, 1.6, 3.9], every),
    "long pauses": lambda name, n_ranks, every: sweep_pauses(PAUSED[name], n_ranks, 1, [35.3], every),
    "many ranks": lambda name, n_ranks, every: sweep_pauses(PAUSED[name], n_ranks, 1, [1.6], every),
    "sample": lambda name, seed, _: [sample(name, seed)],
}


def outcomes(task, every):
    """Return how the runs of a task have ended, and print a violation."""
    (kind, name), number = task
    try:
        runs = RUNS[kind](name, number, every)
        return Counter("result" if run.error is None else "message" for run in runs)
    except Exception as error:
        print(repr(error), *getattr(error, "__notes__", ()), sep="\n", flush=True)
        return Counter(["violation"])


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sweep", action="store_true", help="stop each rank after each send, and let ranks pause")
    parser.add_argument("--every", type=int, default=1, metavar="N", help="make only each N-th run of the sweep")
    parser.add_argument("--runs", type=int, default=20_000, help="random schedules on up to 12 ranks")
    options = parser.parse_args()
    if options.sweep:
        tasks = [(("sweep", name), n_ranks) for n_ranks in (5, 4, 3, 2) for name in SWEPT]
        sizes = [("many ranks", 8), ("long pauses", 3), ("pauses", 4), ("pauses", 3), ("pauses", 2)]
        tasks += [((kind, name), n_ranks) for kind, n_ranks in sizes for name in PAUSED]
    else:
        tasks = [(("sample", name), seed) for seed, name in zip(range(options.runs), itertools.cycle(SAMPLED))]
    with ProcessPoolExecutor() as pool:
        of_tasks = pool.map(outcomes, tasks, itertools.repeat(options.every), chunksize=1 if options.sweep else 50)
        counts = sum(of_tasks, Counter())
    print(dict(counts))
    sys.exit(counts["violation"] > 0)


if __name__ == "__main__":
    main()
