"""Tasks that fast ranks take over."""

import pytest

from goco_mpi.errors import InputError

pytestmark = pytest.mark.mpi(min_size=2)


def share(session, n_each, do):
    holders = [(owner, (owner + 1) % session.size) for owner in range(session.size) for _ in range(n_each)]
    return session.share_tasks(holders, do)


def test_every_task_has_exactly_one_result(session):
    for n_each in (0, 1, 7, 7):
        results = session.comm.allgather(share(session, n_each, lambda task: task**2))
        found = sorted(pair for own in results for pair in own.items())
        assert found == [(task, task**2) for task in range(n_each * session.size)]


def test_a_slow_rank_skips_the_tasks_that_others_began(session):
    done = []

    def do(task):
        done.append(task)
        if (session.rank, task) == (0, 0):
            session.comm.send(None, 1, 5)
            session.comm.recv(source=1, tag=5)
        elif (session.rank, task) == (1, 5):
            session.comm.recv(source=0, tag=5)
        elif (session.rank, task) == (1, 1):
            session.comm.send(None, 0, 5)

    share(session, 6, do)
    assert [task for task in session.comm.bcast(done) if task < 6] == [0]


def test_all_ranks_raise_the_error_of_the_first_task(session):
    def do(task):
        if task >= 2:
            raise InputError(f"task {task}.")

    with pytest.raises(InputError, match=r"task 2\."):
        share(session, 4, do)
