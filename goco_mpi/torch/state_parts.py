"""Send the state of a training loop to a late rank, without the tensors that this rank already has.

The late rank names its frozen parameters, its buffers and the tensors of its followers by checksums of all their bytes.
The donors leave out those of theirs that have the same ones. So it does not matter when or how a value changed.
"""

import contextlib
import pickle
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

from goco_mpi.torch import tensor_bytes
from goco_mpi.torch.tensor_bytes import MIN_DIGEST_BYTES, Digest, digest, is_dense, is_plain
from goco_mpi.torch.training_state import Key, TrainingState

Vector = NDArray[Any]
Inventory = set[tuple[Key | None, Digest]]
"""The digests of a rank's tensors. One with a key stands for that frozen tensor, and one with None for any of the
settings, such as the copy of a frozen tensor in a `BestModel`."""

WORD = 8
"""Bytes per number of a message."""
FROZEN_COST = 0.25
"""Time of comparing a frozen tensor, relative to that of sending it."""


class StateParts:
    """A `TrainingState` as a `goco_mpi.partial_means.rules.state_transfer.LoopState`.

    The donors divide the bytes of the tensors among them. The last one also sends the settings.
    """

    def __init__(self, state: TrainingState) -> None:
        self._state = state
        self._known: dict[Digest, torch.Tensor] = {}
        self._follower_bytes = 0  # as of the last transfer, since a follower's `state_dict` may be slow

    def n_bytes(self, is_exact: bool) -> int:
        """Return the number of bytes of the state, of which frozen ones count less."""
        if is_exact:
            self._follower_bytes = self._survey_followers()[1]
        tensors = [(FROZEN_COST if self._is_frozen(key) else 1.0, one) for key, one in self._state.tensors().items()]
        n_bytes = sum(cost * one.nbytes for cost, one in tensors if is_dense(one))
        return int(n_bytes) + sum(one.nbytes for one in self._buffers()) + self._follower_bytes

    def inventory(self) -> Vector | None:
        """Return the digests of the large tensors that may not have changed; None if there are none."""
        frozen = [(key, one) for key, one in self._state.tensors().items() if self._is_frozen(key)]
        others = [(None, one) for one in (*self._buffers(), *self._survey_followers()[0])]
        named = [(key, digest(one), one) for key, one in (*frozen, *others) if one.nbytes >= MIN_DIGEST_BYTES]
        self._known = {name: one for _, name, one in named}
        inventory: Inventory = {(place, name) for key, name, _ in named for place in (key, None)}
        return _packed([], inventory) if inventory else None

    def part(self, place: int, n_donors: int, inventories: Sequence[Vector | None]) -> Vector:
        """Return the part that one of several ranks sends. It lacks the tensors that all inventories have."""
        common: Inventory = set.intersection(*(set() if one is None else _unpacked(one)[1] for one in inventories))
        offered = {key for key, _ in common}
        tensors = self._state.tensors()
        pieces, contents = [], []
        # Most of the offered tensors are left out, so each donor gets a share of the others as well.
        for is_offered in False, True:
            sizes = {key: tensor.nbytes for key, tensor in tensors.items() if (key in offered) == is_offered}
            for key, first, last in _share(sizes, place, n_donors):
                if not (is_offered and (key, digest(tensors[key])) in common):
                    pieces.append(tensor_bytes.bytes_of(tensors[key])[first:last])
                    contents.append((key, first, last - first))
        is_last = place + 1 == n_donors
        settings = self._state.settings(known={name for key, name in common if key is None}) if is_last else b""
        return _packed([*pieces, np.frombuffer(settings, np.uint8)], (contents, len(settings)))

    def take_over(self, parts: list[Vector]) -> None:
        """Take the settings from the last part, and then the tensors from all."""
        state, known, self._known = self._state, self._known, {}
        data, (_, n_settings) = _unpacked(parts[-1])
        state.take_settings(data[-n_settings:].tobytes(), keeps_epoch=True, known=known)
        tensors, changed = state.tensors(), []
        for data, (contents, _) in map(_unpacked, parts):
            place = 0
            for key, first, size in contents:
                if key in tensors and tensor_bytes.overwrite(tensors[key], data[place : place + size], first):
                    changed.append(state.name_of(key))
                place += size
        state.changed = list(dict.fromkeys(changed))

    def _is_frozen(self, key: Key) -> bool:
        """Return whether a tensor is a frozen parameter, or what an optimizer keeps for one."""
        return not self._state.trained.parameters[key[1]].requires_grad

    def _buffers(self) -> list[torch.Tensor]:
        return list(filter(is_plain, self._state.buffers().values()))

    def _survey_followers(self) -> tuple[list[torch.Tensor], int]:
        """Return the tensors in the followers' states, and the size of these states."""
        found, size = [], 0
        for follower in self._state.followers:
            with contextlib.suppress(Exception):  # a late rank's may have no state yet
                tensors, n_bytes = tensor_bytes.survey(follower.state_dict())
                found += tensors
                size += n_bytes
        return found, size


def _share(sizes: Mapping[Key, int], place: int, n_donors: int) -> Iterator[tuple[Key, int, int]]:
    """Yield the tensors in one of ``n_donors`` equal runs of all bytes, each with the start and the end within it."""
    n_bytes = sum(sizes.values())
    start, stop = n_bytes * place // n_donors, n_bytes * (place + 1) // n_donors
    for key, size in sizes.items():
        if max(start, 0) < min(stop, size):
            yield key, max(start, 0), min(stop, size)
        start, stop = start - size, stop - size


def _packed(pieces: Sequence[NDArray[np.uint8]], description: Any) -> Vector:
    """Return a message with the length of the pieces, their bytes, and a description."""
    n_bytes, text = sum(map(len, pieces)), pickle.dumps(description)
    head, tail = n_bytes.to_bytes(WORD), text + bytes(-(n_bytes + len(text)) % WORD)
    return np.concatenate([np.frombuffer(head, np.uint8), *pieces, np.frombuffer(tail, np.uint8)]).view(np.float64)


def _unpacked(message: Vector) -> tuple[NDArray[np.uint8], Any]:
    """Return the bytes of all pieces and the description that `_packed` has got."""
    content = message.view(np.uint8)
    end = WORD + int.from_bytes(content[:WORD].tobytes())
    return content[WORD:end], pickle.loads(content[end:].data)
