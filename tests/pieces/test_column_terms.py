"""Terms with only some columns, and the parts in which they travel, against dense vectors."""

import numpy as np
import pytest

from goco_mpi.compute import kernels
from goco_mpi.pieces.column_terms import ColumnSet, ColumnTerm, MaskedTerm
from goco_mpi.pieces.slices import Slices
from goco_mpi.pieces.terms import cut, dense, plus


def sum_of_pieces(rng, n_columns, width, n_rest, common=None):
    """Return the sum of random terms, and the same sum of dense vectors."""
    total, expected = None, 0.0
    for _ in range(rng.integers(1, 4)):
        marks = rng.random(n_columns) < rng.choice([0.0, 0.1, 0.6])
        table, rest = rng.standard_normal((n_columns, width)) * marks[:, None], rng.standard_normal(n_rest)
        total = plus(total, ColumnTerm(((ColumnSet.marked(marks), table[marks].ravel()),), width, rest, common))
        expected = expected + np.append(table, rest)
    return total, expected


def arrived(part):
    return dense(MaskedTerm.unpacked(part.packed()) if isinstance(part, MaskedTerm) else part)


@pytest.mark.parametrize("compiled", [kernels.compiled, None], ids=["compiled", "numpy"])
def test_parts_have_the_bits_of_the_dense_sum(compiled, monkeypatch):
    monkeypatch.setattr(kernels, "compiled", compiled)
    rng = np.random.default_rng(0)
    for _ in range(400):
        n_parts = int(rng.integers(1, 9))
        term, expected = sum_of_pieces(rng, *(int(rng.choice(one)) for one in ([1, 5, 200], [1, 3, 20], [0, 1, 300])))
        np.testing.assert_array_equal(dense(term), expected)
        for part in range(n_parts):
            np.testing.assert_array_equal(arrived(cut(term, part, n_parts)), cut(expected, part, n_parts))


@pytest.mark.parametrize("compiled", [kernels.compiled, None], ids=["compiled", "numpy"])
def test_sliced_parts_are_the_local_vectors(compiled, monkeypatch):
    monkeypatch.setattr(kernels, "compiled", compiled)
    rng = np.random.default_rng(1)
    for _ in range(200):
        n_columns, width, n_parts = int(rng.choice([7, 200])), int(rng.integers(1, 4)), int(rng.integers(2, 9))
        common = np.flatnonzero(rng.random(n_columns) < 0.1)
        term, expected = sum_of_pieces(rng, n_columns, width, 5, common)
        rests, squares = [], 0.0
        for part in range(n_parts):
            slices = Slices(part, n_parts, n_columns, width, common)
            local, found = slices.local(expected[:-5]), arrived(cut(term, part, n_parts))
            np.testing.assert_array_equal(found[: len(local)], local)
            rests.extend(found[len(local) :])
            squares += np.square(local[: len(local) - slices.uncounted]).sum()
        assert rests == expected[-5:].tolist()
        assert squares == pytest.approx(np.square(expected[:-5]).sum())
