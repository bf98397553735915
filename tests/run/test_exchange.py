"""The exchanges on MPI, without gradients: mixed vectors, waits for neighbours, and the end of a run."""

import math
import shutil
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pytest
from driven_gossip import LIMIT_S, POLL_S, Gossip, ring
from mpi4py import MPI

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.core.exchange.allreduce_exchange import N_STATUS_NUMBERS
from goco_mpi.core.exchange.messages import HEADER_SIZE
from goco_mpi.data.readers import locate
from goco_mpi.mpi.session import Session
from goco_mpi.run.gossip.baseline_engines import AllreduceTransport
from goco_mpi.run.gossip.driver import drive
from goco_mpi.run.gossip.gossip_transport import TAG
from goco_mpi.run.loading import load
from goco_mpi.run.setup import Control, RankInput
from goco_mpi.run.training import graph_of, set_up

INF = math.inf


def star(comm: MPI.Intracomm) -> list[int]:
    return list(range(1, comm.size)) if comm.rank == 0 else [0]


def line(comm: MPI.Intracomm) -> list[int]:
    return [rank for rank in (comm.rank - 1, comm.rank + 1) if 0 <= rank < comm.size]


def vector(rank: int, round_: int, n_params: int) -> np.ndarray:
    """Return the vector of a rank in a round; its elements differ between ranks, rounds and indices."""
    return 1000.0 * rank + round_ + np.arange(n_params) / n_params


def work(rank: int, round_: int) -> None:
    """Keep a rank busy for a scripted, very uneven time."""
    matrix = np.ones((40, 40))
    for _ in range(int(np.random.default_rng((rank, round_)).pareto(1.0) * 10) % 300):
        matrix = matrix @ matrix / 40.0


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("n_params", [3, 20_000], ids=["eager", "rendezvous"])
@pytest.mark.parametrize("neighbors", [ring, star, line])
def test_without_a_deadline_ranks_mix_exactly_the_rounds_vectors(
    session: Session, neighbors: Callable[[MPI.Intracomm], list[int]], n_params: int
) -> None:
    n_rounds = 25
    near = neighbors(session.comm.plain)
    gossip = Gossip(session, near, INF, n_params)
    exchange = gossip.exchange
    for t in range(n_rounds):
        work(session.rank, t)
        gossip.transport.take_in_all()
        own = vector(session.rank, t, n_params)
        gossip.send(t, own)
        gossip.wait(t)
        sent, inbox = exchange.received(t)
        np.testing.assert_array_equal(sent, own)
        for j, received in zip(near, inbox, strict=True):
            assert received.age == 0
            assert received.value is not None
            np.testing.assert_array_equal(received.value, vector(j, t, n_params))
        assert exchange.received_steps() == [t] * len(near)
    gossip.finish(n_rounds, own)
    counts = exchange.counts()
    assert (counts.missed, counts.superseded, counts.suspected) == (0, 0, 0)
    assert counts.messages_sent == counts.messages_received == (n_rounds + 1) * len(near)
    assert counts.bytes_sent == counts.messages_sent * (HEADER_SIZE + n_params) * 8
    assert not exchange.diverged


@pytest.mark.mpi(min_size=2)
def test_after_a_lost_message_the_older_vector_is_mixed(session: Session) -> None:
    near = ring(session.comm.plain)
    # Only the messages of rounds 1 and 3 arrive.
    gossip = Gossip(session, near, INF, arrives=lambda source, round_: round_ in (1, 3))
    for t, newest in enumerate([None, 1, 1, 3, 3, 3]):
        gossip.send(t, vector(session.rank, t, 3))
        gossip.wait(t)
        _, inbox = gossip.exchange.received(t)
        for j, received in zip(near, inbox, strict=True):
            if newest is None:
                assert received.value is None
            else:
                assert received.value is not None
                assert received.age == t - newest
                np.testing.assert_array_equal(received.value, vector(j, newest, 3))
        assert gossip.exchange.received_steps() == [-1 if newest is None else newest] * len(near)
    gossip.finish(6, np.zeros(3))
    # The header of a message that a script loses is still read: no neighbour was late.
    assert gossip.exchange.counts().missed == 0


