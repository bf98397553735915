"""Let the processes of emulated nodes take turns on one core, by SIGSTOP and SIGCONT.

The node with the earliest clock is next, so that none gains from another one's waiting, and waits are skipped.
A shared machine changes its speed within seconds. So a fixed probe is timed between the turns, which scales all times.
"""

import contextlib
import ctypes
import math
import os
import random
import select
import signal
import statistics
import struct
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from benchmarks.slow_jobs.node import TURN_S, Node, nodes_in
from goco_mpi.errors import RunError

SHORTEST_TURN_S = 1e-3
"""In processor time. A quarter of it is not worth another wait."""
PROBE_EVERY_S, USUAL_PROBE_S, PROBE_LENGTH = 0.01, 5e-4, 20_000
PR_SET_TIMERSLACK = 29
SCHED_SETATTR = {"x86_64": 314, "aarch64": 274}
TIME_SLICE_NS = 100_000


class Pacer:
    """Gives turns to the processes that call `become_node` with its folder. Call `close` at the end.

    ``saved_s`` is the time at which the model appeared in the run directory ``run`` of that folder.
    """

    def __init__(self, folder: Path, slowness: Sequence[float]) -> None:
        (folder / "nodes").write_bytes(b"".join(bytes(Node(slowness=own)) for own in slowness))
        os.mkfifo(folder / "bell")
        self._nodes, self._bell = nodes_in(str(folder)), os.open(folder / "bell", os.O_RDWR)
        self._probes_s: list[float] = []
        self._model, self.saved_s = folder / "run" / "params.npy", math.inf

    def close(self) -> None:
        """Close the pipe through which nodes end their turns."""
        os.close(self._bell)

    def is_ready(self) -> bool:
        """Return whether all nodes wait for their first turn."""
        return all(node.pid and "T" in _states(node.pid) for node in self._nodes)

    def run(self, limit_s: float, stall_s: float = 0.0, seed: int = 0, gap_s: float = 1.0) -> float:
        """Give turns until all processes have ended, and return the latest clock. The seed places the stalls.

        A node that sleeps for ever is left to its launcher.
        """
        _wake_on_time()
        living = dict(enumerate(self._nodes))
        draws = [random.Random(1000 * seed + rank) for rank in living]
        next_stall_s = [own.expovariate(1.0 / gap_s) for own in draws]
        while living:
            rank, node = min(living.items(), key=lambda item: item[1].clock_s)
            if node.clock_s == math.inf:
                break
            if node.clock_s > limit_s:
                raise RunError(f"The job did not end within {limit_s:g} s on the clocks of its nodes.")
            self._probe_until(node.clock_s)
            if node.clock_s >= next_stall_s[rank]:
                node.idle_s += stall_s
                node.clock_s += stall_s
                next_stall_s[rank] += stall_s + draws[rank].expovariate(1.0 / gap_s)
                continue
            try:
                self._give_turn(node)
            except OSError:  # the process has ended
                del living[rank]
        end_s = float(max(node.clock_s for node in self._nodes if node.clock_s < math.inf))
        self.saved_s = min(self.saved_s, end_s)
        return end_s

    def scaled(self, begin_s: float, end_s: float) -> float:
        """Return the length of a period on a machine on which the probe takes `USUAL_PROBE_S`."""
        probes_s = self._probes_s[int(begin_s / PROBE_EVERY_S) : int(end_s / PROBE_EVERY_S) + 1]
        return (end_s - begin_s) * USUAL_PROBE_S / statistics.mean(probes_s)

    def _probe_until(self, clock_s: float) -> None:
        while clock_s >= PROBE_EVERY_S * len(self._probes_s):
            began_s = time.thread_time()
            sum(range(PROBE_LENGTH))
            self._probes_s.append(time.thread_time() - began_s)
            if self.saved_s == math.inf and self._model.exists():
                self.saved_s = clock_s

    def _give_turn(self, node: Node) -> None:
        processor_clock = ~node.pid << 3 | 2  # as clock_getcpuclockid makes it
        left_s = max(TURN_S / node.slowness, SHORTEST_TURN_S)
        end_s = time.clock_gettime(processor_clock) + left_s
        os.kill(node.pid, signal.SIGCONT)
        while True:
            if select.select([self._bell], [], [], left_s)[0]:
                os.read(self._bell, select.PIPE_BUF)
                break
            left_s = end_s - time.clock_gettime(processor_clock)
            if left_s <= SHORTEST_TURN_S / 4:
                break
            if "R" not in _states(node.pid):  # it waits for a disk, or for the launcher
                node.idle_s += left_s
                break
        os.kill(node.pid, signal.SIGSTOP)
        node.clock_s = node.time_at(time.clock_gettime(processor_clock))


def _states(pid: int) -> Iterator[str]:
    """Yield the state of each thread of a process: R if it can run, and T if it is stopped."""
    for thread in os.listdir(f"/proc/{pid}/task"):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{thread}/stat", "rb", buffering=0) as file:
            yield chr(file.read(100).rpartition(b") ")[2][0])


def _wake_on_time() -> None:
    """Give this thread exact timers and a short time slice, at its usual priority. No child inherits the slice."""
    libc, layout, reset_on_fork = ctypes.CDLL(None), struct.Struct("IIQiIQQQ"), 1
    libc.prctl(PR_SET_TIMERSLACK, 1, 0, 0, 0)
    if number := SCHED_SETATTR.get(os.uname().machine):
        attributes = layout.pack(layout.size, os.SCHED_OTHER, reset_on_fork, os.nice(0), 0, TIME_SLICE_NS, 0, 0)
        libc.syscall(number, 0, attributes, 0)
