"""Tell the user if the launcher has not placed the ranks as their batch script has asked."""

import functools
import os
import sys
from collections import Counter
from collections.abc import Iterator, Sequence

from goco_mpi.mpi.process.cores import RANKS_PER_NODE, node_cores, openmp_binds, usable_cores
from goco_mpi.mpi.process.launcher import chosen_threads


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
        yield (
            f"each node was meant to have {asked} of the {len(hosts)} ranks, but {host} has {found}. The job uses "
            f"{len(counts)} node{'s' * (len(counts) > 1)}, and its times are not those of the nodes that it asked for. "
            "Check that the launcher belongs to the MPI library, and gets the hosts of the job."
        )


def _of_cores(host: str, usable: int, meant: int) -> Iterator[str]:
    """Yield the notice about a bound rank. Half of the cores may be right, on a site that leaves out hyperthreads."""
    if (2 * usable < meant or usable == 1 < meant) and not openmp_binds():  # a fit undoes the binding of OpenMP
        yield (
            f"rank 0 was meant to have {meant} cores of {host}, but it is bound to {usable}. Switch off the binding "
            "by an option of the launcher, in the script."
        )
