"""Sums over pieces on real ranks, some of which are slow or stopped."""

import time
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import standby_sum
from goco_mpi.errors import InputError, RunError
from goco_mpi.exact_sums.driver import PieceSums
from goco_mpi.exact_sums.fit_ranks import FitRanks
from goco_mpi.linear.objectives.matrix import Matrix
from goco_mpi.mpi import broadcast_transport
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.terms import SparseTerm

LIMIT_S = 60.0


def pieces(n_pieces: int) -> list[np.ndarray]:
    return list(np.random.default_rng(1).standard_normal((n_pieces, 5, 4)))


def powers(piece: np.ndarray, power: int) -> np.ndarray:
    return piece**power


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(("n_pieces", "n_groups"), [(1, 1), (3, 1), (40, 1), (40, 2)])
def test_all_ranks_have_the_same_bits_after_random_delays(session: Session, n_pieces: int, n_groups: int) -> None:
    rng = np.random.default_rng(session.rank)
    data = pieces(n_pieces)

    def slowly(piece: np.ndarray, power: int) -> np.ndarray:
        time.sleep(rng.choice([0.0, 0.0, 0.0, 1e-3, 2e-2]))
        return powers(piece, power)

    holders = PieceHolders(n_pieces, session.size, n_groups=min(n_groups, session.size))
    sums = PieceSums(session, slowly, data, LIMIT_S, holders)
    totals = np.array([sums(power) for power in range(1, 16)])
    sums.end()
    expected = [np.sum([piece**power for piece in data], axis=0) for power in range(1, 16)]
    np.testing.assert_allclose(totals, expected, rtol=1e-10, atol=1e-12)
    assert len(set(session.comm.allgather(totals.tobytes()))) == 1


@pytest.mark.mpi(min_size=2)
def test_changing_a_total_does_not_affect_a_late_rank(session: Session, tmp_path: Path) -> None:
    directory = Path(session.comm.bcast(str(tmp_path)))
    late = session.size - 1

    def function(piece: np.ndarray, power: int) -> np.ndarray:
        end = time.monotonic() + LIMIT_S
        while session.rank == late and len(list(directory.iterdir())) < late and time.monotonic() < end:
            time.sleep(0.001)
        return powers(piece, power)

    sums = PieceSums(session, function, pieces(7 * session.size), LIMIT_S)
    total = sums(2)
    expected = total.copy()
    total *= -1.0
    if session.rank != late:
        (directory / str(session.rank)).touch()
    sums.end()
    assert len(set(session.comm.allgather(expected.tobytes()))) == 1


@pytest.mark.mpi(min_size=1)
def test_no_sum_follows_an_error(session: Session) -> None:
    def function(piece: int, power: int) -> int:
        return piece // power

    pieces = range(1, 2 * session.size + 1)  # some for each rank
    with standby_sum(function, pieces, comm=session.comm.plain) as total:
        assert total(1) == sum(pieces)
        with pytest.raises(ZeroDivisionError):
            total(0)
        with pytest.raises(RunError, match="An earlier sum has ended with an error"):
            total(1)


@pytest.mark.mpi(min_size=2)
def test_pieces_must_be_there_on_all_ranks(session: Session) -> None:
    pieces = [1, 2] if session.rank else []
    with pytest.raises(InputError, match="at least one"), standby_sum(abs, pieces, comm=session.comm.plain):
        pass


@pytest.mark.mpi(min_size=2)
def test_only_waiting_counts_for_the_time_limit(session: Session) -> None:
    def slowly(piece: np.ndarray, power: int) -> np.ndarray:
        time.sleep(0.5 + 0.05 * (session.rank == 0))
        return powers(piece, power)

    sums = PieceSums(session, slowly, pieces(2 * session.size), 1.0)
    sums(1)  # the pieces of each rank take as long as the limit
    sums.end(LIMIT_S)


@pytest.mark.mpi(min_size=2)
def test_the_others_finish_all_rounds_without_a_stopped_rank(session: Session, tmp_path: Path) -> None:
    directory = Path(session.comm.bcast(str(tmp_path)))
    stopped = session.size - 1
    data = pieces(7 * session.size)

    def until_others_end(piece: np.ndarray, power: int) -> np.ndarray:
        if session.rank == stopped and power >= 3:
            end = time.monotonic() + LIMIT_S
            while len(list(directory.iterdir())) < session.size - 1:
                assert time.monotonic() < end, "the other ranks wait for this one"
                time.sleep(0.01)
        return powers(piece, power)

    sums = PieceSums(session, until_others_end, data, LIMIT_S)
    totals = np.array([sums(power) for power in range(10)])
    if session.rank != stopped:
        (directory / str(session.rank)).touch()
    sums.end()
    assert len(set(session.comm.allgather(totals.tobytes()))) == 1
    # Two ranks hold all pieces, so that the other one computes every piece of the stopped one.
    computed = session.comm.allgather(sums.n_standby)
    assert sum(computed) >= 6 * 7


