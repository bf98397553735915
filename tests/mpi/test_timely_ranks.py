"""Collective calls that go on without late ranks."""

import math
import random

import numpy as np
import pytest

from goco_mpi.errors import InputError
from goco_mpi.mpi.membership.timely_ranks import TimelyRanks

pytestmark = pytest.mark.mpi(min_size=2)


def of_all_kinds(ranks, own):
    """Make each collective call, and compare its result with the numbers of the ranks."""
    on_time = ranks.on_time
    assert ranks.gather(own) == on_time
    assert ranks.from_root(lambda: own) == on_time[0]
    assert ranks.broadcast(own, ranks.size - 1) == on_time[-1]
    sent = {place: [np.full(5000, 100 * own + rank) for _ in range(20)] for place, rank in enumerate(on_time)}
    received = [np.unique(arrays).tolist() for arrays in ranks.exchange(sent).values()]
    assert received == ([] if ranks.is_late else [[100 * rank + own] for rank in on_time])


def test_all_ranks_end_in_one_attempt_whoever_gives_up_on_whom(session, monkeypatch):
    n_late = 0
    for seed in range(40):
        own, shared = random.Random(1000 * seed + session.rank), random.Random(seed)
        chance, slow = shared.choice([0.01, 0.1, 1.0]), shared.randrange(2 * session.size)

        def overdue(ranks, awaited, *_, own=own, chance=chance):
            return {own.choice(sorted(awaited))} if own.random() < chance else set()

        def action(ranks, slow=slow):
            of_all_kinds(ranks, session.rank)
            if slow < ranks.size and ranks.can_spare([slow]):
                ranks.bypass({slow: 2.0})
            assert ranks.scatter(lambda place: ranks.on_time[place]) == session.rank
            done = ranks.share_tasks([range(ranks.size)] * 3, lambda task: task)
            return sorted(task for tasks in ranks.gather(list(done)) for task in tasks)

        monkeypatch.setattr(TimelyRanks, "_overdue", overdue)
        ranks, result = session.without_late(action, lambda late: len(late) < session.size)
        assert result == (None if ranks.is_late else [0, 1, 2])
        assert ranks.gather(session.rank) == ranks.on_time
        ranks.repeated(lambda timely: of_all_kinds(timely, session.rank))
        assert session.gather(dict(ranks.late)) == [ranks.late] * session.size
        n_late += math.inf in ranks.late.values()
    assert n_late


def test_a_late_rank_gets_the_values_as_they_were_sent(session):
    ranks, _ = session.without_late(lambda ranks: ranks.bypass({0: 2.0}), lambda late: True)
    arrays = [np.full(100_000, float(number)) for number in range(30)]
    if ranks.is_late:
        session.barrier()
    found = [ranks.broadcast(array).mean() for array in arrays]
    if not ranks.is_late:
        for array in arrays:
            array[:] = -1.0
        session.barrier()
    session.barrier()
    assert found == list(range(30))


def test_an_error_reaches_the_late_rank_and_one_that_is_on_time_prints_it(session):
    def action(ranks):
        ranks.bypass({0: 2.0})
        raise InputError("No rows.")

    with pytest.raises(InputError, match="No rows") as caught:
        session.without_late(action, lambda late: True)
    assert caught.value.agreed
    assert session.gather(caught.value.silent) == [rank != 1 for rank in range(session.size)]
