"""Refuse to keep the runs of a sweep if a model of the user now has other data or first parameters."""

from collections.abc import Iterable

from goco_mpi.config.compatibility import with_ranks
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.errors import InputError
from goco_mpi.record.data_identity import DataIdentity, identity_in
from goco_mpi.record.run_directory import RunRecord
from goco_mpi.simulate.sweeps.sweep_file import Member


def check_same_models(finished: Iterable[tuple[Member, RunRecord]]) -> None:
    """Build each different model of some members again, and raise an `InputError` if it is not the recorded one."""
    built: dict[str, DataIdentity] = {}
    for member, record in finished:
        if member.config is None or not member.config.model.is_own or (before := identity_in(record.run)) is None:
            continue
        config = with_ranks(member.config, member.workers)
        if (key := repr((config.model, config.data, config.seed))) not in built:
            built[key] = OwnProblem(config).identity
        if subject := difference(before, built[key]):
            raise InputError(
                f"{config.model.kind!r} builds another model than in the run {str(record.path)!r}: {subject} differ. "
                "Restore its data, or choose another --out."
            )
