"""Decide when a rank computes the pieces of others. A wrong decision costs time, and never changes a total.

A rank that would wait can compute a piece for free. But it waits longer where standing in has further costs:

- **The first use of a copy** prepares its rows, which may take as long as many sums. The waits for its owner must first
  add up to about that time, which the rank knows from its own pieces.
- **Standby pieces are sent singly.** Each further slow owner therefore adds the time of the messages of a whole sum.
- **The solver's step** before a sum delays a slow rank, too. Each slow owner adds a part of its time, as slow ranks
  with a common piece stay needed.

A rank that was late gets no time. It then never finishes, and does not show how slow it is. So if several running ranks
are slow, and these costs are high, they get their time again after 1, 2, 4, 8, ... rounds.
"""

import math
from collections import Counter

from goco_mpi.exact_sums.rules.patience import PATIENCE, Patience
from goco_mpi.exact_sums.rules.round_parts import RoundParts
from goco_mpi.pieces.piece_holders import PieceHolders

MAX_PASSES = 8.0
"""Time of the first sum, or of a step, that counts, relative to the longest later sum. The rank may have paused."""
MAX_DOUBT = 3
"""Rounds for which a rank that was often late must be on time. A mildly slow one is on time now and then."""
MESSAGE_S = 2e-4
"""Processor time for sending a short piece to one rank, and for taking one in."""


class StandIn:
    """The times at which one rank computes its copies."""

    def __init__(self, rank: int, holders: PieceHolders, patience: Patience) -> None:
        self._patience = patience
        self._n_receivers = len(holders.groups.members(holders.groups.group_of(rank))) - 1
        of_pieces = {piece: holders.holders(piece) for piece in holders.held(rank)}
        self._before = {piece: ranks[: ranks.index(rank)] for piece, ranks in of_pieces.items()}
        self._owners = {before[0] for before in self._before.values() if before}
        self._first_work_s = self._later_work_s = 0.0
        self._waited_s: dict[int, float] = {}  # for each owner whose copies are not prepared
        self._overdue_s: dict[int, float] = {}  # the time from which the wait for such an owner is still to be added
        self._n_late_rounds = 0
        self._doubt: Counter[int] = Counter()
        self._has_solver, self._step_began_s, self._step_s = False, math.inf, 0.0

    def expect_new_rows(self) -> None:
        """Note that a solver begins, which prepares each piece when it is first computed."""
        self._has_solver, self._step_began_s = True, math.inf
        self._first_work_s = self._later_work_s = 0.0
        self._waited_s, self._overdue_s = dict.fromkeys(self._owners, 0.0), {}

    def begin_round(self, now_s: float) -> None:
        """Note the end of the solver's step."""
        self._step_s = max(now_s - self._step_began_s, 0.0) if self._has_solver else 0.0

    def note_prepared(self, owner: int) -> None:
        """Note that this rank has begun with a piece of an owner."""
        self._waited_s.pop(owner, None)

    def note_own_pieces(self) -> None:
        """Note that this rank has computed its own pieces, and that its `Patience` has their time."""
        if self._first_work_s:
            self._later_work_s = max(self._later_work_s, self._patience.work_s)
        else:
            self._first_work_s = self._patience.work_s

    def next_due(self, now: RoundParts, late: set[int], now_s: float) -> tuple[float, int]:
        """Return when this rank computes a missing piece, and which one: after the holders before it that are not late.

        It begins with the last pieces, as their owners begin with the first ones. As long as the sums of other ranks
        arrive, a missing one may be next.
        """
        self._add_waits(now_s)
        patience, found = self._patience, (math.inf, 0)
        if not (pieces := sorted(now.missing.intersection(self._before))):
            return found
        n_slow, last_sum_s = self._n_slow(now, self._owners - late), max(now.arrivals_s.values(), default=-math.inf)
        first_use_s = n_slow * self._limited(self._first_work_s) - patience.work_s
        further_s = self._further_s(n_slow)
        for piece in pieces:
            before, due_s = self._before[piece], patience.end_of_own_s
            if n_before := sum(rank not in late for rank in before):
                due_s += n_before * patience.work_s + further_s
                due_s = max(due_s, last_sum_s) + n_before * patience.transfer_s
                if (left_s := first_use_s - self._waited_s.get(owner := before[0], math.inf)) > 0.0:
                    self._overdue_s[owner] = max(due_s, now_s)
                    due_s = self._overdue_s[owner] + left_s
            if due_s <= found[0]:
                found = due_s, piece
        return found

    def still_late(self, now: RoundParts, late: set[int], running: set[int], now_s: float) -> set[int]:
        """End a round in which some ranks were late, and return those that get no time in the next one."""
        self._add_waits(now_s)
        self._step_began_s = now_s
        self._n_late_rounds = self._n_late_rounds + 1 if running & late else 0
        for rank in late.union(self._doubt):
            self._doubt[rank] = min(self._doubt[rank] + (1 if rank in late else -1), MAX_DOUBT)
        if self._n_late_rounds.bit_count() == 1:
            further_s = self._further_s(self._n_slow(now, running & self._owners)) - self._further_s(1)
            for rank in running if further_s > self._patience.work_s else ():
                del self._doubt[rank]
        self._doubt = +self._doubt
        return set(self._doubt)

    def excuse(self, rank: int) -> bool:
        """Count the last round as one in which a rank was on time; return whether it now gets time again."""
        self._doubt[rank] = max(self._doubt[rank] - 2, 0)
        return not self._doubt[rank]

    def _n_slow(self, now: RoundParts, owners: set[int]) -> int:
        """Return the number of the owners whose sums have not arrived in the time that a single one gets."""
        timely_s = self._patience.end_of_own_s + self._patience.work_s + self._patience.transfer_s
        return sum(now.arrivals_s.get(owner, math.inf) > timely_s for owner in owners)

    def _further_s(self, n_slow: int) -> float:
        """Return the time that so many slow owners get for the solver's step, and to save messages."""
        messages_s = self._n_receivers * MESSAGE_S + self._patience.transfer_s
        return n_slow * self._limited(PATIENCE * self._step_s) + max(n_slow - 1, 0) * messages_s

    def _limited(self, wait_s: float) -> float:
        return min(wait_s, MAX_PASSES * max(self._later_work_s, self._patience.work_s))

    def _add_waits(self, now_s: float) -> None:
        overdue_s, self._overdue_s = self._overdue_s, {}
        for owner in overdue_s.keys() & self._waited_s.keys():
            self._waited_s[owner] += max(now_s - overdue_s[owner], 0.0)
