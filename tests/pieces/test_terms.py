"""Dense and sparse terms of a sum, and the memory in which they are added."""

import tracemalloc

import numpy as np
import pytest

from goco_mpi.compute import threads
from goco_mpi.errors import ArgumentError
from goco_mpi.exact_sums.rules.standby_sum import StandbySum
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.terms import SparseTerm, added, as_term, cut, dense

pytestmark = pytest.mark.variants(2)


@pytest.mark.parametrize("dtype", [np.float32, np.float64])
def test_sparse_terms_give_the_bits_of_dense_ones(dtype):
    rows = np.random.default_rng(0).standard_normal((4, 101)).astype(dtype)
    rows *= rows > 0.5  # some of the zeros are negative
    terms = [as_term(SparseTerm(np.flatnonzero(row), row[row != 0], 101)) for row in rows]
    assert added(terms).tobytes() == added(rows).tobytes() == sum(rows).tobytes()
    parts = [dense(SparseTerm.unpacked(cut(terms[0], part, 40).packed())) for part in range(40)]
    np.testing.assert_array_equal(np.concatenate(parts), rows[0], strict=True)


@pytest.mark.parametrize("indices", [[1, 0], [1, 1], [-1, 0], [0, 3], [0], [0.0, 1.0]])
def test_wrong_indices_are_refused(indices):
    with pytest.raises(ArgumentError, match="SparseTerm"):
        as_term(SparseTerm(indices, [1.0, 2.0], 3))


def test_threads_give_the_same_bits(monkeypatch):
    monkeypatch.setattr(threads, "_n_threads", 3)
    rows = np.random.default_rng(0).standard_normal((3, 600_001))
    assert added(rows).tobytes() == sum(rows).tobytes()


def test_a_rank_adds_its_pieces_into_one_vector():
    value = np.ones(100_000)
    tracemalloc.start()
    try:
        for action in StandbySum(0, PieceHolders(20, 1), lambda: 0.0).total():
            action.value = value
        assert tracemalloc.get_traced_memory()[1] < 1.5 * value.nbytes
    finally:
        tracemalloc.stop()
