"""Compare the whole state of all ranks, and make it equal: at the start and at the end of a training."""

import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import numpy as np
import torch

from goco_mpi.errors import InputError, RunError
from goco_mpi.torch import tensor_bytes
from goco_mpi.torch.training_state import Key, TrainingState

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

BATCH_BYTES = 2**22
"""Small tensors are sent together, up to this size."""
LIKELY_CAUSES = (
    "Likely causes: optimizer.step() was skipped on some ranks; gradients, parameters or the learning rate were "
    "changed with a rank's own data, counter or random numbers; the nodes have different processors."
)


def say(message: str) -> None:
    """Print a notice. It is no warning, as a filter could turn that into an error on only some ranks."""
    sys.stderr.write(f"goco: {message}\n")
    sys.stderr.flush()


def say_repaired(names: list[str], rank: int, when: str) -> None:
    """Print which tensors of a rank were overwritten."""
    more = f" and {len(names) - 1} more tensors" if len(names) > 1 else ""
    what = f"{names[0]}{more}" if names else "the optimizer"
    say(f"{what} of rank {rank} differed {when}. The rank has received the state of the others. {LIKELY_CAUSES}")


def values_for(purpose: str, pairs: Sequence[tuple[str, Any]]) -> list[Any]:
    """Return the values of pairs of a purpose and a value.

    Raises
    ------
    RunError
        If a pair has another purpose.
    """
    for other, _ in pairs:
        if other != purpose:
            raise RunError(
                f"All ranks must make the same collective calls. Got {purpose} here, and {other} elsewhere. A late "
                "rank skips batches, so log a value with sync_dist=True in every batch, or without that option."
            )
    return [value for _, value in pairs]


def copy_from_root(session: Session, state: TrainingState) -> None:
    """Give all ranks the module and the optimizers of rank 0. Collective.

    Raises
    ------
    InputError
        On all ranks, if their parameters have different shapes or types.
    """
    own = list(map(_description, state.trained.parameters))
    first = session.from_root(lambda: own)

    def compare() -> None:
        names = [*state.trained.names, "the next parameter"]
        for name, here, there in zip(names, [*own, "missing"], [*first, "missing"], strict=False):
            if here != there:
                raise InputError(
                    f"module must be the same on all ranks, but {name} is {there} on rank 0, "
                    f"and {here} on rank {session.rank}."
                )

    session.on_all_ranks(compare)
    make_equal(session, state, (session.root,), with_followers=False)


def _description(parameter: torch.Tensor) -> str:
    gradients = "" if parameter.grad_dtype == parameter.dtype else f" with grad_dtype {parameter.grad_dtype}"
    return f"{tuple(parameter.shape)} of {parameter.dtype}{gradients}"


def make_equal(
    session: Session,
    state: TrainingState,
    claim: tuple[int, ...],
    preference: tuple[int, ...] = (),
    with_followers: bool = True,
    keeps_epoch: bool = False,
) -> None:
    """Give all ranks the state of one of them. Collective.

    Parameters
    ----------
    session : Session
    state : TrainingState
    claim : tuple of int
        The ranks with the highest claim should have the same tensors. If not, the most frequent ones count.
    preference : tuple of int
        Chooses among the ranks with these tensors. After it, the lowest rank is chosen.
    with_followers, keeps_epoch : bool
        See `TrainingState`.
    """
    from goco_mpi.mpi.membership.large_messages import broadcast

    comm = session.comm
    if comm.Get_size() == 1:
        return
    own = {key: tensor_bytes.checksum(tensor) for key, tensor in state.tensors().items()}
    session.barrier()  # which does not use the core
    claims, preferences, checksums = zip(*comm.allgather((claim, preference, own)), strict=True)
    candidates = {rank: tuple(checksums[rank].items()) for rank, one in enumerate(claims) if one == max(claims)}
    votes = Counter(candidates.values())
    source = max(candidates, key=lambda rank: (votes[candidates[rank]], preferences[rank]))
    is_source = comm.Get_rank() == source
    settings = broadcast(comm, state.settings(with_followers) if is_source else None, source)
    sizes = state.sizes() if is_source else state.take_settings(settings, keeps_epoch)
    tensors, changed = state.tensors(), []
    right = checksums[source]
    for keys in _in_batches({key: sizes[key] for key in right if any(its.get(key) != right[key] for its in checksums)}):
        parts: list[Any] = [tensor_bytes.bytes_of(tensors[key]) for key in keys] if is_source else [None]
        content = broadcast(comm, np.concatenate(parts) if len(parts) > 1 else parts[0], source)
        for key in keys:
            if own.get(key) != right[key] and key in tensors:
                tensor_bytes.overwrite(tensors[key], content[: sizes[key]])
                changed.append(state.name_of(key))
            content = content[sizes[key] :]
    if comm.Get_rank() == next((rank for rank in candidates if candidates[rank] != candidates[source]), None):
        say_repaired(changed, session.rank, "at the end")


def _in_batches(sizes: Mapping[Key, int]) -> Iterator[list[Key]]:
    batch: list[Key] = []
    n_bytes = 0
    for key, size in sizes.items():
        if batch and n_bytes + size > BATCH_BYTES:
            yield batch
            batch, n_bytes = [], 0
        batch.append(key)
        n_bytes += size
    if batch:
        yield batch
