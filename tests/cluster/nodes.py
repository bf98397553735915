"""Emulate nodes with one rank each and their own network, and faults of links and ranks.

A node has namespaces of its own for network, UTS, IPC and mounts, and so its own host name, address and shared memory.
Ranks on two nodes can only communicate by TCP. A veth pair connects each node to a bridge, which is in another
namespace without access to the machine's network. Node i is ``node<i>``, and has rank i.

Nothing remains after this process: a namespace ends with its last process, and the process that keeps it ends when its
pipe from this process is closed.

A sleep does not show what TCP and MPI do with a lost link. A bad link is a process between two TAP devices, as many
kernels lack netem. The nodes share cores, so one gains when another waits; ``benchmarks/slow_jobs`` avoids that.
"""

import contextlib
import functools
import math
import os
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from throttle import DutyCycle, Quota, slow_down

SUBNET = "10.77.0"
MTU = "9000"
TOOLS = ("hostname", "ip", "mount", "nsenter", "setpriv", "unshare")
UNSHARE = ("unshare", "--net", "--uts", "--ipc", "--mount", "--propagation", "private")
RANK_VARIABLES = (b"PMI_RANK=", b"OMPI_COMM_WORLD_RANK=")
"""Environment variables of ranks that the launcher and its daemons do not have."""
END_LIMIT_S = 20.0
SSH = Path(__file__).with_name("standins") / "ssh"
OPEN_MPI = {
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "OMPI_MCA_btl": "tcp,self",
    "OMPI_MCA_pml": "ob1",
    "OMPI_MCA_mpi_yield_when_idle": "1",
}
Process = subprocess.Popen[str]


class NodesError(Exception):
    """Nodes cannot be emulated, or a command on them has failed."""


@functools.cache
def missing() -> str | None:
    """Return why nodes cannot be emulated here; None if they can."""
    if not sys.platform.startswith("linux"):
        return "emulated nodes need Linux"
    if os.geteuid() != 0:
        return "emulated nodes need root"
    if absent := [tool for tool in TOOLS if shutil.which(tool) is None]:
        return f"emulated nodes need {', '.join(absent)} (Debian: iproute2, util-linux, mount, hostname)"
    probe = (
        "mount -t tmpfs tmpfs /dev/shm && ip link add name br0 type bridge"
        " && ip link add name v0 type veth peer name v1 && ip tuntap add dev t0 mode tap"
    )
    done = subprocess.run([*UNSHARE, "sh", "-c", probe], capture_output=True, text=True)
    return None if done.returncode == 0 else f"this kernel refuses emulated nodes: {done.stderr.strip()}"


def _run(*command: str) -> None:
    done = subprocess.run(command, capture_output=True, text=True)
    if done.returncode != 0:
        raise NodesError(f"{' '.join(command)}: {done.stderr.strip()}")


def _start_ready(command: Sequence[str]) -> Process:
    """Start a process that prints when it is ready, and ends when its input is closed or this process ends."""
    pipe = subprocess.PIPE
    process = subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, start_new_session=True)
    assert process.stdout is not None
    if process.stdout.readline() != "ready\n":
        _, said = process.communicate()
        raise NodesError(f"{' '.join(command[:3])} ...: {said.strip()}")
    return process


def _end_ready(process: Process) -> None:
    process.communicate(timeout=END_LIMIT_S)


