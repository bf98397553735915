"""Find the samples that a ``DataLoader`` with workers has drawn, but has not given to the loop yet."""

import inspect
import weakref
from collections import Counter, deque
from collections.abc import Iterator
from types import FrameType
from typing import Any

MAX_DEPTH = 12
"""Number of calls between a loader and its sampler that are searched."""


def callers() -> Iterator[FrameType]:
    """Yield the nearest calling functions."""
    frame = inspect.currentframe()
    for _ in range(MAX_DEPTH):
        if frame is None or (frame := frame.f_back) is None:
            return
        yield frame


class LoaderQueue:
    """The prefetched samples of one pass. Create it while the loader draws its first sample.

    PyTorch gives a sampler no access to its loader. So the loader's iterator is taken from the calling functions. If
    there is none, or it has no workers, no sample counts as prefetched.
    """

    def __init__(self) -> None:
        self._loader: weakref.ref[Any] | None = None
        self._drawn: deque[tuple[int, int, int]] = deque()
        for frame in callers():
            if frame.f_code.co_name == "_try_put_index":
                loader = frame.f_locals.get("self")
                if hasattr(loader, "_send_idx") and hasattr(loader, "_num_yielded"):
                    self._loader = weakref.ref(loader)  # its workers end when the loop drops it
                break

    def __getstate__(self) -> dict[str, Any]:
        return {"_loader": None, "_drawn": deque()}

    def add(self, shard: int, n_passes: int) -> None:
        """Note a sample of a shard, which has had so many passes before."""
        if self._loader is not None and (loader := self._loader()) is not None:
            self._drawn.append((loader._send_idx, shard, n_passes))

    def clear(self) -> None:
        """Count all samples as used."""
        self._drawn.clear()

    def waiting(self) -> Counter[tuple[int, int]]:
        """Return the number of prefetched samples of each shard and pass."""
        loader = None if self._loader is None else self._loader()
        while self._drawn and (loader is None or self._drawn[0][0] < loader._num_yielded):
            self._drawn.popleft()
        return Counter((shard, n_passes) for _, shard, n_passes in self._drawn)
