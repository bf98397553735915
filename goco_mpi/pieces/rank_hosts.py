"""The hosts of the ranks. The ranks of one host are slow together and fail together."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence

MAX_NAMED_HOSTS = 4


def node_layout(hosts: Sequence[str]) -> tuple[int, tuple[int, ...]]:
    """Return ``ranks_per_node`` and ``nodes`` for the host of each rank. Nodes are only listed if they are no blocks.

    Examples
    --------
    >>> node_layout("aabbc"), node_layout("abab"), node_layout("abb")
    ((2, ()), (1, (0, 1, 0, 1)), (1, (0, 1, 1)))
    """
    numbers = {host: number for number, host in enumerate(dict.fromkeys(hosts))}
    nodes = tuple(numbers[host] for host in hosts)
    size = max(nodes.count(0), 1)
    return (size, ()) if all(node == rank // size for rank, node in enumerate(nodes)) else (1, nodes)


def ranks_by_node(ranks: Iterable[int], nodes: Sequence[int]) -> list[list[int]]:
    """Return those of some ranks that are on each node. The node with the most comes first.

    Examples
    --------
    >>> ranks_by_node(range(5), nodes=[0, 1, 2, 1, 2])
    [[1, 3], [2, 4], [0]]
    """
    found: dict[int, list[int]] = {}
    for rank in ranks:
        found.setdefault(nodes[rank], []).append(rank)
    return sorted(found.values(), key=len, reverse=True)


def hosts_notice(
    hosts: Sequence[str], holders: Iterable[Collection[int]], voters: Collection[int] = (), remedy: str = ""
) -> str | None:
    """Return a notice that names the hosts that a job on several hosts cannot spare; None if there are none.

    A job needs more than half of its ranks, or half of them with rank 0.

    Parameters
    ----------
    hosts : sequence of str
        The host of each rank.
    holders : iterable of collection of int
        The job needs one rank of each of these.
    voters : collection of int
        The job needs more than half of these.
    remedy : str
        A sentence for the case that a better placement would help.
    """
    sizes = Counter(hosts)
    if len(sizes) < 2:
        return None
    large = {host for host, size in sizes.items() if 2 * size >= len(hosts)}
    needed = {host for host in large if 2 * sizes[host] > len(hosts) or host == hosts[0]}
    needed.update(host for host, n in Counter(hosts[rank] for rank in voters).items() if 2 * n >= len(voters))
    for ranks in holders:
        if len(found := {hosts[rank] for rank in ranks}) == 1:
            needed |= found
    if not needed:
        return None
    names = [host for host in sizes if host in needed]
    named = " or ".join(names) if len(names) <= MAX_NAMED_HOSTS else f"{names[0]} or any of {len(names) - 1} others"
    sentences = [f"This job cannot spare the host {named}."]
    if needed & large:
        sentences.append("Even with replicas it needs a majority of its ranks. Give each host less than half of them.")
    if needed - large:
        sentences.append(f"All replicas of some of its data are on one host. {remedy}".strip())
    return " ".join(sentences)
