"""Decentralized gradient descent without coding: each shard is on one worker, and nothing makes up for late ones.

With infinite deadlines it waits for all workers. With finite ones it ignores slow workers, and with them their data.
The step is that of `goco_mpi.core.methods.goco`.

References
----------
Nedic & Ozdaglar, "Distributed subgradient methods for multi-agent optimization", IEEE TAC 2009;
Yuan, Ling & Yin, "On the convergence of decentralized gradient descent", SIAM J. Optim. 2016.
"""

from goco_mpi.core.methods.goco import Descent
from goco_mpi.core.methods.options import GossipOptions


class DgdOptions(GossipOptions, frozen=True):
    """Gossip without coding, for comparison: each shard is on one rank."""


class Dgd(Descent):
    """The step and the average of GOCO, with each shard on one worker."""

    options = DgdOptions
    coded = False
