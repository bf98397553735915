"""Tensors of any type as bytes, and checksums of them."""

import io
import pickle
import zlib
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from types import SimpleNamespace
from typing import Any

import numpy as np
import torch
from numpy.typing import NDArray

N_SAMPLED = 512
"""Largest number of entries of a tensor in a fingerprint."""
MIN_DIGEST_BYTES = 4096
"""A smaller tensor is sent sooner than its digest is computed and compared."""

Digest = tuple[str, tuple[int, ...], int, int]
"""The type, the shape and two checksums of a tensor. One would confuse tensors too often when many are compared."""


def is_dense(value: Any) -> bool:
    """Return whether a value is a tensor that `bytes_of` accepts."""
    return isinstance(value, torch.Tensor) and value.layout == torch.strided and not value.is_quantized


def is_plain(value: Any) -> bool:
    """Return whether a value is a dense tensor of no subclass, which `dumps` writes as its bytes or its digest."""
    return type(value) is torch.Tensor and is_dense(value)


def _flat_bytes(tensor: torch.Tensor) -> torch.Tensor:
    flat = tensor.detach().resolve_conj().contiguous()
    return flat.as_strided((flat.numel(),), (1,)).view(torch.uint8)


def bytes_of(tensor: torch.Tensor) -> NDArray[np.uint8]:
    """Return the entries of a tensor, without a copy if it is contiguous and in main memory."""
    return np.from_dlpack(_flat_bytes(tensor).cpu()).view(np.uint8)  # after `numpy()` the tensor could never be resized


def overwrite(tensor: torch.Tensor, content: NDArray[np.uint8], start: int = 0) -> bool:
    """Write the result of `bytes_of`, or a slice of it, into a tensor; return whether that has changed it."""
    flat = _flat_bytes(tensor.data)  # `data`, as a retained graph may use the tensor
    source = torch.from_numpy(content if content.flags.writeable else content.copy()).to(flat.device)
    if torch.equal(target := flat[start : start + len(source)], source):
        return False
    target.copy_(source)
    if flat.data_ptr() != tensor.data_ptr():
        tensor.data.copy_(flat.view(tensor.dtype).view(tensor.shape))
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


def digest(tensor: torch.Tensor) -> Digest:
    """Return what identifies the content of a tensor."""
    flat = _flat_bytes(tensor)
    return str(tensor.dtype), tuple(tensor.shape), checksum(flat), fingerprint([flat], 0)


class _Pickler(pickle.Pickler):
    """Writes tensors as their bytes. ``torch.save`` is slow with many small ones."""

    known: Collection[Digest]

    def persistent_id(self, value: Any) -> Any:
        if not is_plain(value):
            return None
        name = digest(value) if self.known and value.nbytes >= MIN_DIGEST_BYTES else None
        content = name if name in self.known else bytearray(bytes_of(value))
        return content, value.dtype, tuple(value.shape), value.is_cpu


class _Unpickler(pickle.Unpickler):
    device: torch.device
    known: Mapping[Digest, torch.Tensor]

    def persistent_load(self, saved: Any) -> torch.Tensor:
        content, dtype, shape, is_cpu = saved
        tensor = torch.empty(shape, dtype=dtype, device="cpu" if is_cpu else self.device)
        if isinstance(content, tuple):
            return tensor.copy_(self.known[content].detach())
        return tensor.copy_(torch.frombuffer(content, dtype=dtype).view(shape)) if content else tensor


class _Collector(pickle.Pickler):
    """Leaves out the plain tensors. Unlike `persistent_id`, its hook is not called for each number of a list."""

    tensors: list[torch.Tensor]

    def reducer_override(self, value: Any) -> Any:
        if not is_plain(value):
            return NotImplemented
        self.tensors.append(value)
        return int, ()


def survey(value: Any) -> tuple[list[torch.Tensor], int]:
    """Return the plain tensors within any value, and about how many bytes `dumps` gives for it. No tensor is copied."""
    sizes: list[int] = []
    writer = _Collector(SimpleNamespace(write=lambda content: sizes.append(memoryview(content).nbytes)), protocol=5)
    writer.tensors = []
    writer.dump(value)
    return writer.tensors, sum(sizes) + sum(tensor.nbytes for tensor in writer.tensors)


def dumps(value: Any, known: Collection[Digest] = ()) -> bytes:
    """Return any value, which may contain tensors, as bytes. Tensors that the reader has are only named."""
    file = io.BytesIO()
    writer = _Pickler(file, protocol=5)
    writer.known = known
    writer.dump(value)
    return file.getvalue()


def loads(content: bytes, device: torch.device, known: Mapping[Digest, torch.Tensor] | None = None) -> Any:
    """Return the value that another rank has passed to `dumps`. Tensors of its GPU go to ``device``."""
    reader = _Unpickler(io.BytesIO(content))
    reader.device, reader.known = device, known or {}
    return reader.load()
