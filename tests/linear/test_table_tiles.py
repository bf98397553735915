"""Products with the rows of a wide table are those of their dense matrix, with the same bits on every holder."""

import pickle

import numpy as np
import pytest

from goco_mpi.compute import kernels, threads
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import Logistic, WeightedRows, matrix, positions
from goco_mpi.linear.objectives.categorical import CategoricalRows, Layout

pytestmark = pytest.mark.skipif(kernels.compiled is None, reason="needs the compiled kernels")


@pytest.fixture(autouse=True)
def small_tiles(monkeypatch):
    monkeypatch.setattr(matrix, "ALWAYS_TILED_COLUMNS", 1)
    monkeypatch.setattr(threads, "MIN_TASK_BYTES", 2000)
    monkeypatch.setattr(positions, "MANY_ROWS", 100)


def random_piece(rng):
    """Return some rows within a larger table, and their dense matrix."""
    n_rows, n_numbers, dtype = rng.choice([1, 2, 63, 130, 1001]), rng.integers(5), rng.choice(["f8", "f4"])
    widths, has_gaps = rng.choice([1, 3, 40, 256, 257], rng.integers(1, 9)), rng.random(n_numbers) < 0.6
    starts = np.cumsum([n_numbers + has_gaps.sum(), *widths], dtype=np.int32)
    layout = Layout(rng.normal(size=n_numbers), np.flatnonzero(has_gaps).astype(np.int32), starts, rng.random() < 0.5)
    rows = CategoricalRows.empty(layout, n_rows + 7, dtype).chosen(slice(3, n_rows + 3))
    gaps = (rng.random(rows.numbers.shape) < 0.3) & has_gaps
    rows.numbers[:] = np.where(gaps, np.nan, rng.integers(-1, 3, gaps.shape) * rng.choice([0, 1, 0.3], n_numbers))
    rows.positions[:] = rng.integers(widths, size=rows.positions.shape)
    ones = [np.eye(width)[own] for width, own in zip(widths, rows.positions[:].T, strict=True)]
    numbers = np.where(gaps, layout.means.astype(dtype), rows.numbers)
    return rows, np.hstack([numbers, gaps[:, has_gaps], *ones, np.ones((n_rows, int(layout.intercept)))])


def test_products_are_those_of_the_dense_matrix():
    for rng in map(np.random.default_rng, range(100)):
        (rows, dense), width, intercept = random_piece(rng), rng.choice([1, 1, 3]), rng.random() < 0.5
        n_shifted = rng.choice([0, len(rows.layout.means), len(rows.layout.means) + 1])
        shift = 2.0 * (np.arange(rows.shape[1]) < n_shifted)
        dense = np.hstack([dense - shift, np.ones((len(dense), int(intercept)))])
        owner, holder = (
            matrix.Matrix(one, intercept, shift if n_shifted else None)
            for one in (rows, pickle.loads(pickle.dumps(rows)))
        )
        np.testing.assert_array_equal(owner.columns, np.flatnonzero(dense.any(axis=0)))
        if holder.has_table_tiles:
            holder.mark_columns(marks := np.zeros(dense.shape[1], bool))
            np.testing.assert_array_equal(marks, dense.any(axis=0))
        dense = dense[:, owner.columns]
        table, values = rng.normal(size=(dense.shape[1], width)), rng.normal(size=(len(dense), width))
        outputs, sums = owner.times(table), owner.pull_back(values, (0, 1, 2))
        np.testing.assert_allclose(outputs, dense @ table, atol=1e-11)
        np.testing.assert_allclose(sums, [one.T @ values for one in (dense != 0, dense, dense**2)], atol=1e-11)
        np.testing.assert_array_equal(holder.times(table), outputs)
        np.testing.assert_array_equal(holder.pull_back(values, (0, 1, 2)), sums)