@pytest.mark.mpi(min_size=2)
def test_with_a_deadline_of_zero_the_last_message_still_arrives(session: Session) -> None:
    n_rounds = 40
    near = ring(session.comm.plain)
    gossip = Gossip(session, near, 0.0)
    exchange = gossip.exchange
    for t in range(n_rounds):
        work(session.rank, t)
        gossip.send(t, vector(session.rank, t, 3))
        gossip.wait(t)
        _, inbox = exchange.received(t)
        for j, received, step in zip(near, inbox, exchange.received_steps(), strict=True):
            assert (received.value is None) == (step < 0)
            if received.value is not None:
                # A vector is complete, and its age is correct.
                assert received.age == t - step
                np.testing.assert_array_equal(received.value, vector(j, step, 3))
    gossip.finish(n_rounds, vector(session.rank, n_rounds, 3))
    counts = exchange.counts()
    # Every message was sent or replaced by a newer one, and all sent messages arrived.
    assert counts.messages_sent + counts.superseded == (n_rounds + 1) * len(near)
    totals = session.comm.allgather((counts.messages_sent, counts.messages_received))
    assert sum(sent for sent, _ in totals) == sum(received for _, received in totals)
    # The last message is never replaced: every rank knows its round.
    assert exchange.newest_round == n_rounds


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("deadline_s", [INF, 0.05, 0.0])
def test_ranks_do_not_wait_for_finished_neighbours(session: Session, deadline_s: float) -> None:
    # Rank 0, the neighbour of all ranks, ends at once. The others continue for very different times.
    n_rounds = 0 if session.rank == 0 else 10 * session.rank
    gossip = Gossip(session, star(session.comm.plain), deadline_s)
    for t in range(n_rounds):
        gossip.send(t, np.ones(3))
        gossip.wait(t)
        for values in gossip.vectors(t):
            np.testing.assert_array_equal(values, np.ones(3))
    gossip.finish(n_rounds, np.ones(3))
    counts = gossip.exchange.counts()
    if session.rank > 0:
        assert counts.messages_received == 1  # the last message
        if deadline_s == INF:
            assert counts.missed == 0  # no message of a finished neighbour is missing


@pytest.mark.mpi(min_size=2)
def test_divergence_spreads_to_neighbours_of_neighbours(session: Session) -> None:
    gossip = Gossip(session, line(session.comm.plain), 0.01)
    end = time.monotonic() + 2.0
    t = 0
    while session.rank > 0 and not gossip.exchange.diverged and time.monotonic() < end:
        gossip.send(t, np.ones(3))
        gossip.wait(t)
        t += 1
    known = gossip.exchange.diverged
    # Ranks that end because another one diverged report the divergence, too.
    gossip.finish(t, np.ones(3), diverged=session.rank == 0)
    assert known == (session.rank > 0)


@pytest.mark.mpi(min_size=2)
def test_thirty_exchanges_in_a_row_leave_no_message_behind(session: Session) -> None:
    for cycle in range(30):
        gossip = Gossip(session, ring(session.comm.plain), INF if cycle % 2 else 0.0)
        for t in range(3):
            gossip.send(t, np.full(3, float(cycle)))
            gossip.wait(t)
            # A message of an earlier exchange would have the number of another cycle.
            for values in gossip.vectors(t):
                np.testing.assert_array_equal(values, cycle)
        gossip.finish(3, np.full(3, float(cycle)))
    session.comm.plain.Barrier()
    assert not session.comm.plain.Iprobe(tag=TAG)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("deadline_s", [0.0, INF])
def test_an_exchange_reuses_its_send_buffers(session: Session, deadline_s: float) -> None:
    near = ring(session.comm.plain)
    gossip = Gossip(session, near, deadline_s)
    addresses = set()
    for round_ in range(200):
        gossip.send(round_, np.ones(3))
        gossip.wait(round_)
        own, _ = gossip.exchange.received(round_)
        addresses.add(own.ctypes.data)
        for values in (own, *gossip.vectors(round_)):
            assert (values == 1.0).all()
    gossip.finish(200, np.ones(3))
    # One buffer in progress to every neighbour, the newest waiting message, and one to fill.
    assert len(addresses) <= len(near) + 2


@pytest.mark.mpi(min_size=2)
def test_a_silent_neighbour_costs_one_wait_until_it_keeps_up(session: Session) -> None:
    # On a star the counts of every other rank are those for rank 0.
    gossip = Gossip(session, star(session.comm.plain), 0.03)
    exchange, transport = gossip.exchange, gossip.transport
    silent = session.rank == 0
    waited_in_vain = []

    def deliver(round_: int) -> None:
        """Take in the messages up to a round, and wait for all ranks."""
        end = time.monotonic() + LIMIT_S
        while any(neighbor.receive.newest_round < round_ for neighbor in exchange.neighbors):
            assert time.monotonic() < end
            transport.take_in_all()
        request = session.comm.plain.Ibarrier()
        while not request.Test():  # a blocking barrier would hold back a message that waits for the previous one
            transport.take_in_all()

    def go_on_without_rank_0(rounds: range) -> None:
        for t in () if silent else rounds:
            gossip.send(t, np.ones(3))
            gossip.wait(t)
            if exchange.wait_policy.is_missing_any():
                waited_in_vain.append(t)
        deliver(rounds[-1] if silent else -1)

    go_on_without_rank_0(range(30))
    for t in range(30, 42):
        gossip.send(t, np.ones(3))
        deliver(t)
        gossip.wait(t)
    go_on_without_rank_0(range(42, 47))
    if not silent:
        counts = exchange.counts()
        assert waited_in_vain == [0, 42]
        assert (counts.missed, counts.suspected) == (30 + 5, 2)
    gossip.finish(100, np.ones(3))


