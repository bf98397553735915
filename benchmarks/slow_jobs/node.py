"""An emulated node: a process with its own clock, which only runs in the turns that the pacer gives it.

Ranks import this module before their clocks start, so it imports little.
"""

import ctypes
import mmap
import os
import signal
import sys
import threading
import time

TURN_S = 2e-3
SHORTEST_WAIT_S = 1e-4
TESTS_PER_TURN = 3
PR_SET_PDEATHSIG = 1


class Node(ctypes.Structure):
    """The state of a node, in memory that its process shares with the pacer.

    Attributes
    ----------
    pid : int
        0 until the process is ready for its first turn.
    slowness : float
        Seconds on the node's clock for a second of processor time.
    idle_s : float
        Time of waits and stalls.
    clock_s : float
        The time at the end of its last turn.
    """

    _fields_ = (
        ("pid", ctypes.c_int64),
        ("slowness", ctypes.c_double),
        ("idle_s", ctypes.c_double),
        ("clock_s", ctypes.c_double),
    )

    def time_at(self, processor_s: float) -> float:
        """Return the node's time when its process has used some processor time."""
        return float(processor_s * self.slowness + self.idle_s)


def nodes_in(folder: str) -> list[Node]:
    """Return the nodes of the pacer that uses a folder."""
    with open(f"{folder}/nodes", "r+b") as file:
        memory = mmap.mmap(file.fileno(), 0)
    return [Node.from_buffer(memory, first) for first in range(0, len(memory), ctypes.sizeof(Node))]


def become_node(folder: str, rank: int) -> None:
    """Stop until the first turn. From then on, the clocks and the sleep of `time` are those of the node."""
    nodes, bell, real_sleep = nodes_in(folder), os.open(f"{folder}/bell", os.O_WRONLY), time.sleep
    node = nodes[rank]

    def now() -> float:
        return node.time_at(time.process_time())

    def sleep(seconds: float) -> None:
        if threading.current_thread() is not threading.main_thread():
            real_sleep(seconds * len(nodes) / 2)  # until about the turn in which it is due
            return
        node.idle_s += max(seconds, SHORTEST_WAIT_S)
        before_s = node.clock_s
        os.write(bell, b".")
        while node.clock_s == before_s:
            real_sleep(SHORTEST_WAIT_S)

    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)  # a stopped rank must not outlive its launcher
    vars(time).update(perf_counter=now, monotonic=now, sleep=sleep)
    sys.setswitchinterval(sys.getswitchinterval() * len(nodes))
    node.idle_s, node.pid = -now(), os.getpid()
    signal.raise_signal(signal.SIGSTOP)


def pause(n_tests: int, poll_s: float = 0.0) -> None:
    """End the turn of a rank that polls, as no message can arrive in it.

    This replaces `goco_mpi.mpi.process.polling.pause`.
    """
    if n_tests % TESTS_PER_TURN == 0:
        time.sleep(min(n_tests / TESTS_PER_TURN * SHORTEST_WAIT_S, TURN_S))
