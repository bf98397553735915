"""The note that each rank sends to all others with its gradient, and the comparison of the notes of a step."""

import functools
import operator
import pickle
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from goco_mpi.torch.best_model import BestNote
from goco_mpi.torch.common_settings import Settings
from goco_mpi.torch.epoch_progress import ProgressReport
from goco_mpi.torch.loop_pattern import Turn
from goco_mpi.torch.sampler import SamplerReport


class StepNote(NamedTuple):
    """All that a rank contributes to a step, beside its dense gradients.

    Attributes
    ----------
    fingerprint : int or None
        That of its state. None if it has no more batches, and only accompanies the steps of the others.
    turn : Turn
    settings : Settings
    included, dense : int
    sparse : bytes
        See `goco_mpi.torch.module_gradients.ModuleGradients`.
    buffers : bytes
        The changed buffers of the leader.
    values : list of float
        Numbers for `DataParallel.mean`.
    samples : list of SamplerReport
    progress : list of ProgressReport or None
        One for each sampler.
    best : list of BestNote
        One for each `BestModel`.
    """

    fingerprint: int | None
    turn: Turn
    settings: Settings
    included: int
    dense: int
    sparse: bytes
    buffers: bytes
    values: list[float]
    samples: list[SamplerReport]
    progress: list[ProgressReport | None]
    best: list[BestNote]


def decode(notes: Mapping[int, bytes]) -> dict[int, StepNote]:
    """Return the notes in the order of the ranks."""
    return {rank: pickle.loads(notes[rank]) for rank in sorted(notes)}


def compare(notes: Mapping[int, StepNote]) -> tuple[list[int], list[int]]:
    """Return the ranks with the most frequent fingerprint, and those with another one. The lowest rank wins a tie."""
    prints = {rank: note.fingerprint for rank, note in notes.items() if note.fingerprint is not None}
    votes = Counter(prints.values())
    right = max(votes, key=votes.__getitem__, default=None)
    return [rank for rank in prints if prints[rank] == right], [rank for rank in prints if prints[rank] != right]


def dense_on_any(notes: Iterable[StepNote]) -> int:
    """Return the parameters that have a dense gradient on at least one rank."""
    return functools.reduce(operator.or_, (note.dense for note in notes), 0)