def test_long_columns_are_read_in_place():
    rng, n_rows = np.random.default_rng(0), 150_000
    rows = CategoricalRows.empty(Layout(np.ones(1), np.empty(0, "i4"), np.array([1, 4, 70_004], "i4")), n_rows, "f8")
    rows.numbers[:], rows.positions[:] = 2.0, rng.integers([3, 70_000], size=(n_rows, 2))
    features = np.column_stack([np.zeros(n_rows, int), rows.positions[:] + np.array([1, 4])])
    for n, width, n_copied in (n_rows, 1, 0), (n_rows, 2, 0), (100, 1, 200):
        found = matrix.Matrix(rows.chosen(slice(0, n)))
        places, entries = found.columns.searchsorted(features[:n]), np.array([[2.0], [1.0], [1.0]])
        table, values = rng.normal(size=(found.n_columns, width)), rng.normal(size=(n, width))
        np.add.at(sums := np.zeros_like(table), places, entries * values[:, None])
        np.testing.assert_allclose(found.times(table), (entries * table[places]).sum(axis=1), atol=1e-9)
        np.testing.assert_allclose(found.pull_back(values)[0], sums, atol=1e-9)
        assert found.tiles.n_bytes == n_copied
    for wrong in -1, 70_000:
        rows.positions[-1:] = [[0, wrong]]
        with pytest.raises(ValueError, match="outside its column"):
            matrix.Matrix(rows).times(table)


def test_the_loss_alone_is_that_of_numpy():
    for rng in map(np.random.default_rng, range(20)):
        (rows, dense), intercept = random_piece(rng), rng.random() < 0.5
        signs, (weights, offsets) = rng.choice([-1.0, 1.0], len(dense)), rng.random((2, len(dense))).round(1)
        params = rng.normal(size=dense.shape[1] + intercept)
        outputs = dense @ params[: dense.shape[1]] + intercept * params[-1] + offsets
        weighted = WeightedRows(rows, signs, weights, intercept=intercept, offsets=offsets)
        expected = weights @ np.logaddexp(0.0, -signs * outputs)
        assert Logistic(len(params), 0.0).loss(params, weighted) == pytest.approx(expected, rel=1e-12)


def test_rows_with_most_categories_are_not_copied():
    rows = CategoricalRows.empty(Layout(np.ones(1), np.empty(0, np.int32), np.array([1, 51, 101], np.int32)), 50, "f8")
    rows.numbers[:], rows.positions[:] = 2.0, np.arange(50)[:, None]
    assert [matrix.Matrix(rows.chosen(slice(5, end))).tiles.n_bytes for end in (45, 15)] == [0, 2 * 2 * 10]
    rows.positions[-1:] = [[50, 0]]
    with pytest.raises(ValueError, match="outside its column"):
        matrix.Matrix(rows).times(np.ones((101, 1)))


def test_each_column_has_its_own_bytes_and_the_checksum_of_common_ones():
    widths, n_rows = np.array([256, 2, 257, 1 << 16, 3, (1 << 16) + 1]), 500
    layout = Layout(np.ones(1), np.empty(0, np.int32), np.cumsum([1, *widths], dtype=np.int32))
    given = (widths - 1 - np.random.default_rng(0).integers(2, size=(n_rows, 6))).astype(np.int32)
    rows = CategoricalRows.empty(layout, n_rows, "f8")
    rows.numbers[:], rows.positions[:] = 2.0, given
    assert rows.positions.nbytes == n_rows * (1 + 1 + 2 + 2 + 1 + 4)
    np.testing.assert_array_equal(rows.chosen(np.array([7, 3])).positions[:], given[[7, 3]])
    assert checksums.of_arrays([rows.positions], None) == checksums.of_arrays([given], None)


@pytest.mark.parametrize("part", [0.03, 0.8])
def test_a_fold_has_the_loss_and_gradient_of_its_rows_without_a_vector_of_weights(part):
    n_masked = 0
    for rng in map(np.random.default_rng, range(20)):
        rows, dense = random_piece(rng)
        signs, weights = rng.choice([-1.0, 1.0], len(dense)), rng.random(len(dense))
        params, is_in = rng.normal(size=dense.shape[1]), rng.random(len(dense)) < part
        fold, objective = WeightedRows(rows, signs, weights).with_parts(is_in, 4.0), Logistic(len(params), 0.0)
        n_masked += not isinstance(fold.weights, np.ndarray)
        margins, own = signs * (dense @ params), weights * is_in / 4.0
        assert objective.loss(params, fold) == pytest.approx(own @ np.logaddexp(0.0, -margins), rel=1e-12)
        expected = -(own * signs / (1.0 + np.exp(margins))) @ dense
        np.testing.assert_allclose(objective.gradient(params, fold), expected, atol=1e-11)
    assert n_masked > 10
