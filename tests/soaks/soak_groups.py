"""Simulate sums over up to 1,024 ranks in groups, of which some are slow, frozen, awake again or have failed.

make soak SOAK=groups
"""

import sys
from pathlib import Path

import numpy as np
from soak_budget import Budget, soak_parser

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
from sum_runs import random_totals

from goco_mpi.exact_sums.rules import sum_messages
from goco_mpi.simulate.timed.event_queue import rare_garbage_collection

N_ROUNDS = 4
LIMIT_S = 600
"""Of one run, which may simulate 1,024 ranks."""


@rare_garbage_collection()
def run(seed: int) -> tuple[int, bool]:
    """Return the number of ranks of a run, and whether data were lost."""
    sum_messages.MAX_WHOLE_SIZE = 25  # so that half of the vectors are divided into parts
    n_ranks = int(2 ** np.random.default_rng(seed).uniform(1.0, 10.0))
    script = random_totals(seed, n_ranks, N_ROUNDS)
    return n_ranks, script.error is not None


def main() -> None:
    """Run the command line."""
    with Budget(soak_parser(__doc__).parse_args()) as budget:
        sizes, losses = zip(*budget.in_processes(run, LIMIT_S), strict=True)
    print(f"up to {max(sizes)} ranks; {sum(losses)} runs lost data")


if __name__ == "__main__":
    main()
