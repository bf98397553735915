"""The keys that change with the number of ranks in a scaling study, for sweeps and job scripts."""

from goco_mpi.config.data_source import SYNTHETIC
from goco_mpi.config.keys import value_of
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError

SCALINGS = ("strong", "weak")


def times_per_rank(is_simulated: bool) -> tuple[str, ...]:
    """Return the keys that give the time of a gradient, whatever the number of a rank's rows is."""
    return ("inject.work_s", "simulate.gradient_s") if is_simulated else ("inject.work_s",)


def scaled(config: RunConfig, scaling: str | None, n_ranks: int, is_simulated: bool = False) -> dict[str, float]:
    """Return the keys that change an experiment for one rank to one of a scaling study.

    Weak scaling multiplies samples and shards by the number of ranks. Strong scaling divides `times_per_rank` by it,
    as each rank has that part of the data. A model of the user keeps its rows, and only gets more batches.

    Raises
    ------
    InputError
        If the data cannot grow, or the batch of a model of the user would.
    """
    if scaling is None:
        return {}
    if scaling == "strong":
        if config.model.is_own and config.method.batch_size is not None and config.data.shards is None:
            raise InputError(
                "Strong scaling of a model of your own needs data.shards, as each shard has a batch. Set it to a "
                "multiple of all numbers of ranks."
            )
        times = {key: value_of(config, key) / n_ranks for key in times_per_rank(is_simulated)}
        return {key: float(f"{seconds:g}") for key, seconds in times.items() if seconds}
    if config.model.is_own:
        return _with_more_batches(config, n_ranks, is_simulated)
    if config.data.source not in SYNTHETIC:
        raise InputError(
            "Weak scaling needs generated data, such as data.source = 'synthetic_regression'. "
            f"Got {config.data.source!r}."
        )
    n_samples = config.data.synthetic.n_samples * n_ranks
    return {"data.synthetic.n_samples": n_samples, "data.shards": config.data.n_shards * n_ranks}


def _with_more_batches(config: RunConfig, n_ranks: int, is_simulated: bool) -> dict[str, float]:
    """Return the keys with which each rank computes as many rows per round as a single one, in the same time."""
    if config.method.batch_size is None:
        raise InputError("Weak scaling of a model of your own needs method.batch_size, as its data cannot grow.")
    of_equal_part = {"simulate.gradient_s": float(f"{config.simulate.gradient_s / n_ranks:g}")} if is_simulated else {}
    return {"data.shards": config.data.n_shards * n_ranks, **of_equal_part}
