"""Give all ranks one state at the end of gossip: the mean of the parameters, and everything else from one rank."""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.torch.equal_state import make_equal
from goco_mpi.torch.running_statistics import RunningStatistics
from goco_mpi.torch.training_state import TrainingState

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

MIN_STEADY_STEPS = 0.75
"""Part of the most steps that some rank must have made, if the result is to do without those that are coming back."""
BATCH_SIZE = 1 << 20
"""Small parameters are averaged together, up to so many numbers."""


class RankEnd(NamedTuple):
    """The place of a rank after its last step.

    Attributes
    ----------
    rank, round : int
    has_ended_loop : bool
        Whether its program has left the loop by itself, so that its schedules are at their end.
    n_steps : int
    recent : list of int
        The ranks of whose last steps it has heard.
    is_coming_back : bool
        Whether it has lately skipped many rounds.
    place : tuple of int
        How far its loop has come, if all ranks go on from the furthest place.
    """

    rank: int
    round: int
    has_ended_loop: bool
    n_steps: int
    recent: list[int]
    is_coming_back: bool = False
    place: tuple[int, ...] = ()


def choose_ranks(ends: Sequence[RankEnd], max_delay: int) -> tuple[int, list[int]]:
    """Return the rank whose state all get, and the ranks whose parameters count in the mean.

    A rank that is behind has old parameters. One that no messages have linked with the first has trained another model.

    Examples
    --------
    >>> ends = [RankEnd(0, 40, True, 40, [0, 1, 2, 3]), RankEnd(1, 99, False, 99, [1, 2])]
    >>> choose_ranks([*ends, RankEnd(2, 98, True, 90, [1, 2]), RankEnd(3, 99, False, 99, [3])], max_delay=7)
    (2, [1, 2])
    """
    steady: Sequence[RankEnd] = [end for end in ends if not end.is_coming_back]
    if max((end.n_steps for end in steady), default=-1) < MIN_STEADY_STEPS * max(end.n_steps for end in ends):
        steady = ends
    newest = max(end.round for end in steady)
    current = [end for end in steady if end.round >= newest - max_delay]
    source = max(current, key=lambda end: (len(end.recent) * 2 > len(current), end.has_ended_loop, end.n_steps))
    return source.rank, [end.rank for end in current if end is source or end.rank in source.recent]


def end_equal(
    session: Session,
    state: TrainingState,
    parameters: Sequence[torch.Tensor],
    statistics: RunningStatistics,
    ends: Sequence[RankEnd],
    max_delay: int,
) -> None:
    """Give all ranks the same state. Collective."""
    source, counted = choose_ranks(ends, max_delay)

    def mean(values: NDArray[np.float64]) -> NDArray[np.float64]:
        total = np.empty_like(values)
        session.comm.Allreduce(values if session.rank in counted else np.zeros_like(values), total)
        return total / len(counted)

    for batch in _in_batches(parameters):
        values = torch.cat([one.reshape(-1).to("cpu", torch.float64) for one in batch]).numpy()
        for one, part in zip(batch, torch.from_numpy(mean(values)).split([one.numel() for one in batch]), strict=True):
            one.copy_(part.view(one.shape))
    statistics.average(max(end.round for end in ends), mean)
    furthest = max(ends, key=lambda end: (end.place, end.rank == source))
    make_equal(session, state, (session.rank == furthest.rank,))


def _in_batches(parameters: Sequence[torch.Tensor]) -> Iterator[list[torch.Tensor]]:
    """Yield views of the parameters as real numbers. A large one is cut, so that its sum needs little memory."""
    batch: list[torch.Tensor] = []
    n_numbers = 0
    for parameter in parameters:
        whole = torch.atleast_1d(torch.view_as_real(parameter.data) if parameter.is_complex() else parameter.data)
        for part in whole.chunk(1 + whole.numel() // BATCH_SIZE):
            batch.append(part)
            if (n_numbers := n_numbers + part.numel()) >= BATCH_SIZE:
                yield batch
                batch, n_numbers = [], 0
    if batch:
        yield batch
