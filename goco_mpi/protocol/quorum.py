"""The ranks that may decide for all: the one rule of the agreements of exact sums and of partial means.

A *quorum* is more than half of the voters, or all voters that remain. Failed voters still count in the half. So any two
quorums share a rank, also across failures, and the later one knows what the earlier one has decided.

No rule can keep that when more than half of the voters have failed, as these may have decided alone. The quorum is then
*lost*. A protocol must then show in another way that it undoes no decision, or end the job.

Exact sums have up to five voters with two replicas, and seven with three. A host with less than half of the ranks has
less than half of the voters. In a loop all ranks vote. If its quorum is lost, it ends with an error if its coordinator
was late, was left out, or lacks the last mean. Otherwise it prints a notice, and assumes that the failed ranks have
made no step without the coordinator.
"""

from collections.abc import Collection, Iterable

from goco_mpi.errors import RunError, ranks_text


class Quorum:
    """The voters of an agreement, as one rank knows them.

    Attributes
    ----------
    remaining : set of int
        The voters that have not failed.
    n_voters : int
        The number of which a majority has more than half.

    Examples
    --------
    >>> quorum = Quorum(range(5))
    >>> quorum.ranks_failed([1, 2])
    >>> quorum.is_met_by({3, 4}), quorum.is_met_by({0, 3, 4}), quorum.is_lost
    (False, True, False)
    """

    def __init__(self, voters: Iterable[int]) -> None:
        self.remaining, self._failed = set(voters), set[int]()
        self.n_voters = len(self.remaining)

    def is_met_by(self, voters: Collection[int]) -> bool:
        """Return whether these voters are a quorum."""
        return 2 * len(voters) > self.n_voters or self.remaining.issubset(voters)

    @property
    def needs_all(self) -> bool:
        """Whether a quorum needs every remaining voter."""
        return 2 * (len(self.remaining) - 1) <= self.n_voters

    @property
    def is_lost(self) -> bool:
        """Whether the failed voters are a quorum."""
        return 2 * len(self.remaining) < self.n_voters

    def ranks_failed(self, ranks: Iterable[int]) -> None:
        """Expect no more answers from ranks that have failed."""
        self._failed |= self.remaining.intersection(ranks)
        self.remaining -= self._failed

    def shrink(self, n_voters: int) -> None:
        """Count fewer voters from now on. A quorum must have made a decision after the others had failed.

        That decision has passed on all earlier ones to a majority of the ``n_voters``.
        """
        self.n_voters = min(self.n_voters, n_voters)

    def loss(self, decisions: str) -> RunError:
        """Return the error for ``decisions`` that only the failed ranks may know."""
        return RunError(
            f"Too many ranks have failed at once: {ranks_text(sorted(self._failed))}. The others may lack {decisions}. "
            "Run again, from the last checkpoint if there is one."
        )
