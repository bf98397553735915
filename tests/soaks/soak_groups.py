"""Simulate sums over up to 1,024 ranks in groups, of which some are slow, frozen, awake again or have failed.

python tests/soaks/soak_groups.py --runs 300
"""

from __future__ import annotations

import argparse
import sys
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import numpy as np

sys.path.insert(0, str(Path(__file__).parents[1] / "protocol"))
from sum_runs import random_totals

from goco_mpi.protocol.standby import sum_messages
from goco_mpi.simulate.timed.event_queue import rare_garbage_collection

N_ROUNDS = 4


@rare_garbage_collection()
def run(seed: int) -> tuple[int, bool]:
    """Return the number of ranks of a run, and whether data were lost."""
    sum_messages.MAX_WHOLE_SIZE = 25  # so that half of the vectors are divided into parts
    n_ranks = int(2 ** np.random.default_rng(seed).uniform(1.0, 10.0))
    script = random_totals(seed, n_ranks, N_ROUNDS)
    return n_ranks, script.error is not None


def main() -> None:
    """Run the command line."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--runs", type=int, default=300)
    parser.add_argument("--seed", type=int, default=0, help="of the first run")
    options = parser.parse_args()
    largest, n_lost = 0, 0
    with ProcessPoolExecutor() as pool:
        for number, (n_ranks, lost) in enumerate(pool.map(run, range(options.seed, options.seed + options.runs)), 1):
            largest, n_lost = max(largest, n_ranks), n_lost + lost
            if number % 25 == 0:
                print(f"{number} of {options.runs} runs, up to {largest} ranks; {n_lost} lost data", flush=True)


if __name__ == "__main__":
    main()
