"""The columns that the pieces of a rank use."""

from dataclasses import replace
from unittest import mock

import numpy as np
import scipy.sparse as sp

from goco_mpi.compute import kernels
from goco_mpi.linear.objectives import LeastSquares, WeightedRows
from goco_mpi.linear.objectives.matrix import ALWAYS_TILED_COLUMNS as N
from goco_mpi.linear.objectives.matrix import Matrix
from goco_mpi.linear.problem import Columns, Problem


def row_with(column):
    return WeightedRows(sp.csr_array(np.eye(1, N, column)), np.ones(1), np.ones(1), 0.0)


def test_the_fits_of_a_search_scan_each_piece_once():
    pieces, columns = [row_with(3), row_with(7)], Columns(N, np.arange(N))
    problem = Problem(LeastSquares(N, 0.0), pieces.__getitem__, 2, intercept=False)
    fold = problem.with_rows(lambda piece: pieces[piece].changed(weights=np.zeros(1)))
    steps = [
        (fold, columns, 0, [0, 3, 7], 2),
        (problem, columns, 1, [1, 3, 7], 2),
        (problem, Columns(N, np.arange(4, N)), 0, [0, 3], 2),
        (problem.with_rows(row_with), columns, 5, [0, 1, 5], 4),
        (problem, columns, 0, [0, 3, 7], 6),
        (problem, replace(columns, shift=np.eye(1, N, 9)[0]), 0, [0, 3, 7, 9], 8),
    ]
    with mock.patch.object(Matrix, "mark_columns", autospec=True, side_effect=Matrix.mark_columns) as scan:
        for own, used, further, places, n_scans in steps:
            held = own.held_columns([0, 1], used, np.array([further]))
            assert held.places.tolist() == (places if kernels.compiled else list(range(len(used.used))))
            assert scan.call_count == n_scans
