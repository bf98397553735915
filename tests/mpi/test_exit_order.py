"""After a failure, ranks end one after another. Otherwise the launcher of Open MPI 5.0 can hang."""

from types import SimpleNamespace

import pytest


@pytest.mark.mpi
def test_one_rank_aborts_and_the_others_exit_at_different_times(monkeypatch):
    from goco_mpi.mpi.process import process_failures

    delays, remaining = [], range(1, 16)
    monkeypatch.setattr(process_failures, "FailedRanks", lambda _: SimpleNamespace(update=lambda: {0}))
    monkeypatch.setattr(process_failures, "pass_on_alarms", delays.append)
    comms = [SimpleNamespace(Get_rank=lambda rank=rank: rank, Get_size=lambda: 16) for rank in remaining]
    assert [process_failures.stagger_abort_messages(comm) for comm in comms] == [True] + [False] * 14
    assert len(set(delays)) == 14
