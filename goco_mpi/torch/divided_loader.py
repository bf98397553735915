"""Divide the draws of any sampler or batch sampler of a ``DataLoader`` between the ranks."""

import contextlib
import copy
import itertools
import random
import re
import zlib
from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import torch
from torch.utils.data import BatchSampler, DataLoader, IterableDataset, RandomSampler, SequentialSampler

from goco_mpi.torch.dataset_check import DatasetCheck, are_alike
from goco_mpi.torch.sampler import Sampler

MAX_NESTING = 4
N_COMPARED = 256
"""Draws at the start of an epoch that the ranks compare."""


class DividedDraws:
    """Gives the samples or batches of a sampler to the ranks in turn. The first ones fill up the last turn.

    The global generators of random numbers differ between ranks, as a late rank skips batches. So they have a common
    seed while the sampler draws an epoch. A sampler without a length may not end, and is read as the loop needs it.
    """

    def __init__(self, draws: Any, rank: int, n_ranks: int, seed: int) -> None:
        self._draws, self.rank, self.num_replicas, self._seed = draws, rank, n_ranks, seed
        self._epoch = 0
        self._begun: dict[int, Any] = {}

    def set_epoch(self, epoch: int) -> None:
        """Choose the draws of the next pass."""
        self._epoch = epoch
        for sampler in _nested(self._draws):
            if callable(getattr(sampler, "set_epoch", None)):
                sampler.set_epoch(epoch)

    def __len__(self) -> int:
        with _seeded(self._seed, self._epoch):  # a batch sampler may count its batches by drawing them
            return -(-len(self._draws) // self.num_replicas)

    def checksum(self) -> int:
        """Return a checksum of the first draws. The next pass has these draws, as a sampler may have a state."""
        draws = self._draw()
        with _seeded(self._seed, self._epoch):
            first = list(itertools.islice(draws, N_COMPARED))
        self._begun = {self._epoch: draws if isinstance(draws, list) else itertools.chain(first, draws)}
        text = repr((first, len(draws) if isinstance(draws, list) else None))
        return zlib.crc32(re.sub(r" at 0x\w+|cuda:\d+", "", text).encode())

    def _draw(self) -> list[Any] | Iterator[Any]:
        """Return the draws of all ranks in this epoch; as a list if the sampler has a length."""

        def copies() -> Iterator[Any]:
            for one in self._draws:
                yield list(one) if type(one) is list else one  # a batch's list may be reused

        try:
            len(self)
        except TypeError, NotImplementedError:
            return copies()
        with _seeded(self._seed, self._epoch):
            return list(copies())

    def __iter__(self) -> Iterator[Any]:
        draws, self._begun = self._begun.get(self._epoch) or self._draw(), {}
        if not isinstance(draws, list):
            yield from itertools.islice(draws, self.rank, None, self.num_replicas)
            return
        for place in range(self.rank, len(draws) + -len(draws) % self.num_replicas, self.num_replicas):
            yield draws[place % len(draws)]


def sampler_of(loader: Any) -> Any:
    """Return the sampler that gives a loader the data of this rank; None if there is none."""
    batches = getattr(loader, "batch_sampler", None)
    for sampler in _nested(getattr(loader, "sampler", None) if batches is None else batches):
        knows_ranks = hasattr(sampler, "rank") and (hasattr(sampler, "num_replicas") or hasattr(sampler, "world_size"))
        if isinstance(sampler, Sampler) or knows_ranks:
            return sampler
    return None


def can_divide(loader: Any) -> bool:
    """Return whether a loader draws by a sampler, and from the data of all ranks."""
    is_indexed = isinstance(loader, DataLoader) and not isinstance(loader.dataset, IterableDataset)
    return is_indexed and sampler_of(loader) is None


def has_default_sampler(loader: Any) -> bool:
    """Return whether a loader makes its own batches, with each sample once."""
    sampler = loader.sampler
    is_plain = type(sampler) in (RandomSampler, SequentialSampler) and not getattr(sampler, "replacement", False)
    return is_plain and not _has_own_batches(loader) and len(sampler) == len(loader.dataset)


def divided(loader: Any, rank: int, n_ranks: int, seed: int, epoch: int, gather: Callable[[Any], list[Any]]) -> Any:
    """Return a copy of a loader that has only the draws of one rank. Collective.

    If the ranks have different draws or datasets, the program has divided the data, and each rank keeps its draws.
    """
    draws = DividedDraws(loader.batch_sampler if _has_own_batches(loader) else loader.sampler, rank, n_ranks, seed)
    draws.set_epoch(epoch)
    data = loader.dataset
    parts = gather((draws.checksum(), DatasetCheck(data, len(data)).state() if _has_rows(data) else {}))
    if not all(checksum == parts[0][0] and are_alike(state, parts[0][1]) for checksum, state in parts):
        draws.rank, draws.num_replicas = 0, 1
    batches = draws if _has_own_batches(loader) else None
    if loader.batch_size is not None:
        batches = BatchSampler(draws, loader.batch_size, loader.drop_last)
    loader = copy.copy(loader)
    vars(loader).update(sampler=draws, batch_sampler=batches, _iterator=None)  # a loader refuses their assignment
    return loader


def _has_rows(dataset: Any) -> bool:
    try:
        return len(dataset) > 0
    except TypeError, NotImplementedError:
        return False


def _has_own_batches(loader: Any) -> bool:
    return loader.batch_size is None and loader.batch_sampler is not None


def _nested(sampler: Any) -> Iterator[Any]:
    for _ in range(MAX_NESTING):
        if sampler is not None:
            yield sampler
            sampler = getattr(sampler, "sampler", None)


@contextlib.contextmanager
def _seeded(first_seed: int, epoch: int) -> Iterator[None]:
    """Seed the global generators of PyTorch, numpy and Python, and restore them afterwards."""
    seed = int(np.random.SeedSequence([first_seed, epoch]).generate_state(1)[0])
    of_torch, of_numpy, of_python = torch.get_rng_state(), np.random.get_state(), random.getstate()  # noqa: NPY002
    torch.default_generator.manual_seed(seed)
    np.random.seed(seed)  # noqa: NPY002
    random.seed(seed)
    try:
        yield
    finally:
        torch.set_rng_state(of_torch)
        np.random.set_state(of_numpy)  # noqa: NPY002
        random.setstate(of_python)