@pytest.mark.mpi(min_size=1)
def test_a_rank_without_neighbours_does_not_wait(session: Session) -> None:
    gossip = Gossip(Session(MPI.COMM_SELF), [], INF)
    for t in range(3):
        gossip.send(t, np.ones(3))
        gossip.wait(t)
        own, inbox = gossip.exchange.received(t)
        assert (own == 1.0).all()
        assert not inbox
    gossip.finish(3, np.ones(3))
    assert gossip.exchange.counts().messages_sent == 0


@pytest.mark.mpi(min_size=1)
def test_allreduce_returns_the_mean_of_fast_and_slow_ranks(session: Session) -> None:
    transport = AllreduceTransport(session.comm.plain, 4, POLL_S)
    exchange = transport.exchange
    for t in range(20):
        work(session.rank, t)
        transport.take_in_all()
        own = vector(session.rank, t, 4)
        exchange.send_buffer()[:] = own
        exchange.start_send(t, t)
        until: float | None = exchange.begin_wait(t)
        while until is not None:
            transport.progress(until)
            until = exchange.still_waiting()
        sent, (mean,) = exchange.received(t)
        np.testing.assert_array_equal(sent, own)
        assert mean.value is not None
        assert mean.age == 0
        expected = np.mean([vector(j, t, 4) for j in range(session.size)], axis=0)
        np.testing.assert_allclose(mean.value, expected, rtol=1e-13)
    transport.close(20, 20, False, session.members)
    counts = exchange.counts()
    assert (counts.messages_sent, counts.messages_received) == (20, 20)
    assert counts.bytes_sent == 20 * (4 + N_STATUS_NUMBERS) * 8
    assert not exchange.diverged


@pytest.mark.mpi(min_size=3)
def test_messages_to_a_frozen_rank_do_not_block_the_others(session: Session) -> None:
    # MPI has a limited buffer for the short messages of a rank to all receivers.
    near = [rank for rank in range(session.size) if rank != session.rank]
    gossip = Gossip(session, near, 1e-3, n_params=100)
    directory = Path(session.comm.bcast(tempfile.mkdtemp() if session.rank == 0 else None))
    guard = time.monotonic() + LIMIT_S
    round_ = heard_round = 0
    session.barrier()
    if session.rank == 0:
        while len(list(directory.iterdir())) < session.size - 1:  # a failure of the others ends the job
            time.sleep(0.01)
    else:
        others = [neighbor.receive for neighbor in gossip.transport.neighbors if neighbor.rank > 0]
        # Far more messages than MPI can buffer, and then more until those of all other ranks have arrived.
        while round_ <= 20000 or any(channel.newest_round < 20000 for channel in others):
            if (oldest_round := min(channel.newest_round for channel in others)) > heard_round:
                heard_round, guard = oldest_round, time.monotonic() + LIMIT_S  # slow ranks are not blocked
            assert time.monotonic() < guard, [channel.newest_round for channel in others]
            gossip.send(round_, np.full(100, float(round_)))
            gossip.wait(round_)
            round_ += 1
        (directory / str(session.rank)).touch()
        while len(list(directory.iterdir())) < session.size - 1 and time.monotonic() < guard:
            gossip.transport.take_in_all()  # other ranks may still need a message of this rank
    gossip.finish(round_, np.zeros(100))
    if session.rank == 0:
        shutil.rmtree(directory)


@pytest.mark.mpi(min_size=2)
def test_neighbours_do_not_wait_for_a_slow_rank(session: Session) -> None:
    n_rounds = 30
    config = parse_config(
        {
            "rounds": n_rounds,
            "data": {"source": "breast_cancer", "shards": 8, "standardize": True},
            "model": {"kind": "logistic", "l2": 1e-2},
            "topology": {"kind": "star"},
            "placement": {"replication": 2},
            "inject": {"kind": "slow", "ranks": [0], "factor": 1e5, "work_s": 1e-3},
            "method": {"gradient_deadline_s": INF, "message_deadline_s": 0.05, "preconditioned": False},
        }
    )
    layout = lay_out(config, session.size)
    _, local, loading = load(session, layout, locate(config.data), ExitStack())
    with graph_of(session, layout) as graph:
        run = set_up(session, RankInput(layout, local, np.zeros(local.n_params), loading, graph=graph), Control())
        assert run.transport._graph is graph
        assert graph.Get_topology() == MPI.DIST_GRAPH
        sources, destinations, _ = graph.Get_dist_neighbors()
        assert sorted(sources) == sorted(destinations) == star(session.comm.plain)
        session.barrier()
        drive(run.rank, run.transport)
        run.transport.close(run.rank.round, run.rank.counts.rounds, run.rank.diverged, session.members)
    # Rounds only advance with finished gradients, and rank 0 finishes none.
    gradients = session.comm.allgather(run.rank.worker.gradients.counts.gradients)
    assert gradients[0] == 0
    assert sum(gradients) >= n_rounds
    assert run.rank.round == n_rounds
    # The first rank that needed a vector of rank 0 waited once.
    suspected = session.comm.allgather(run.rank.exchange.counts().suspected)
    assert sum(suspected[1:]) >= 1
    assert np.abs(run.rank.params).max() > 1e-3  # rank 0 uses the vectors of the others
