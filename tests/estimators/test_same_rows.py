"""Rows of two ranks, or of two starts of a fit, may differ by rounding errors and by nothing else."""

import numpy as np
import pytest
import scipy.sparse as sp
import sklearn.linear_model

from goco_mpi import Ridge
from goco_mpi.estimators.same_rows import check_pieces, check_same, fingerprint
from goco_mpi.linear.objectives import WeightedRows
from goco_mpi.pieces.piece_holders import PieceHolders
from goco_mpi.pieces.ranks import Ranks

RNG = np.random.default_rng(0)
X, Y = RNG.standard_normal((3000, 4)) * [1e-3, 1.0, 1.0, 10.0], RNG.standard_normal(3000)
FORMS = {"dense": np.asarray, "float32": lambda x: x.astype(np.float32), "sparse": sp.csr_array}
ONE_ROW = (np.arange(3000) == 77)[:, None]
CHANGES = {
    "one value": lambda x, y: (x + ONE_ROW * np.array([0, 0, 1.0, 0]), y),
    "one gap": lambda x, y: (np.where(ONE_ROW, np.nan, x), y),
    "one target": lambda x, y: (x, y + 1e-3 * ONE_ROW[:, 0]),
    "order of rows": lambda x, y: (x[::-1], y[::-1]),
    "order of columns": lambda x, y: (x[:, [0, 2, 1, 3]], y),
}


def rounded(x, form):
    return FORMS[form](x * (1.0 + RNG.uniform(-1.0, 1.0, x.shape) * (1e-6 if form == "float32" else 1e-14)))


class FirstValue(Ranks):
    """Each call is another rank, and the first one wins."""

    def agree(self, name, value):
        return vars(self).setdefault("value", value)


HOLDERS = PieceHolders(n_pieces=56, n_ranks=8)


class OneOfEight(Ranks):
    """Each call is another rank. ``terms`` has those of the pieces, from the first one."""

    def __init__(self, rank, first, terms):
        self.rank, self.holders = rank, HOLDERS
        self.agree, self.terms = first.agree, terms

    def run(self, computation):
        return super().run(
            computation, lambda piece: self.terms.get(piece) or self.terms.setdefault(piece, computation.term(piece))
        )


@pytest.mark.parametrize("form", FORMS)
def test_large_data_are_compared_by_the_holders_of_pieces(form, monkeypatch):
    monkeypatch.setattr("goco_mpi.estimators.same_rows.MAX_WHOLE_BYTES", 0)
    monkeypatch.setattr("goco_mpi.estimators.same_rows.SAMPLE_BYTES", 1000)
    first, terms = FirstValue(), {}

    def rows_read(rank, x, y):
        rows, read = WeightedRows(x, y, np.ones(len(y))), set()
        given = OneOfEight(rank, first, terms), lambda part: read.update(range(3000)[part]) or rows.part(part), x
        check_same(*given, 0, 0)
        check_pieces(*given)
        return read

    rows_read(5, FORMS[form](X), Y)
    for rank in range(8):
        assert 2 * 3000 / 8 <= len(rows_read(rank, rounded(X, form), Y)) < 2.3 * 3000 / 8
    for change in CHANGES.values():
        x, y = change(X, Y)
        for rank in HOLDERS.holders(1):  # which has the changed row
            with pytest.raises(ValueError, match="more than rounding errors"):
                rows_read(rank, FORMS[form](x), y)


@pytest.mark.parametrize("form", FORMS)
def test_ranks_may_differ_by_rounding_only(form):
    def check(x, y):
        return check_same(sums, WeightedRows(x, y, np.ones(len(y))).part, x, "settings", shared=x)

    sums, first = FirstValue(), FORMS[form](X)
    assert check(first, Y) is check(rounded(X, form), Y) is first
    for change in CHANGES.values():
        x, y = change(X, Y)
        with pytest.raises(ValueError, match="more than rounding errors"):
            check(FORMS[form](x), y)


@pytest.mark.parametrize("form", FORMS)
def test_a_directory_accepts_rows_that_differ_by_rounding_only(form, tmp_path):
    wanted = Ridge(out=tmp_path).fit(FORMS[form](X), Y).coef_
    np.testing.assert_allclose(Ridge(out=tmp_path).fit(rounded(X, form), Y).coef_, wanted, rtol=1e-4)
    for change in CHANGES.values():
        x, y = change(X, Y)
        with pytest.raises(ValueError, match="has another fit"):
            Ridge(out=tmp_path).fit(FORMS[form](x), y)


def test_a_change_that_passes_for_rounding_reaches_the_model(tmp_path):
    x = X * [1.0, 1.0, 1.0, 1e12]
    Ridge(out=tmp_path).fit(sp.csr_array(x), Y)
    x[:, 1] *= -1.0
    wanted = sklearn.linear_model.Ridge(solver="svd").fit(x / [1.0, 1.0, 1.0, 1e8], Y).coef_
    np.testing.assert_allclose(Ridge(out=tmp_path).fit(sp.csr_array(x), Y).coef_[:3], wanted[:3], rtol=1e-6)


def test_the_stored_checksum_of_large_rows_is_that_of_3e35bb6():
    x = (np.arange(9_000_000.0) % 1001).reshape(-1, 30)
    assert fingerprint(WeightedRows(x, x[:, 0].copy(), np.ones(len(x))), 3) == 322719125
