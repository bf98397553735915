"""The trial of a solver may overflow. Its sum then has no value, and no warning reaches the user."""

import numpy as np

from goco_mpi.pieces.terms import added


def test_opposite_infinities_add_up_without_a_warning():
    with np.errstate(all="raise"):
        total = added([np.array([np.inf, 1e308, 1.0]), np.array([-np.inf, 1e308, 2.0])])
    np.testing.assert_array_equal(total, [np.nan, np.inf, 3.0])
