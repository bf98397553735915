"""Runs and fits on files, with ranks that are frozen or killed while they load: make soak SOAK=loading.

Each start of mpiexec has 2 to 16 ranks, which load some sorted tables in many small blocks. From outside a random rank
is frozen now and then, and one rank stops within a random step of its loading. In half of the runs the others
give up on it. In most runs the nodes count as unequal, and sometimes a rank as a slow reader. scikit-learn judges each
model.

With --kills (Open MPI 5), a rank is killed within such a step. The job must then end with a message.
"""

import itertools
import os
import signal
import sys
import time
from pathlib import Path

import freezing_starts
import numpy as np

sys.path.insert(0, str(Path(__file__).parents[1] / "support"))
import unequal_nodes

N_ROWS, L2 = 3000, 0.01


def write_table(rng, folder):
    """Write a table in a random format; return its path, its features and the table."""
    import pandas as pd

    x, words = rng.normal(size=N_ROWS).round(3), np.sort(rng.integers(60, size=N_ROWS))
    table = pd.DataFrame({"x": np.where(rng.random(N_ROWS) < 0.1, np.nan, x), "word": [f"w{k:02}" for k in words]})
    features = np.column_stack([table.x.fillna(table.x.mean()), table.x.isna(), pd.get_dummies(table.word)])
    table = table.assign(weight=rng.integers(1, 4, N_ROWS), y=(x + words % 3 + rng.logistic(size=N_ROWS) > 1) * 1)
    path = folder / str(rng.choice(["t.csv", "t.csv.gz", "t.parquet"]))
    row_group_size = int(rng.choice([50, 700, N_ROWS]))
    if path.suffix == ".parquet":
        table.to_parquet(path, row_group_size=row_group_size)
    else:
        table.to_csv(path, index=False)
    return path, features.astype(float), table


def expected_coefficients(rng, folder):
    """Write a table; return its path, and the coefficients of scikit-learn with their C."""
    from sklearn.linear_model import LogisticRegression

    path, features, table = write_table(rng, folder)
    model = LogisticRegression(C=1.0 / (L2 * table.weight.sum()), tol=1e-10, max_iter=1000)
    return str(path), model.fit(features, table.y, table.weight).coef_[0], model.C


def train(seed: int, n_runs: int, kills: bool) -> None:
    """Load and train several times."""
    import goco_mpi
    from goco_mpi.data import parsed_source, readers, row_size, slow_readers, split
    from goco_mpi.data.files import text_files
    from goco_mpi.data.readers.tables import TableSource
    from goco_mpi.data.tables import parquet_files
    from goco_mpi.mpi.membership import timely_ranks
    from goco_mpi.mpi.session import Session

    rng, leave_out_slow = np.random.default_rng(seed), slow_readers.leave_out_slow_readers
    readers.SMALL_BYTES, text_files.BLOCK_BYTES, parsed_source.SENT_BLOCKS, split.SPAN_ROWS = 0, 500, 3, 256
    parquet_files.PART_CELLS, parquet_files.MIN_PART_ROWS, row_size.ALWAYS_TILED_COLUMNS = 100, 1, 1
    plan = {}

    def with_stop(function):
        def step(*arguments):
            if next(plan["steps"]) == 0 and plan["is_stopped"]:
                if kills:
                    os.kill(os.getpid(), signal.SIGKILL)
                time.sleep(0.5)
            return function(*arguments)

        return step

    def with_slow_reader(group, source):
        source.reading_s = [100.0 if rank == plan["slow"] else 1.0 for rank in group.on_time]
        leave_out_slow(group, source)

    for owner, name in (TableSource, "parse"), (TableSource, "encode"), (timely_ranks.TimelyRanks, "exchange"):
        setattr(owner, name, with_stop(getattr(owner, name)))
    slow_readers.leave_out_slow_readers = with_slow_reader
    timely_ranks.TimelyRanks._overdue = lambda _, awaited, waited_s, __: awaited if waited_s > plan["wait_s"] else set()
    with Session() as session:
        folder = Path(os.environ["GOCO_SOAK_FOLDER"])
        for run in freezing_starts.runs(session.comm, n_runs):
            of_table = np.random.default_rng([seed, run])
            path, expected, strength = session.from_root(lambda: expected_coefficients(of_table, folder))  # noqa: B023
            stopped, slow = rng.choice(session.size, 2, replace=False).tolist()
            n_steps = 60 // session.size + 4  # fewer than a rank takes: each table has 60 blocks or more
            plan |= {"steps": itertools.count(-int(rng.integers(n_steps))), "is_stopped": session.rank == stopped}
            plan["slow"] = slow if rng.random() < 0.4 else None
            plan["wait_s"] = np.inf if kills or rng.random() < 0.5 else 0.1
            slowness, rows_dominate = unequal_nodes.drawn([seed, run], session.size)
            if kills:  # the rank must reach its step
                slowness[stopped] = 1.0
            unequal_nodes.pretend(slowness[session.rank], rows_dominate)
            parsed_source.TASK_BYTES = int(rng.choice([100, 1 << 22]))
            data = {"source": path, "target": "y", "weights": "weight"}
            if kills or rng.random() < 0.7:
                data |= {"test_fraction": 0.0, "partition": str(rng.choice(["in_order", "iid"]))}
                model = {"kind": "logistic", "l2": L2, "scaled_penalty": False}
                found = goco_mpi.train({"data": data, "model": model}).x[:-1]
            else:
                del data["target"]
                found = goco_mpi.LogisticRegression(C=strength, tol=1e-8).fit(data, "y").coef_[0]
            np.testing.assert_allclose(found, expected, atol=1e-5)
            assert len(set(session.gather(found.tobytes()))) == 1, "the ranks differ"


if __name__ == "__main__":
    freezing_starts.main(str(__doc__), train, runs_per_start=10, survives_kill=False)
