"""Choose the L2 penalty in one process, by the search of the exact solver on a sample of the training rows."""

import dataclasses

import numpy as np

from goco_mpi.compute.random_streams import Purpose, stream
from goco_mpi.config.layout import lay_out
from goco_mpi.config.schema import RunConfig, replace
from goco_mpi.data.load import HeldRows, read
from goco_mpi.data.parsed_source import ParsedSource
from goco_mpi.data.problem import local_objective
from goco_mpi.data.read_rows import read_values
from goco_mpi.data.readers import open_data
from goco_mpi.data.row_numbers import select
from goco_mpi.data.run_samples import divide
from goco_mpi.data.split import Split
from goco_mpi.errors import GocoError
from goco_mpi.pieces.ranks import Ranks
from goco_mpi.pieces.terms import dense, read_only

MIN_SEARCHED_ROWS, MAX_SEARCHED_ROWS, SEARCHED_BYTES = 2000, 100_000, 1 << 28
"""The limits of the sample for the search: its rows, and their bytes times the outputs of the model."""


def searched_l2(experiment: RunConfig) -> float | None:
    """Return the penalty that ``model.search`` chooses on a sample of the training rows; None if they have no model.

    The penalty keeps its weight beside the summed loss, and so is weaker for all rows than for the sample. A table that
    needs no sample gets the folds, and so the penalty, of a run of the default method.
    """
    model = replace(experiment.model, search=True, refit=False, standard_errors=None)
    config = RunConfig(seed=experiment.seed, data=experiment.data, model=model, path=experiment.path)
    try:
        config, rows, part = _sample(config, experiment.refits)
        strength = _search(config, rows)
    except GocoError:  # the run reports it
        return None
    return None if strength is None else float(f"{strength * part:.3g}")


def _sample(config: RunConfig, refits: bool) -> tuple[RunConfig, HeldRows, float]:
    """Return the experiment of the trial, its rows as one shard, and their part of those that the saved model has."""
    with open_data(config, streaming=True, sample=True) as source:
        if source.split is None:
            config = replace(config, data=replace(config.data, shards=1, partition="in_order"))
        samples = divide(config, source, Ranks())
        n_train, fitting = samples.split.n_train, SEARCHED_BYTES // (source.row_bytes * samples.objective.n_outputs)
        n_rows = min(n_train, int(np.clip(fitting, MIN_SEARCHED_ROWS, MAX_SEARCHED_ROWS)))
        left_out = source.content.left_out if isinstance(source, ParsedSource) else 0.0
        if refits and n_rows == n_train and not left_out and source.split is None:
            config = config.with_keys({"model.refit": True})
            return config, read(source, divide(config, source, Ranks()), Ranks(), [0], [0]), 1.0
        n_fitted = n_train + samples.split.n_test * refits
        drawn = np.sort(stream(config.seed, Purpose.SAMPLE).choice(n_train, n_rows, replace=False))
        numbers = select(samples.split.train, drawn)
        weight = float(read_values(source, [numbers], "weights").sum()) if source.has_weights else n_rows
        samples.objective.unit_weight = 1.0 / weight
        split = Split(numbers, slice(0, 0), (slice(0, n_rows),))
        samples = dataclasses.replace(samples, split=split, total_weight=weight)
        return config, read(source, samples, Ranks(), [0], [0]), n_rows / n_fitted * (1.0 - left_out)


def _search(config: RunConfig, rows: HeldRows) -> float | None:
    """Take the rounds of the search until it has chosen. Its last fit is not needed."""
    layout = lay_out(replace(config, data=replace(config.data, shards=1)), 1)
    local = local_objective(rows, layout, 0)
    run = layout.method.start(np.zeros(local.n_params), layout.context(0, local, sum(rows.sizes)))
    for _ in range(config.default_rounds):
        if run.request is None or run.path()["chosen"] is not None:
            break
        run.end_round(read_only(dense(run.term(0))))
    chosen: float | None = run.path()["chosen"]
    return chosen