@pytest.mark.mpi(min_size=2)
def test_a_rank_that_finds_all_sums_does_not_wait(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    def slowly_on_rank_0(piece: np.ndarray, power: int) -> np.ndarray:
        time.sleep(0.02 * (session.rank == 0))  # meanwhile the sums of the others arrive
        return powers(piece, power)

    sums = PieceSums(session, slowly_on_rank_0, pieces(session.size), LIMIT_S)
    stages, wait = [], sums._wait

    def recorded_wait(*arguments) -> None:
        stages.append(sums.rules.sums.stage)
        wait(*arguments)

    monkeypatch.setattr(sums, "_wait", recorded_wait)
    for power in range(5):
        sums(power)
    sums.end()
    assert 3 not in stages


@pytest.mark.mpi(min_size=3)
def test_a_piece_without_a_working_holder_is_an_error(session: Session) -> None:
    sums = PieceSums(session, powers, pieces(7 * session.size), 0.3)
    if session.rank == 0:
        with pytest.raises(RunError, match=r"Ranks \[\d+, \d+\] did not compute piece \d+ within 0.3 s"):
            sums(1)
    session.barrier()


@pytest.mark.mpi(min_size=1)
def test_unequal_or_missing_pieces_are_refused(session: Session) -> None:
    with pytest.raises(InputError, match="pieces must be"), standby_sum(powers, [], comm=session.comm.plain):
        pass
    if session.size > 1:
        unequal = pieces(3 + (session.rank == 1))
        with (
            pytest.raises(RunError, match="the number of pieces"),
            standby_sum(powers, unequal, comm=session.comm.plain),
        ):
            pass


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("copies", [1, 2])
def test_long_sparse_and_short_sums_follow_each_other(session, monkeypatch, copies):
    monkeypatch.setattr(broadcast_transport, "MAX_BLOCK_BYTES", 50_001)
    rng, n_pieces = np.random.default_rng(session.rank), 3 * session.size

    def term(piece, pattern, out):
        time.sleep(rng.choice([0.0, 0.0, 0.01]))
        np.multiply(pattern, piece + 1, out=out)
        return SparseTerm(np.flatnonzero(out), out[out != 0], len(out)) if out.ndim == 1 and piece % 2 else out

    sums = PieceSums(session, term, range(n_pieces), LIMIT_S, PieceHolders(n_pieces, session.size, copies))
    patterns = [
        np.asarray(np.random.default_rng(0).random(shape) < 0.1, dtype)
        for shape in [(100_003,), (), (1, 70_001), (0,), (5,)]
        for dtype in (np.float32, np.float64)
    ]
    totals = [sums(pattern, np.empty_like(pattern)) for pattern in patterns]
    sums.end()
    for total, pattern in zip(totals, patterns, strict=True):
        np.testing.assert_array_equal(total, pattern * pattern.dtype.type(sum(range(n_pieces + 1))), strict=True)


@pytest.mark.mpi(min_size=2)
def test_a_pass_ends_when_another_rank_delivers_its_piece(session):
    rows, finished = np.arange(12.0).reshape(4, 3), []

    def term(piece):
        end = time.monotonic() + LIMIT_S
        while session.rank == 0 and sums.needs(piece) and time.monotonic() < end:
            time.sleep(0.002)
        products = Matrix(rows).pull_back(np.ones((4, 1)))
        finished.append(piece)
        return products.ravel()

    sums = PieceSums(session, term, range(session.size), LIMIT_S)
    total = sums()
    sums.end()
    assert total.tolist() == (session.size * rows.sum(axis=0)).tolist()
    assert session.rank > 0 or not finished


@pytest.mark.mpi(min_size=2)
def test_messages_arrive_while_a_piece_is_computed(session):
    def term(piece):
        end = time.monotonic() + LIMIT_S
        while session.rank == 0 and sums.needs(piece):
            assert time.monotonic() < end, "the piece of the standby holder has not arrived"
            time.sleep(0.002)
        return np.ones(50_000)

    sums = PieceSums(session, term, range(session.size), LIMIT_S)
    total = sums()
    sums.end()
    assert (total == session.size).all()


@pytest.mark.mpi(min_size=2)
def test_copies_of_pieces_reach_their_holders(session):
    sums = FitRanks(session.comm.plain)
    held = sums.send_copies({piece: np.full(50_000, piece) for piece in sums.holders.own(session.rank)})
    sums.end()
    assert list(held) == sums.holders.held(session.rank)
    assert all((part == piece).all() and part.flags.writeable for piece, part in held.items())


@pytest.mark.mpi(min_size=3)
def test_a_sum_fails_when_all_holders_have_ended(session):
    sums = PieceSums(session, powers, pieces(7 * session.size), LIMIT_S)
    if session.rank == 0:
        with pytest.raises(RunError, match="needs ranks that have ended"):
            sums(1)
    sums.end()


@pytest.mark.mpi(min_size=2)
def test_a_rank_that_closes_answers_the_requests_that_it_owes(session, monkeypatch):
    driver = PieceSums(session, powers, pieces(session.size), LIMIT_S)
    driver.stop_answering()
    sums = driver.rules.sums
    monkeypatch.setattr(sums, "_owes", lambda *request: True)
    session.barrier()
    if session.rank == 1:
        sums._request(0, 0)
    while (session.rank == 0 and not sums.owed) or driver.transport.receivers():
        driver.transport.progress()
    driver.end()
    assert not sums.owed and not driver.rules.n_unanswered
