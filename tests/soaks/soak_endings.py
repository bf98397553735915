"""Jobs in which a rank freezes at a random moment in or after loading: make soak SOAK=endings.

The rank wakes up at another moment, or never. Each job must end, and leave the model of scikit-learn on disk. With the
default method that has the bits of a calm run on equal nodes, although most jobs count theirs as unequal. --table
instead tries each entry, two ranks and three moments.
"""

import functools
import itertools
import shutil
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
from soak_budget import Budget, soak_parser

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
import unequal_nodes
from frozen_jobs import COMMANDS, LIMIT_S, Job

EXACT = "lbfgs", "train", "minimize", "fit", "fit_file", "fit_path", "sums"
ENTRIES = *EXACT, "goco", "goco_exact", "fit_goco", "means"


def drawn(seed, entries):
    """Return the entry, the number of ranks, and the arguments of the freeze."""
    rng = np.random.default_rng(seed)
    n_ranks, moment = int(rng.integers(3, 5)), str(rng.choice(["early", "late", "end", "end"]))
    pause_s = rng.choice([0.0, round(rng.uniform(0.1, LIMIT_S + 3.0), 2)], p=[0.4, 0.6])
    entry, rank = str(rng.choice(entries)), int(rng.integers(n_ranks))
    n_calls = int(5000 ** rng.random())
    loads_without_it = entry in (*COMMANDS, "train") or (entry == "fit_file" and rank > 0)
    moment = "parsing" if loads_without_it and rng.random() < 0.5 else moment
    return entry, n_ranks, rank, moment, n_calls, float(pause_s)


def main():
    parser = soak_parser(__doc__)
    parser.add_argument("--entries", nargs="+", default=ENTRIES)
    parser.add_argument("--table", action="store_true")
    parser.add_argument("--mpiexec", default="mpiexec")
    options = parser.parse_args()
    mpiexec, scratch = options.mpiexec.split(), Path(tempfile.mkdtemp(prefix="goco-endings-"))
    table = list(itertools.product(options.entries, [4], [0, 2], ["early", "late", "end"], [0], [0]))
    if options.table:
        options.runs = options.runs or len(table)

    @functools.cache
    def calm_model(entry, n_ranks):
        job = Job(mpiexec, Path(tempfile.mkdtemp(dir=scratch)), entry, "none", "never", n_ranks=n_ranks)
        assert job.wait() == 0, job.log
        return job.model()

    def passes(seed):
        case = table[seed % len(table)] if options.table else drawn(seed, options.entries)
        entry, n_ranks, rank, *freeze = case
        nodes = unequal_nodes.variable(*unequal_nodes.drawn(seed, n_ranks))
        job = Job(["env", nodes, *mpiexec], Path(tempfile.mkdtemp(dir=scratch)), entry, rank, *freeze, n_ranks=n_ranks)
        try:
            code, (mark,) = job.wait(), job.directory.glob("frozen-*")
            seconds = time.time() - mark.stat().st_mtime
            if not freeze[-1] or "ends without" in job.log:
                job.check_end_without(rank)
            else:
                assert code == 0, job.log
            job.check_model()
            assert entry not in COMMANDS or "provisional" not in job.result
            assert entry not in EXACT or np.array_equal(job.model(), calm_model(entry, n_ranks)), "other bits"
        except Exception as error:
            print(
                f"FAILED seed {seed} {case} with {nodes} in {job.directory}: {type(error).__name__}: {error}",
                flush=True,
            )
            return False
        print(f"seed {seed} {case}: code {code}, {seconds:.1f} s after the freeze in {mark.read_text()}", flush=True)
        return True

    with Budget(options) as budget:
        n_passed = sum(budget.in_threads(passes, 2))  # the jobs mostly wait
    print(f"{n_passed} of {budget.n_runs} jobs passed")
    if n_passed < budget.n_runs:
        sys.exit(1)
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
