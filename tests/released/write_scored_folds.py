"""Write a search on bins and a pair, whose folds go by time, with the release that is installed::

    mpiexec -n 1 python tests/released/write_scored_folds.py tests/released/files-solver-N.tar.xz

N is its ``SOLVER_VERSION``. The archive has the ``finished`` run, and one that was ``stopped`` in its search.
"""

import numpy as np
import pandas as pd

import goco_mpi

EXPERIMENT = {
    "edition": 3,
    "data": {"source": "t.csv", "target": "y", "time": "day", "bins": {"day": 8}, "pairs": [["day", "shop"]]},
    "model": {"kind": "least_squares", "search": True},
}
ROUNDS = 60

if __name__ == "__main__":
    from write_files import archived

    with archived():
        rng, day = np.random.default_rng(0), np.arange(240)
        table = pd.DataFrame({"day": day, "shop": rng.choice(["a", "b", "c"], 240), "x": rng.normal(size=240).round(2)})
        table.assign(y=(day / 40 + table.x + rng.normal(size=240)).round(2)).to_csv("t.csv", index=False)
        goco_mpi.train(EXPERIMENT, out="finished")
        goco_mpi.train(EXPERIMENT | {"rounds": ROUNDS}, out="stopped")
