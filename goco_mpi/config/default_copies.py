"""The number of copies of each shard in an experiment that does not give it, for methods with standby holders."""

import math

from goco_mpi.config.schema import RunConfig
from goco_mpi.pieces import piece_holders


def default_copies(config: RunConfig, n_ranks: int, max_copies: float = math.inf) -> tuple[int, str]:
    """Return the number of ranks that have each shard, and the reason. With one rank it is 1.

    Parameters
    ----------
    config : RunConfig
    n_ranks : int
    max_copies : float
        Number of copies of the whole data that fit into the memory of all ranks.

    Examples
    --------
    >>> from goco_mpi.config.schema import PlacementConfig
    >>> default_copies(RunConfig(), 8)
    (2, 'one rank may be slow or stopped')
    >>> default_copies(RunConfig(placement=PlacementConfig(ranks_per_node=8)), 1024)
    (3, 'several of 128 nodes may be slow or stopped at the same time')
    >>> default_copies(RunConfig(), 8, max_copies=1.9)
    (1, 'more replicas do not fit into the memory of the nodes; all ranks wait for the slowest')
    """
    section = config.placement
    per_node = section.ranks_per_node or 1
    wanted = piece_holders.default_copies(n_ranks, per_node, section.nodes)
    copies = max(1, int(min(wanted, max_copies)))
    if copies < wanted:
        waits = "; all ranks wait for the slowest" if copies == 1 else ""
        return copies, f"more replicas do not fit into the memory of the nodes{waits}"
    if copies <= 2:
        return copies, "one rank may be slow or stopped"
    n_nodes = len(set(section.nodes)) or math.ceil(n_ranks / per_node)
    counted = f"{n_ranks} ranks" if n_nodes == n_ranks else f"{n_nodes} nodes"
    return copies, f"several of {counted} may be slow or stopped at the same time"
