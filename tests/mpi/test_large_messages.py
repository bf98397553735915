"""Objects that are larger than one message."""

import numpy as np
import pytest

pytestmark = pytest.mark.mpi(min_size=2)


def value_of(rank):
    table = np.arange(3000.0 * rank).reshape(-1, 3)
    return {"text": "x" * 5000 * rank, "arrays": [table, table.T, table[:, 1]]} if rank else None


def test_objects_arrive_whole_in_parts(session, monkeypatch):
    from goco_mpi.mpi.membership import large_messages

    monkeypatch.setattr(large_messages, "PART_BYTES", 4001)
    own, expected = value_of(session.rank), [value_of(rank) for rank in range(session.size)]
    sent = large_messages.broadcast(session.comm, own, 1)
    everywhere = large_messages.all_values(session.comm, own)
    gathered = list(large_messages.one_by_one(session.comm, own))
    np.testing.assert_equal([sent, everywhere, gathered], [expected[1], expected, expected if session.root else []])
    assert sent["arrays"][0].flags.writeable


def test_ranks_exchange_objects_with_some_others(session, monkeypatch):
    from goco_mpi.mpi.membership import large_messages

    monkeypatch.setattr(large_messages, "PART_BYTES", 4001)
    rank = session.rank
    found = session.exchange({dest: (dest, value_of(rank)) for dest in range(rank + 1)})  # rank 0 sends nothing
    assert list(found) == list(range(rank, session.size))
    np.testing.assert_equal(found, {source: (rank, value_of(source)) for source in found})
    assert session.merged({"all": rank, rank: -rank}, tuple) == {
        "all": tuple(range(session.size)),
        **{other: (-other,) for other in range(session.size)},
    }


@pytest.mark.parametrize("equal", [True, False])
def test_no_rank_allocates_the_parameters_of_all(session, monkeypatch, equal):
    from goco_mpi.run import stacked_params

    monkeypatch.setattr(stacked_params, "STACKED_BYTES", 100)
    rows = [np.arange(50.0) + (0 if equal else rank) for rank in range(session.size)]
    stacked, ranks = stacked_params.stack(session, rows[session.rank], session.rank, equal, None)
    assert ranks == list(range(session.size)) * session.root
    np.testing.assert_equal(stacked, np.array(rows[:1] if equal else rows) if session.root else None)
    if session.root and not equal:
        assert isinstance(stacked.base, np.memmap)


@pytest.mark.parametrize("has_directory", [True, False])
def test_a_program_may_change_large_stacked_parameters(session, monkeypatch, tmp_path, has_directory):
    from goco_mpi import train

    monkeypatch.setattr("goco_mpi.run.stacked_params.STACKED_BYTES", 1)
    experiment = {"rounds": 2, "data": {"source": "synthetic"}, "model": {"kind": "least_squares"}}
    result = train(experiment, out=session.comm.bcast(tmp_path / "run") if has_directory else None)
    if session.root:
        result.stacked_params[1:] = 0.0
        np.testing.assert_allclose(result.stacked_params.sum(axis=0), result.x)
