"""A table of insurance claims with exposures, its optimum, and a simulated run on it."""

import numpy as np
import pandas as pd
from newton_oracle import newton

from goco_mpi.config.reading import parse_config
from goco_mpi.data.decisions import decided
from goco_mpi.record.run_directory import write_run
from goco_mpi.simulate.simulated_rounds import simulate_experiment

KEYS = {"target": "y", "exposure": "years", "offset": "bonus", "test_fraction": 0.0}


def claims(n_rows=600):
    rng = np.random.default_rng(0)
    region, years, bonus = rng.integers(4, size=n_rows), rng.uniform(200, 3000, n_rows), rng.normal(0, 0.3, n_rows)
    table = pd.DataFrame({"region": np.array(list("ABCD"))[region], "x": rng.normal(size=n_rows).round(2)})
    table = table.assign(years=years.round(), bonus=bonus.round(2))
    return table.assign(y=rng.poisson(years * np.exp(-7.0 + 0.2 * region + 0.3 * table.x + bonus)))


def expected_counts(table, kind="poisson"):
    x = pd.get_dummies(table[["region", "x"]], dtype=float).to_numpy()
    offsets = (np.log(table.years) + table.bonus).to_numpy()
    return np.exp(x @ newton(kind, x, table.y.to_numpy(float), offsets) + offsets)


def simulated(directory, table, data, model, **tables):
    """Write the table and the directory of a run on it; return that directory and the outcome."""
    if table is not None:
        table.to_csv(directory / "t.csv", index=False)
    data, model = {"source": str(directory / "t.csv"), **data}, {"search": False, "scaled_penalty": False, **model}
    config = decided(parse_config({"data": data, "model": model, **tables}), is_study=True)
    outcome = simulate_experiment(config, 3)
    write_run(directory / "run", config, {"n_ranks": 3}, outcome, force=True)
    return directory / "run", outcome