class Nodes:
    """Emulated nodes ``node0``, ``node1``, ...; a context manager that ends all processes on them.

    Parameters
    ----------
    n_nodes : int
        At most 250.
    cores : sequence of int, optional
        Number of cores of each node. Default: all of this machine.

    Attributes
    ----------
    directory : Path
        It has ``ssh`` and ``blaunch`` for these nodes, and for each node a program ``NAME`` that runs a command on it.

    Raises
    ------
    NodesError
        If they cannot be set up; no process remains then.
    """

    def __init__(self, n_nodes: int, cores: Sequence[int] | None = None) -> None:
        self.n_nodes = n_nodes
        self._cores = cores
        self.names = [f"node{node}" for node in range(n_nodes)]
        self._keepers: list[Process] = []
        self._jobs: list[Process] = []
        self._wires: dict[int, Process] = {}
        self._throttles: dict[int, Quota | DutyCycle] = {}

    def __enter__(self) -> Nodes:
        if (reason := missing()) is not None:
            raise NodesError(reason)
        with contextlib.ExitStack() as stack:
            self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="goco-nodes-")))
            self._set_up(stack)
            stack.callback(self._end_processes)
            stack.callback(self._mend_all)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error: object) -> None:
        self._stack.close()

    def _set_up(self, stack: contextlib.ExitStack) -> None:
        for name in ("ssh", "blaunch"):
            shutil.copy(SSH, self.directory / name)
        hosts = self.directory / "hosts"
        addresses = [f"{SUBNET}.{node + 1} {name}\n" for node, name in enumerate(self.names)]
        hosts.write_text("127.0.0.1 localhost\n" + "".join(addresses))

        def keep(set_up: str, *arguments: str) -> Process:
            script = f"{set_up} && echo ready && exec cat >/dev/null"
            process = _start_ready([*UNSHARE, "sh", "-c", script, "sh", *arguments])
            stack.callback(_end_ready, process)
            return process

        self._switch = keep("ip link set lo up && ip link add br0 type bridge && ip link set br0 up mtu " + MTU)
        for node, name in enumerate(self.names):
            keeper = keep(
                'hostname "$1" && mount -t tmpfs tmpfs /dev/shm && mount --bind "$2" /etc/hosts && ip link set lo up',
                *(name, str(hosts)),
            )
            self._keepers.append(keeper)
            enter = shlex.join(word for word in self.inside(node) if not word.startswith("--wd="))
            (self.directory / name).write_text(f'#!/bin/sh\nexec {enter} env -C "$PWD" "$@"\n')
            (self.directory / name).chmod(0o755)
            near, far = (f"port{node}", "mtu", MTU), ("eth0", "mtu", MTU, "netns", str(keeper.pid))
            self._at_switch("link", "add", *near, "type", "veth", "peer", "name", *far)
            self._at_switch("link", "set", f"port{node}", "master", "br0", "up")
            inside = ("nsenter", "-t", str(keeper.pid), "--net", "ip")
            _run(*inside, "addr", "add", f"{SUBNET}.{node + 1}/24", "dev", "eth0")
            _run(*inside, "link", "set", "eth0", "up")

    def _at_switch(self, *words: str) -> None:
        _run("nsenter", "-t", str(self._switch.pid), "--net", "ip", *words)

    # Processes

    def inside(self, node: int) -> list[str]:
        """Return the beginning of a command line that runs on a node."""
        pid = str(self._keepers[node].pid)
        enter = ["nsenter", "-t", pid, "--net", "--uts", "--ipc", "--mount", f"--wd={Path.cwd()}", "--"]
        if self._cores is None:
            return enter
        of_machine = sorted(os.sched_getaffinity(0))
        cores = [of_machine[(node + i) % len(of_machine)] for i in range(self._cores[node])]
        return [*enter, "taskset", "-c", ",".join(map(str, cores))]

    def start(self, mpiexec: Sequence[str], command: Sequence[str], output: Path) -> Process:
        """Start an MPI program with one rank on each node, as a user on node 0 would.

        Parameters
        ----------
        mpiexec : sequence of str
            MPICH's or Open MPI's launcher, as the beginning of a command line.
        command : sequence of str
        output : Path
            File for the output of the ranks.
        """
        # If this process is killed, the launcher still ends its ranks.
        line = ["setpriv", "--pdeathsig", "TERM", *self.launcher(mpiexec), "-n", str(self.n_nodes), *command]
        with output.open("w") as file:
            process = subprocess.Popen(
                line,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
                env={**os.environ, **OPEN_MPI, "OMP_NUM_THREADS": "1"},
                text=True,
                start_new_session=True,
            )
        self._jobs.append(process)
        return process

    def launcher(self, mpiexec: Sequence[str]) -> list[str]:
        """Return the command of the launcher on node 0, with the options that place rank i on node i."""
        return [*self.inside(0), *mpiexec, *self._placement(mpiexec)]

    def _placement(self, mpiexec: Sequence[str]) -> list[str]:
        agent = str(self.directory / "blaunch")
        version = subprocess.run(
            [*mpiexec, "--version"], capture_output=True, text=True, env={**os.environ, **OPEN_MPI}
        )
        if "Open MPI" in version.stdout:
            hosts = ",".join(f"{name}:1" for name in self.names)
            return ["--prtemca", "plm_ssh_agent", agent, "--host", hosts, "--map-by", "ppr:1:node"]
        return ["-launcher", "rsh", "-launcher-exec", agent, "-hosts", ",".join(self.names), "-ppn", "1"]

    def processes(self) -> Iterator[tuple[int, int]]:
        """Yield node and process number of every process on the nodes, including launchers and daemons."""
        node_of = {_network(keeper.pid): node for node, keeper in enumerate(self._keepers)}
        keepers = {keeper.pid for keeper in self._keepers}
        for folder in Path("/proc").glob("[0-9]*"):
            pid = int(folder.name)
            node = node_of.get(_network(pid))
            if node is not None and pid not in keepers:
                yield node, pid

    def rank_pid(self, node: int) -> int:
        """Return the process number of the rank on a node.

        Raises
        ------
        NodesError
            If there is none.
        """
        for at, pid in sorted(self.processes()):
            if at == node:
                with contextlib.suppress(OSError):
                    variables = Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
                    if any(variable.startswith(RANK_VARIABLES) for variable in variables):
                        return pid
        raise NodesError(f"no rank runs on node {node}")

    def bytes_sent(self, node: int) -> int:
        """Return the number of bytes that a node has sent into the network, including headers."""
        read = [*self.inside(node), "cat", "/proc/net/dev"]
        lines = subprocess.run(read, capture_output=True, text=True, check=True).stdout.splitlines()
        return next(int(line.split(":")[1].split()[8]) for line in lines if line.strip().startswith("eth0:"))

    def _end_processes(self) -> None:
        end = time.monotonic() + END_LIMIT_S
        while left := list(self.processes()):
            if time.monotonic() >= end:
                raise NodesError(f"processes {[pid for _, pid in left]} do not end")
            for _, pid in left:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            for job in self._jobs:
                job.poll()  # otherwise they remain as zombies
            time.sleep(0.01)
        for job in self._jobs:
            job.wait(END_LIMIT_S)

    # Faults

    def unplug(self, node: int) -> None:
        """Disconnect a node."""
        self._at_switch("link", "set", f"port{node}", "down")

    def plug_in(self, node: int) -> None:
        """Connect a node again."""
        self._at_switch("link", "set", f"port{node}", "up")

    def impair(self, node: int, delay_s: float = 0.0, loss: float = 0.0, bits_per_s: float = math.inf) -> None:
        """Send a node's traffic over a bad link, in both directions. The traffic of other nodes is not affected.

        Parameters
        ----------
        node : int
        delay_s : float
            Delay of each frame, in addition to the time to send it.
        loss : float
            Fraction of frames that are lost.
        bits_per_s : float
        """
        self.mend(node)
        wire = [sys.executable, str(Path(__file__).with_name("wire.py")), f"near{node}", f"far{node}"]
        enter = ["nsenter", "-t", str(self._switch.pid), "--net", "--"]
        self._wires[node] = _start_ready([*enter, *wire, str(delay_s), str(loss), str(bits_per_s)])
        self._at_switch("link", "add", f"way{node}", "type", "bridge")
        self._at_switch("link", "set", f"way{node}", "up", "mtu", MTU)
        self._at_switch("link", "set", f"near{node}", "master", f"way{node}", "up", "mtu", MTU)
        self._at_switch("link", "set", f"far{node}", "master", "br0", "up", "mtu", MTU)
        self._at_switch("link", "set", f"port{node}", "master", f"way{node}")

    def mend(self, node: int) -> None:
        """Remove a node's bad link, if it has one."""
        if node in self._wires:
            self._at_switch("link", "set", f"port{node}", "master", "br0")
            self._at_switch("link", "del", f"way{node}")
            _end_ready(self._wires.pop(node))

    def freeze(self, node: int) -> None:
        """Freeze a node's rank."""
        os.kill(self.rank_pid(node), signal.SIGSTOP)

    def thaw(self, node: int) -> None:
        """Continue a frozen rank."""
        os.kill(self.rank_pid(node), signal.SIGCONT)

    def kill(self, node: int) -> None:
        """Kill a node's rank."""
        os.kill(self.rank_pid(node), signal.SIGKILL)

    def slow_down(self, node: int, factor: float) -> None:
        """Give a node's rank a ``factor``-th of the processor time that it uses."""
        self._throttles[node] = slow_down(self.rank_pid(node), factor)

    def speed_up(self, node: int) -> None:
        """Remove the limit of a slowed rank."""
        if node in self._throttles:
            self._throttles.pop(node).end()

    def _mend_all(self) -> None:
        endings: list[Callable[[], None]] = [functools.partial(self.speed_up, node) for node in self._throttles]
        endings += [functools.partial(self.mend, node) for node in self._wires]
        with contextlib.ExitStack() as stack:  # an error does not prevent the end of the others
            for ending in endings:
                stack.callback(ending)


def _network(pid: int) -> int:
    """Return the number of a process's network namespace; -1 if it has ended."""
    try:
        return os.stat(f"/proc/{pid}/ns/net").st_ino  # noqa: PTH116 - thousands of them in a loop
    except OSError:
        return -1
