"""Evaluate the recorded parameters of a run on all ranks, after the rounds, so that it takes no training time."""

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.schema import RecordConfig
from goco_mpi.core.local_objective import LocalObjective, RowObjective
from goco_mpi.linear.model_scores import ModelScores, scores_of
from goco_mpi.mpi.membership.large_messages import broadcast
from goco_mpi.mpi.membership.polled_comm import PolledComm
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.sums import Computation, Sums, computed_alone
from goco_mpi.pieces.terms import Term, dense
from goco_mpi.protocol import attendance
from goco_mpi.record import history_columns
from goco_mpi.record.recorders import Snapshots

CHUNK_BYTES = 16 << 20
"""Size of the parameters that are averaged at a time."""


def history(
    session: Session,
    local: LocalObjective,
    snapshots: Snapshots,
    losses: dict[int, float] | None = None,
    equal: bool = False,
    recomputes: bool = False,
    record: RecordConfig = RecordConfig(),  # noqa: B008 - it is frozen
) -> tuple[list[dict[str, Any]], Array]:
    """Evaluate the mean of the parameters at every recorded round. Collective.

    Known ``losses`` by round, the same on every rank, are only computed again if the call ``recomputes`` them.
    A round without parameters has no test score, and no row unless its loss is known.
    See `_align` for the ranks that count in a row, and for ``equal``.

    Returns
    -------
    rows : list of dict
        Rows of ``history.csv`` in order of rounds, the same on every rank.
    mean : ndarray of shape (n_params,)
        The parameters of the last row.
    """
    comm, size = session.comm, session.comm.Get_size()
    rounds, median_times, newest, counted, first_rank = _align(comm, snapshots, equal)
    counts, n_counted = counted[comm.Get_rank()], counted.sum(axis=0)
    known = np.array([(losses or {}).get(round_, np.nan) / size for round_ in rounds])
    totals = np.zeros((len(rounds), 7))
    totals[:, 0], totals[:, 5:] = known, np.array(snapshots.costs)[newest]
    if (own_first := snapshots.rounds[0]) > rounds[0]:  # the earlier costs of this rank are unknown
        totals[:, 5:] *= np.minimum(np.divide(rounds, own_first), 1.0)[:, None]
    params = [snapshots.params[index] for index in newest]
    if snapshots.keeps_params:
        means = _means(session, params, counts, n_counted)
    else:  # all ranks have the last parameters, and usually the first ones
        if first_rank is not None:
            params[0] = broadcast(comm, params[0], first_rank)
        means = ((row, params[row], 0.0) for row in sorted({0, len(rounds) - 1}))
    for row, mean, squares in means:
        loss_of = local.loss if row in (0, len(rounds) - 1) else local.sampled_loss
        loss = loss_of(mean) if recomputes or np.isnan(known[row]) else known[row]
        totals[row, :5] = loss, squares, *local.test_sums(mean)
    comm.Allreduce(MPI.IN_PLACE, totals)
    of_ranks: dict[int, dict[str, float | None]] = {}
    for row, (loss, _, *test) in enumerate(totals[:, :5]) if record.rank_loss or record.rank_scores else ():
        if equal:
            parts = np.array([[loss, *test]])
        else:
            each = (broadcast(comm, params[row], rank) for rank in np.flatnonzero(counted[:, row]).tolist())
            parts = comm.allreduce(np.array([_sums_of_rank(local, one, record) for one in each]))
        of_ranks[rounds[row]] = history_columns.of_ranks(parts, record)
    rows = [
        {
            "round": int(round_),
            "wall_s": float(time_s),
            "loss": float(loss),
            "consensus_distance": float(np.sqrt(squares / n_ranks)),
            **history_columns.of_test_rows(*test),
            "bytes_sent": float(n_bytes / size),
            "shard_gradients": float(n_gradients / size),
            **of_ranks.get(round_, {}),
        }
        for round_, time_s, n_ranks, (loss, squares, *test, n_bytes, n_gradients) in zip(
            rounds, median_times, n_counted, totals, strict=True
        )
        if snapshots.keeps_params or not np.isnan(loss) or round_ in (rounds[0], rounds[-1])
    ]
    return rows, mean.copy()


def _sums_of_rank(local: LocalObjective, params: Array, record: RecordConfig) -> list[float]:
    """Return this rank's part of the loss and of the test sums at the parameters of some rank, as far as needed."""
    loss = local.loss(params) if record.rank_loss else 0.0
    return [loss, *(local.test_sums(params)[:2] if record.rank_scores else (0.0, 0.0))]


