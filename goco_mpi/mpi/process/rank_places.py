"""Find the hosts of all ranks, and warn if the launcher has not placed them as their batch script has asked.

This takes few collective calls, as each of them waits until a slow rank runs again.
"""

import functools
import os
import sys
from collections import Counter
from collections.abc import Iterator, Sequence

from goco_mpi.mpi.process.cores import RANKS_PER_NODE, node_cores, openmp_binds, usable_cores
from goco_mpi.mpi.process.launcher import chosen_threads
from goco_mpi.mpi.process.start import LAUNCH, MPI, world_size

ENTRY_BYTES = MPI.MAX_PROCESSOR_NAME + 16
"""Room for the launcher's number of ranks on a node, and for the name of that node."""


class RankPlaces:
    """Begins to gather the hosts of the ranks of a communicator, without waiting. Collective."""

    def __init__(self, comm: MPI.Intracomm) -> None:
        n_reported = 0 if LAUNCH.is_guess else LAUNCH.n_local
        self._own = f"{n_reported} {MPI.Get_processor_name()}".encode().ljust(ENTRY_BYTES, b"\0")
        self._entries = bytearray(ENTRY_BYTES * comm.Get_size())
        self._request = comm.Iallgather(self._own, self._entries)

    def result(self, comm: MPI.Intracomm) -> tuple[list[str], int]:
        """Return the host of each rank of ``comm``, and how many of these ranks are on this node. Collective.

        The names of the hosts decide if the launcher confirms them. Otherwise MPI does, which takes several calls.
        """
        self._request.Wait()
        entries = [entry.partition(" ") for entry in self._entries.decode().split("\0") if entry]
        hosts = [host for _, _, host in entries]
        counts = Counter(hosts)
        n_others = {int(n_reported) - counts[host] for n_reported, _, host in entries}
        if n_others == {0} or (min(n_others) >= 0 and len(hosts) < world_size()):
            return hosts, counts[hosts[comm.Get_rank()]]
        node = comm.Split_type(MPI.COMM_TYPE_SHARED)
        n_on_node = node.Get_size()
        node.Free()
        return hosts, n_on_node


# --- notices about the placement ---


@functools.cache
def warn_of_placement(hosts: tuple[str, ...]) -> None:
    """Print the notices once, on the first rank of a job whose ranks are on ``hosts``."""
    asked = os.environ.get(RANKS_PER_NODE, "")
    if not asked.isdecimal() or int(asked) == 0:
        return
    part = node_cores() // max(int(asked), hosts.count(hosts[0]))
    meant = min(chosen_threads() or part, part)
    for notice in (*_of_hosts(hosts, int(asked)), *_of_cores(hosts[0], usable_cores(), meant)):
        print(f"goco: {notice}", file=sys.stderr, flush=True)


def _of_hosts(hosts: Sequence[str], asked: int) -> Iterator[str]:
    counts = Counter(hosts)
    host, found = max(counts.items(), key=lambda item: abs(item[1] - asked))
    if found != asked and len(hosts) > 1:  # a rank may start a program that runs alone
        nodes = "nodes" if len(counts) > 1 else "node"
        yield (
            f"each node was meant to have {asked} of the {len(hosts)} ranks, but {host} has {found}. The job uses "
            f"{len(counts)} {nodes}, and its times are not those of the nodes that it asked for. "
            "Check that the launcher belongs to the MPI library, and gets the hosts of the job."
        )


def _of_cores(host: str, usable: int, meant: int) -> Iterator[str]:
    """Yield the notice about a bound rank. Half of the cores may be right, on a site that leaves out hyperthreads."""
    if (2 * usable < meant or usable == 1 < meant) and not openmp_binds():  # a fit undoes the binding of OpenMP
        yield (
            f"rank 0 was meant to have {meant} cores of {host}, but it is bound to {usable}. Switch off the binding "
            "by an option of the launcher, in the script."
        )
