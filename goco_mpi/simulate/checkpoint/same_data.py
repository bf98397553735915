"""Identify the data of a simulation, and refuse to continue it with other rows."""

from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.config.schema import RunConfig
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.data.problem import PooledProblem
from goco_mpi.errors import InputError
from goco_mpi.linear import checksums
from goco_mpi.record.data_identity import DataIdentity

NEW_SIMULATION = "start a new simulation: in another --out, or in the same one with --force instead of --resume."


def identity_of(config: RunConfig, problem: PooledProblem | OwnProblem) -> DataIdentity | None:
    """Return the identity of the data; None if the experiment alone determines them."""
    if isinstance(problem, OwnProblem):
        return problem.identity
    if config.data.source in NO_PATHS:
        return None
    prepared = problem.preparation
    names = [None if array is None else array.tolist() for array in (prepared.labels, prepared.feature_names)]
    scaling = [array for array in (prepared.shift, prepared.scale) if array is not None]
    checksum = checksums.of_arrays(scaling, (names, checksums.of_rows(problem.train), checksums.of_rows(problem.test)))
    n_rows = problem.train.n_rows + problem.test.n_rows
    return DataIdentity(f"{checksum:08x}", n_rows, len(problem.start), expands_tables=False)


def check_same_data(config: RunConfig, before: DataIdentity | None, now: DataIdentity | None) -> None:
    """Raise an `InputError` if a simulation began with other data."""
    if before is None or now is None:
        return
    if config.model.is_own:
        if subject := difference(before, now):
            raise InputError(
                f"model.kind = {config.model.kind!r} must build the same model as when the run began, but {subject} "
                f"differ. Restore its data, or {NEW_SIMULATION}"
            )
    elif before.checksum != now.checksum:
        got = now.n_rows if now.n_rows != before.n_rows else "as many, with other values, order or names"
        raise InputError(
            f"data.source {config.data.source!r} must have the same data as when the run began: {before.n_rows} rows. "
            f"Got {got}. Restore the data of that run, or {NEW_SIMULATION}"
        )
