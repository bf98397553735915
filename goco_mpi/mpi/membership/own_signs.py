"""The signs of life of this process: whose code it runs, and whether its disk answers. This module does not start MPI.

A call of the file system has no time limit, and a large write may rightly take long. So a thread makes a small write
when a waiting rank asks for it. It hangs if the mount does.
"""

import contextlib
import functools
import os
import threading
import time
from collections.abc import Collection, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from goco_mpi.errors import DISK_FAULTS
from goco_mpi.protocol.membership.disk_probes import PROBE_S, Signs

if TYPE_CHECKING:
    from goco_mpi.record.claim import Claim

MAX_PROBES_PER_S = 200
"""Limit for all ranks together, as other users share the file system."""


class OwnSigns:
    """The state of this process, of which there is one.

    Attributes
    ----------
    source, out : Path or None
        The data and the directory of the newest call.
    claim : Claim or None
        That of the open directory.
    """

    def __init__(self) -> None:
        self.source: Path | None = None
        self.out: Path | None = None
        self.claim: Claim | None = None
        self._blocks: dict[object, bool] = {}
        self._probes = Signs()
        self._wanted_probe = 0
        self._unreached: frozenset[int] = frozenset()
        self._renewals: list[bytes] = []
        self._quiet_s = 0.0
        self._is_due = threading.Event()
        self._thread: threading.Thread | None = None

    @property
    def signs(self) -> Signs:
        """The signs for the next report."""
        blocks, probes = list(self._blocks.values()), self._probes
        return probes._replace(
            is_in_package=bool(blocks) and blocks[-1], is_probing=self._wanted_probe > probes.n_probes
        )

    @contextlib.contextmanager
    def in_package(self, is_inside: bool = True) -> Iterator[None]:
        """Mark a block as code of the package, in which a rank can be stuck, or else as a wait or the program's own."""
        self._blocks[block := object()] = is_inside
        try:
            yield
        finally:
            del self._blocks[block]

    def use_files(self, source: str | Path | None, out: str | Path | None) -> None:
        """Note the data and the directory of a call, before it touches them."""
        self.source = None if source is None else Path(source)
        self.out = None if out is None else Path(out)

    def start(self, n_ranks: int) -> None:
        """Start the thread, once."""
        if self._thread is None:
            period_s = max(PROBE_S, n_ranks / MAX_PROBES_PER_S)
            self._thread = threading.Thread(target=self._run, args=[period_s], name="goco_mpi.probe", daemon=True)
            with contextlib.suppress(RuntimeError):  # Python starts no thread at its exit
                self._thread.start()

    def probe_soon(self, number: int) -> None:
        """Let the thread make the probe with this number, unless it was asked for that before."""
        if number > self._wanted_probe:
            self._wanted_probe = number
            self._is_due.set()

    def quiet_s(self, unreached: Collection[int]) -> float | None:
        """Return for how long some ranks have been seen not to renew the claim; None without one."""
        if self._unreached != frozenset(unreached):
            self._unreached = frozenset(unreached)
            self._quiet_s = 0.0
        if unreached:
            self._is_due.set()
        return None if self.claim is None else self._quiet_s

    def disk_works(self) -> bool:
        """Return whether this node can reach the data, and write beside the directory. The call may hang."""
        import tempfile

        for path in filter(None, (self.source, self.out)):
            try:
                os.close(os.open(path if path.is_file() or path.is_dir() else path.parent, os.O_RDONLY))
            except OSError as error:
                if error.errno in DISK_FAULTS:
                    return False
        if self.out is None:
            return self.source is not None
        with contextlib.suppress(OSError):
            folder = next(one for one in _status_directory(self.out.absolute()).parents if one.is_dir())
            with tempfile.TemporaryFile(buffering=0, prefix=".goco.", dir=folder) as file:
                file.write(b"\0")
                os.fsync(file.fileno())
            return True
        return False

    def _run(self, period_s: float) -> None:
        while self._is_due.wait():
            self._is_due.clear()
            claim = self.claim
            renewals = [] if claim is None or not self._unreached else claim.renewals(self._unreached)
            self._quiet_s = self._quiet_s + period_s if renewals and renewals == self._renewals else 0.0
            self._renewals = renewals
            if self.signs.is_probing:
                self._probes = Signs(n_probes=self._probes.n_probes + 1, disk_works=self.disk_works())
            time.sleep(period_s)


@functools.lru_cache(maxsize=1)
def _status_directory(out: Path) -> Path:
    """Return the directory of the status. Finding it takes more calls of the file system than a probe."""
    from goco_mpi.record import status_files

    return status_files.directory_of(out)


own = OwnSigns()
