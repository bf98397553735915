"""The keys that change with the number of ranks in a scaling study, for sweeps and job scripts."""

from __future__ import annotations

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
    as each rank has that part of the data.

    Raises
    ------
    InputError
        If the data cannot grow.
    """
    if scaling is None:
        return {}
    if scaling == "strong":
        times = {key: value_of(config, key) / n_ranks for key in times_per_rank(is_simulated)}
        return {key: float(f"{seconds:g}") for key, seconds in times.items() if seconds}
    if config.data.source not in SYNTHETIC:
        raise InputError(
            "Weak scaling needs generated data, such as data.source = 'synthetic_regression'. "
            f"Got {config.data.source!r}."
        )
    n_samples = config.data.synthetic.n_samples * n_ranks
    return {"data.synthetic.n_samples": n_samples, "data.shards": config.data.n_shards * n_ranks}
