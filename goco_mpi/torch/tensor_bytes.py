"""Tensors of any type as bytes, and checksums of them."""

from __future__ import annotations

import io
import pickle
import zlib
from collections import defaultdict
from collections.abc import Iterable
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

N_SAMPLED = 512
"""Largest number of entries of a tensor in a fingerprint."""


def is_dense(value: Any) -> bool:
    """Return whether a value is a tensor that `bytes_of` accepts."""
    return isinstance(value, torch.Tensor) and value.layout == torch.strided and not value.is_quantized


def _flat_bytes(tensor: torch.Tensor) -> torch.Tensor:
    flat = tensor.detach().resolve_conj().contiguous()
    return flat.as_strided((flat.numel(),), (1,)).view(torch.uint8)


def bytes_of(tensor: torch.Tensor) -> NDArray[np.uint8]:
    """Return the entries of a tensor, without a copy if it is contiguous and in main memory."""
    return np.from_dlpack(_flat_bytes(tensor).cpu()).view(np.uint8)  # after `numpy()` the tensor could never be resized


def overwrite(tensor: torch.Tensor, content: NDArray[np.uint8]) -> bool:
    """Write the result of `bytes_of` into a tensor; return whether that has changed it."""
    if np.array_equal(bytes_of(tensor), content):
        return False
    source = torch.from_numpy(content if content.flags.writeable and content.ctypes.data % 16 == 0 else content.copy())
    tensor.data.copy_(source.view(tensor.dtype).view(tensor.shape))  # `data`, as a retained graph may use the tensor
    return True


def checksum(tensor: torch.Tensor) -> int:
    """Return a checksum of all entries."""
    return zlib.crc32(bytes_of(tensor).data)


def fingerprint(tensors: Iterable[torch.Tensor], turn: int) -> int:
    """Return a checksum of evenly spaced entries of each tensor. Successive turns cover all entries."""
    samples = defaultdict(list)
    for tensor in tensors:
        sample, size = tensor.detach(), tensor.numel()
        if size > N_SAMPLED:
            stride = -(-size // N_SAMPLED) | 1  # odd, so as not to stay in one column
            if tensor.is_contiguous():
                sample = sample.view(-1)[turn % stride :: stride]
            else:
                sample = sample.take(torch.arange(turn % stride, size, stride, device=tensor.device))
        samples[tensor.device, tensor.dtype].append(sample.reshape(-1))
    return sum(checksum(torch.cat(parts)) for parts in samples.values())


class _Pickler(pickle.Pickler):
    """Writes tensors as their bytes. ``torch.save`` is slow with many small ones."""

    def persistent_id(self, value: Any) -> Any:
        if type(value) is not torch.Tensor or not is_dense(value):
            return None
        return bytearray(bytes_of(value)), value.dtype, tuple(value.shape), value.is_cpu


class _Unpickler(pickle.Unpickler):
    device: torch.device

    def persistent_load(self, saved: Any) -> torch.Tensor:
        content, dtype, shape, is_cpu = saved
        tensor = torch.empty(shape, dtype=dtype, device="cpu" if is_cpu else self.device)
        return tensor.copy_(torch.frombuffer(content, dtype=dtype).view(shape)) if content else tensor


def dumps(value: Any) -> bytes:
    """Return any value, which may contain tensors, as bytes."""
    file = io.BytesIO()
    _Pickler(file, protocol=5).dump(value)
    return file.getvalue()


def loads(content: bytes, device: torch.device) -> Any:
    """Return the value that another rank has passed to `dumps`. Tensors of its GPU go to ``device``."""
    reader = _Unpickler(io.BytesIO(content))
    reader.device = device
    return reader.load()
