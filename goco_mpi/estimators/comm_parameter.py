"""The parameter ``comm`` of the estimators: the ranks that it stands for, also in copies and pickles of a model."""

import copy
import enum
import os
from typing import Any, Self

from goco_mpi.errors import ArgumentError
from goco_mpi.mpi.process import launcher, rank_process
from goco_mpi.pieces.ranks import Ranks


class SavedComm(enum.Enum):
    """Takes the place of a communicator in a pickle, which must load without MPI. Pickles name this class."""

    WORLD = "world"
    SELF = "self"
    GROUP = "group"


class _Shared:
    """A communicator in the state of a model. Copies of the model share it, and a pickle only has its kind."""

    def __init__(self, comm: Any) -> None:
        self.comm = comm

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        mpi = rank_process.loaded_mpi()
        kind = "world" if self.comm == mpi.COMM_WORLD else "self" if self.comm == mpi.COMM_SELF else "group"
        return SavedComm, (kind,)


class WithComm:
    """Lets ``clone``, ``copy`` and ``pickle`` handle an estimator with a communicator, which itself allows none."""

    comm: Any

    def __sklearn_clone__(self) -> Any:
        if not _is_communicator(self.comm):
            return super().__sklearn_clone__()  # type: ignore[misc]
        without = copy.copy(self)
        without.comm = None
        model = super(WithComm, without).__sklearn_clone__()  # type: ignore[misc]
        model.comm = self.comm
        return model

    def __getstate__(self) -> Any:
        state: Any = super().__getstate__()
        return {**state, "comm": _Shared(self.comm)} if _is_communicator(self.comm) else state

    def __setstate__(self, state: dict[str, Any]) -> None:
        super().__setstate__(state)  # type: ignore[misc]
        if isinstance(self.comm, _Shared):
            self.comm = self.comm.comm
        elif self.comm is SavedComm.WORLD:
            self.comm = None
        elif self.comm is SavedComm.SELF and (mpi := rank_process.loaded_mpi()) is not None:
            self.comm = mpi.COMM_SELF


def ranks_of(model: Any) -> Ranks:
    """Return the ranks for a fit of a model, or this process alone if it cannot meet them. Collective.

    Raises
    ------
    ArgumentError
        If ``comm`` is invalid, or if the fit would miss the rows of other ranks.
    """
    comm = model.comm
    is_whole_job = comm is None or (_is_communicator(comm) and comm == rank_process.loaded_mpi().COMM_WORLD)
    if model.distributed and is_whole_job and not _has_other_ranks() and not rank_process.is_worker_process():
        launcher.refuse_torchrun()
    if comm is SavedComm.SELF or (comm is not None and comm is not SavedComm.GROUP and _size(comm) == 1):
        return Ranks()
    place = rank_process.place_without_ranks(has_comm=_is_communicator(comm), needs_others=model.distributed)
    if comm is SavedComm.GROUP and (model.distributed or (place is None and _has_other_ranks())):
        raise ArgumentError(
            "comm was a group of ranks, which a pickle does not keep. Name the ranks for this fit with "
            "set_params(comm=...): a communicator, or None for the whole job. In a search, leave out n_jobs."
        )
    if model.distributed and (reason := rank_process.lost_variables()):
        raise ArgumentError(f"distributed = True needs the rows of the other ranks, but {reason}.")
    rank_process.say_alone()
    if place is None:
        if comm is SavedComm.GROUP or (comm is None and not _has_other_ranks()):
            return Ranks()
        from goco_mpi.exact_sums.group_ranks import ranks_of_fit  # it starts MPI

        return ranks_of_fit(comm, getattr(model, "solver", None) == "goco")
    if model.distributed and (comm is not None or _has_other_ranks()):
        advice = "Call fit in the main thread of every rank, and leave out n_jobs."
        if place == "mpi4py.futures":
            advice = "Pass comm=get_comm_workers() in a task that all workers run."
        raise ArgumentError(
            f"distributed = True needs the rows of the other ranks, which a fit in {place} cannot reach. {advice} "
            "For a model of these rows alone, leave out distributed."
        )
    return Ranks()


def _has_other_ranks() -> bool:
    """Return whether the job may have several ranks. The child of a rank gets the same answer as the rank."""
    if rank_process.sees_other_ranks():
        return True
    n_ranks = launcher.inspect(dict(os.environ)).n_ranks
    if n_ranks is None:  # perhaps an unknown launcher
        return any(name.startswith(("PMI_", "PMIX_", "PALS_")) for name in os.environ)
    return n_ranks > 1


def _is_communicator(value: Any) -> bool:
    return (mpi := rank_process.loaded_mpi()) is not None and isinstance(value, mpi.Comm)


def _size(comm: Any) -> int:
    """Return the number of ranks of the parameter ``comm``, or raise an error if no fit can use it."""
    rule = "comm must be an intracommunicator of mpi4py, such as MPI.COMM_SELF, or None"
    if not _is_communicator(comm):
        raise ArgumentError(f"{rule}. Got {comm!r}.")
    if comm == rank_process.loaded_mpi().COMM_SELF:
        return 1
    if not comm or rank_process.running_mpi() is None:
        raise ArgumentError(
            "comm must be a communicator of this rank. Got one that is freed or MPI.COMM_NULL, or MPI does not run. "
            "Free it after the last fit, or name another one with set_params(comm=...)."
        )
    if comm.Is_inter():
        raise ArgumentError(f"{rule}. Got an intercommunicator. Use its Merge().")
    return int(comm.Get_size())
