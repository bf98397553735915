"""Find the hosts of all ranks, and count the ranks of this node, with few collective calls.

Each such call waits until a slow rank runs again.
"""

from collections import Counter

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