def _align(
    comm: PolledComm, snapshots: Snapshots, equal: bool
) -> tuple[list[int], Array, NDArray[np.intp], NDArray[np.bool_], int | None]:
    """Return the rounds of the history, their times, this rank's snapshot of each, and which ranks count. Collective.

    A rank without a snapshot of that round counts with its newest older one, unless that is far behind
    (`goco_mpi.protocol.attendance`), and with its costs until then. With a method that keeps the parameters of all
    ranks ``equal`` in each round, such a rank was late, and only the parameters of the others count; of exact GOCO,
    those with the smallest estimated error. The time of a row is that at which the median rank reached the round.

    After a crash, some ranks may lack the earlier snapshots, and do not count in those rows. The last value is then a
    rank that has them.
    """
    size = comm.Get_size()

    def gather() -> list[Any]:
        times_s, attendances = np.array(snapshots.times_s), np.array(snapshots.attendances)
        errors = snapshots.errors if equal else {}
        return comm.allgather((snapshots.rounds, times_s, snapshots.every, attendances, snapshots.first_round, errors))

    gathered = gather()
    if len(intervals := {every for _, _, every, *_ in gathered}) > 1:
        snapshots.thin(max(intervals))
        gathered = gather()
    of_ranks = [(own, times_s) for own, times_s, *_ in gathered]
    first_rounds = [min(first_round, own[-1]) for own, *_, first_round, _ in gathered]
    first_round = min(first_rounds)
    # The round in which a rank without the earlier snapshots has begun is no row: the others lack that snapshot.
    of_rows = (own[1:] if first > first_round else own for (own, _), first in zip(of_ranks, first_rounds, strict=True))
    rounds = sorted({round_ for own in of_rows for round_ in own if round_ >= first_round})
    places = {round_: row for row, round_ in enumerate(rounds)}
    has_begun = np.less_equal.outer([own[0] for own, _ in of_ranks], rounds)

    def newest_of(own: Sequence[int]) -> NDArray[np.intp]:
        return np.maximum(np.searchsorted(own, rounds, side="right") - 1, 0)

    # np.median and np.isin would import numpy.ma, for which all ranks wait on a slow one.
    reached_s = np.array([times_s[np.searchsorted(own, rounds, side="left")] for own, times_s in of_ranks])
    reached_s = np.sort(np.where(has_begun, reached_s, np.inf), axis=0)
    n_begun, rows = has_begun.sum(axis=0), np.arange(len(rounds))
    median_times = (reached_s[(n_begun - 1) // 2, rows] + reached_s[n_begun // 2, rows]) / 2.0
    counted = np.full((size, len(rounds)), False) if equal else has_begun.copy()
    for place, (own, _) in enumerate(of_ranks):
        counted[place, [places[round_] for round_ in own if round_ in places]] = True
    errors = np.array([[own.get(round_, np.inf) for round_ in rounds] for *_, own in gathered])
    counted &= ~(errors > np.where(counted, errors, np.inf).min(axis=0))
    if not equal:
        ages = [attendances[newest_of(own)] for own, _, _, attendances, *_ in gathered]
        for row, (column, begun) in enumerate(zip(np.stack(ages, axis=1), has_begun.T, strict=True)):
            counted[begun, row] = attendance.counted([attendance.Attendance(*one) for one in column[begun].tolist()])
    first_rank = first_rounds.index(first_round) if max(first_rounds) > first_round else None
    return rounds, median_times, newest_of(snapshots.rounds), counted, first_rank


def _means(
    session: Session, params: list[Array], counts: NDArray[np.bool_], n_counted: NDArray[np.intp]
) -> Iterator[tuple[int, Array, float]]:
    """Yield each row, the mean of the parameters that count in it, and this rank's squared distance. Collective."""
    # Many rows per collective operation: each operation may cost a time slice where ranks share cores.
    n_rows = max(1, CHUNK_BYTES // params[0].nbytes)
    for start in range(0, len(params), n_rows):
        own = np.stack(params[start : start + n_rows])
        rows = slice(start, start + len(own))
        own[~counts[rows]] = 0.0
        mean = np.empty_like(own)
        session.comm.Allreduce(own, mean)
        mean /= n_counted[rows, None]
        for place, deviation in enumerate((own - mean) * counts[rows, None]):
            yield start + place, mean[place], float(deviation @ deviation)


def scores_without_refit(session: Session, local: RowObjective, params: Array) -> ModelScores:
    """Return the test scores of parameters that are the same on all ranks. Collective."""
    final = local.saved_params(params)
    test: Any = local.test
    own = [] if test is None else [0]
    return summed(session, lambda: scores_of(local.objective, lambda _: test, final), own)


def summed[T](session: Session, algorithm: Callable[[], Sums[T]], own: Sequence[int]) -> T:
    """Return the result of an algorithm, of whose pieces this rank computes the ``own`` ones. Collective."""

    def total(term: Callable[[int], Term]) -> Array:
        of_rank = sum(dense(term(piece)) for piece in own)  # a rank without pieces has a plain 0
        return np.asarray(sum(session.comm.allgather(of_rank)))

    return computed_alone(Computation("evaluation", algorithm), total)
