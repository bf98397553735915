"""Faults of a whole host, inside the processes of its ranks.

The variable HOSTS has a letter for the host of each rank, and FAULT one of FAULTS. A mount is the working directory,
whose calls hang or fail in an audit hook. A cut drops all packets of its TCP connections, but not the launcher's.
"""

import contextlib
import ctypes
import errno
import os
import signal
import socket
import struct
import sys
import threading
import time
from pathlib import Path

FAULTS = "frozen", "hung", "failing", "cut"
OVER_TCP = {
    "MPIR_CVAR_NOLOCAL": "1",
    "FI_PROVIDER": "tcp",
    "FI_TCP_IFACE": "lo",
    "MPIR_CVAR_CH4_NETMOD": "ofi",
    "OMPI_MCA_pml": "ob1",
    "OMPI_MCA_btl": "tcp,self",
    "OMPI_MCA_btl_tcp_if_include": "lo",
}
FILE_EVENTS = "open", "os.rename", "os.mkdir", "os.listdir", "os.scandir", "os.remove", "os.rmdir"
OF_THE_TEST = "frozen-", "model"
SO_ATTACH_FILTER, BPF_RETURN = 26, 6


def prepare(rank, first_faulty):
    """Name the host of this rank, and let it follow the rank that begins the fault. Return the function for that."""
    hosts, fault = os.environ["HOSTS"], os.environ["FAULT"]
    os.environ.update(OVER_TCP if fault == "cut" else {})
    from goco_mpi.mpi.process.start import MPI

    system = os.uname()
    MPI.Get_processor_name = socket.gethostname = lambda: f"node-{hosts[rank]}"
    os.uname = lambda: os.uname_result((system[0], socket.gethostname(), *system[2:]))
    for other in range(len(hosts)):  # MPI connects two ranks at their first message
        MPI.COMM_WORLD.sendrecv(None, (rank + other) % len(hosts), source=(rank - other) % len(hosts))
    is_faulty = hosts[rank] == hosts[first_faulty]
    ends = MPI.COMM_WORLD.allgather((is_faulty, set(_connections())))
    opposite = {(far, near) for side, pairs in ends if side != is_faulty for near, far in pairs}

    def begin():
        if fault == "cut":
            _drop_packets(opposite)
        elif is_faulty and fault == "frozen":
            os.kill(os.getpid(), signal.SIGSTOP)
        elif is_faulty:
            _break_mount(fault == "hung")

    def follow():
        while not any(Path().glob("frozen-*")):
            time.sleep(0.02)
        begin()

    if rank != first_faulty:
        threading.Thread(target=follow, daemon=True).start()
    return begin


def _break_mount(hangs):
    mount = Path.cwd()

    def hook(event, arguments):
        if event in FILE_EVENTS and isinstance(arguments[0], str | Path):
            path = mount / arguments[0]
            if path.is_relative_to(mount) and not (path.parent == mount and path.name.startswith(OF_THE_TEST)):
                if hangs:
                    threading.Event().wait()
                raise OSError(errno.EIO, os.strerror(errno.EIO), str(arguments[0]))

    sys.addaudithook(hook)


def _connections():
    """Return the descriptor of each TCP connection of this process, by its two ends."""
    found = {}
    for path in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError), socket.fromfd(int(path.name), socket.AF_INET, socket.SOCK_STREAM) as copy:
            if isinstance(copy.getsockname(), tuple):
                found[copy.getsockname(), copy.getpeername()] = int(path.name)
    return found


def _drop_packets(ends):
    keep_nothing = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    for pair, descriptor in _connections().items():
        if pair in ends:
            with socket.fromfd(descriptor, socket.AF_INET, socket.SOCK_STREAM) as copy:
                copy.setsockopt(
                    socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(keep_nothing))
                )
    time.sleep(0.1)  # until the other side has done so, too
