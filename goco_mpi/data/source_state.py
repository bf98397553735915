"""Tell whether the files of a source have changed since another node has looked at them."""

from __future__ import annotations

import contextlib
import time
from pathlib import Path

from goco_mpi.config.data_source import NO_TARGET
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.readers import locate
from goco_mpi.errors import InputError

CLOCK_ERROR_S = 10.0
"""Largest difference between the clocks of a node and of its file system."""


class SourceState:
    """The `Location` of a source, and the times of its files. It raises the errors of `locate`."""

    def __init__(self, config: DataConfig) -> None:
        self.config = config
        self.location = locate(config)
        self._looked_s = time.time()
        paths = [file.path for file in self.location.files] or [config.source]
        if self.location.kind == "npy" and config.target and config.target != NO_TARGET:
            paths.append(config.target)
        self._times: set[float] = set()
        for path in paths:
            with contextlib.suppress(OSError):
                self._times.add(Path(path).stat().st_ctime)

    def has_changed(self) -> bool:
        """Return whether this node sees the source, with other files. Its own older copies count as the same."""
        try:
            now = SourceState(self.config)
        except (InputError, OSError):
            return False
        is_newer = any(changed_s > self._looked_s - CLOCK_ERROR_S for changed_s in now._times - self._times)
        return is_newer or now.location != self.location
