"""The short fits in this process by which ``goco init`` chooses keys for other methods than the default one."""

import contextlib
import dataclasses
import io
from typing import Any

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig, replace
from goco_mpi.config.switches import EDITION
from goco_mpi.data.first_look import FirstLook
from goco_mpi.data.load import HeldRows, read
from goco_mpi.data.problem import local_objective
from goco_mpi.data.read_rows import read_values
from goco_mpi.data.readers import open_data
from goco_mpi.data.row_numbers import select
from goco_mpi.data.run_samples import divide
from goco_mpi.data.split import Split
from goco_mpi.data.tasks import notify
from goco_mpi.errors import GocoError
from goco_mpi.linear.objectives import is_regression
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.pieces.terms import dense, read_only

TRIAL_ROUNDS, TRIAL_RANKS = 20, 8
MAX_TRIAL_SIZE = 10**7
"""Largest product of rows, features and classes for which a trial takes a few seconds."""
MIN_SEARCHED_ROWS, MAX_SEARCHED_ROWS, SEARCHED_BYTES = 2000, 100_000, 1 << 28
"""The limits of the sample for the search: its rows, and their bytes times the outputs of the model."""


def needs_momentum(found: FirstLook, method: dict[str, Any], l2: float | None) -> bool:
    """Return whether a classifier does not converge in a short simulation. Momentum slows down those that do."""
    from goco_mpi.simulate.simulated_rounds import simulate_experiment

    if is_regression(found.model) or found.left_out or _size(found) > MAX_TRIAL_SIZE:
        return False
    model = {"kind": found.model, "l2": l2}
    trial = parse_config({"edition": EDITION, "rounds": TRIAL_ROUNDS, "model": model, "method": method})
    try:
        with contextlib.redirect_stderr(io.StringIO()):  # the run itself prints the notices about its data
            return simulate_experiment(replace(trial, data=found.config), TRIAL_RANKS).converged is False
    except GocoError:  # such as too few rows for these ranks
        return False


def searched_l2(found: FirstLook, standardize: bool) -> float | None:
    """Return the penalty that ``model.search`` chooses on a sample of the training rows; None if they have no model.

    The penalty keeps its weight beside the summed loss, and so is weaker for all rows than for the sample.
    """
    config = parse_config({"edition": EDITION, "model": {"kind": found.model, "search": True, "refit": False}})
    config = replace(config, data=replace(found.config, standardize=standardize))
    if _size(found) > MAX_TRIAL_SIZE:
        notify("choosing the penalty on a sample of the rows.")
    try:
        with contextlib.redirect_stderr(io.StringIO()):
            rows, part = _sample(config)
            strength = _search(config, rows)
    except GocoError:  # the run reports it
        return None
    return None if strength is None else float(f"{strength * part * (1.0 - found.left_out):.2g}")


def _size(found: FirstLook) -> int:
    return found.n_samples * found.n_features * max(len(found.labels), 2)


def _sample(config: RunConfig) -> tuple[HeldRows, float]:
    """Return random training rows as one shard, and their part of the training rows that were read."""
    with open_data(config, streaming=True, sample=True) as source:
        if source.split is None:
            config = replace(config, data=replace(config.data, shards=1, partition="in_order"))
        samples = divide(config, source, Ranks())
        n_train, fitting = samples.split.n_train, SEARCHED_BYTES // (source.row_bytes * samples.objective.n_outputs)
        n_rows = min(n_train, int(np.clip(fitting, MIN_SEARCHED_ROWS, MAX_SEARCHED_ROWS)))
        drawn = np.sort(stream(config.seed, Purpose.SAMPLE).choice(n_train, n_rows, replace=False))
        numbers = select(samples.split.train, drawn)
        weight = float(read_values(source, [numbers], "weights").sum()) if source.has_weights else n_rows
        samples.objective.unit_weight = 1.0 / weight
        split = Split(numbers, slice(0, 0), (slice(0, n_rows),))
        samples = dataclasses.replace(samples, split=split, total_weight=weight)
        return read(source, samples, Ranks(), [0], [0]), n_rows / n_train


def _search(config: RunConfig, rows: HeldRows) -> float | None:
    """Take the rounds of the search until it has chosen. Its last fit is not needed."""
    layout = lay_out(replace(config, data=replace(config.data, shards=1)), 1)
    local = local_objective(rows, layout, 0)
    run = layout.method.start(np.zeros(local.n_params), layout.context(0, local, sum(rows.sizes)))
    for _ in range(config.rounds):
        if run.request is None or run.path()["chosen"] is not None:
            break
        run.end_round(read_only(dense(run.term(0))))
    chosen: float | None = run.path()["chosen"]
    return chosen
