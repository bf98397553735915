"""Jobs in which a host freezes, loses its mount or is cut off, at a random moment: make soak SOAK=hosts.

Each job must end, leave the model of scikit-learn on disk, and name no other host than the faulty one.
"""

import shutil
import sys
import tempfile
from pathlib import Path

import numpy as np
from soak_budget import Budget, soak_parser

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
from frozen_jobs import HostJob
from host_faults import FAULTS

OF_ROUNDS = "early", "late", "end"
OF_RUNS = "parsing", "loading", "loaded", *OF_ROUNDS, "evaluation"
MOMENTS = {
    "lbfgs": OF_RUNS,
    "train": OF_RUNS,
    "two_fits": ("first fit", "parsing", "loaded", "opening", *OF_ROUNDS, "second fit"),
    "means": OF_ROUNDS,
}


def drawn(seed, layouts):
    """Return the entry, the hosts, the fault, the rank on which it begins, and its moment."""
    rng = np.random.default_rng(seed)
    entry = str(rng.choice(list(MOMENTS), p=[0.3, 0.15, 0.35, 0.2]))
    hosts = str(rng.choice(layouts))
    rank = int(rng.choice([0, rng.integers(1, len(hosts))]))
    return entry, hosts, str(rng.choice(FAULTS)), rank, str(rng.choice(MOMENTS[entry])), int(5000 ** rng.random())


def main():
    parser = soak_parser(__doc__)
    parser.add_argument("--hosts", nargs="+", default=["abc", "abc", "abcd", "abcab"])
    parser.add_argument("--mpiexec", default="mpiexec")
    options = parser.parse_args()
    scratch = Path(tempfile.mkdtemp(prefix="goco-hosts-"))

    def passes(seed):
        case = drawn(seed, options.hosts)
        job = HostJob(options.mpiexec.split(), scratch / str(seed), *case)
        try:
            job.check()
        except Exception as error:
            print(f"FAILED seed {seed} {case} in {job.directory}: {type(error).__name__}: {error}", flush=True)
            return False
        print(f"seed {seed} {case}: code {job.process.returncode}", flush=True)
        return True

    with Budget(options) as budget:
        n_passed = sum(budget.in_threads(passes, 3))  # the jobs mostly wait
    print(f"{n_passed} of {budget.n_runs} jobs passed")
    if n_passed < budget.n_runs:
        sys.exit(1)
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
