"""The parts of exact GOCO, against sums over the rows that are written out here."""

import itertools
import math
from dataclasses import replace

import numpy as np
import pytest
import scipy.sparse as sp
from scipy.special import softmax

from goco_mpi.core.exact_goco import expansion
from goco_mpi.core.exact_goco.grid import Grid, share_holders
from goco_mpi.core.exact_goco.model import Model, Point, added, message_size
from goco_mpi.linear.objectives import Logistic, Softmax, WeightedRows


def finished(steps):
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value


@pytest.mark.parametrize("copies", [1, 2, 3])
def test_the_hops_bring_each_share_to_each_rank_once(copies):
    for n_ranks in (3, 16, 17, 23, 64, 65, 100, 530):
        grid = Grid(share_holders(n_ranks, copies), n_ranks)
        known = [[rank] for rank in range(n_ranks)]
        for hop in range(grid.n_hops):
            sums = []
            for rank in range(n_ranks):
                partners = [other for other in grid.topology.neighbors(rank) if grid.hop_between(rank, other) == hop]
                cells = {grid.cell(other, hop): known[other] for other in (rank, *partners)}
                assert sorted(cells) == grid.cells(rank, hop)
                for cell in set(cells) - {grid.cell(rank, hop)} if hop else ():
                    inside = {other for other in partners if grid.cell(other, hop) == cell}
                    assert any(inside >= set(grid.holders.holders(share)) for share in inside)
                sums.append(sorted(itertools.chain(*cells.values())))
            known = sums
        assert known == [list(range(n_ranks))] * n_ranks
        assert max(grid.topology.degrees) <= 16 + 8 * copies**2 * (grid.n_hops - 1)


def test_all_shards_of_a_share_have_its_holders():
    for n_shards in (2, 5, 13):
        grid = Grid(share_holders(5, 2), n_shards)
        holders = {shard: grid.holders.holders(share) for share in range(5) for shard in grid.shards(share)}
        assert {shard: sorted(ranks) for shard, ranks in holders.items()} == {
            shard: grid.placement().holders(shard) for shard in range(n_shards)
        }


@pytest.mark.parametrize("sparse", [False, True])
def test_shifted_models_add_up_to_that_of_all_rows(sparse, monkeypatch):
    monkeypatch.setattr(expansion, "PART_BYTES", 300)
    monkeypatch.setattr(expansion, "PART_PER_HESSIAN", 0)
    rng = np.random.default_rng(0)
    x = rng.normal(size=(90, 4)) * [1, 1, 1, 0] + [0, 0, 0, 7]
    x[:, 1] += 100 * np.repeat([1, 2, 0], 30)  # two shares shift this column, each by another value
    y, weights, objective = rng.integers(3, size=90).astype(float), rng.uniform(0, 2, 90), Softmax(5, 0.0, 3)
    point, models = Point(0.01 * rng.normal(size=(5, 3)), np.zeros(5)), []
    for part in np.split(np.arange(90), 3):
        rows = WeightedRows(sp.csr_array(x[part]) if sparse else x[part], y[part], weights[part], intercept=True)
        first = finished(expansion.first_expansion(objective, [rows], has_intercept=True))
        assert len(first.parts) > 1
        monkeypatch.setattr(expansion, "KEEP", 0.0)
        monkeypatch.setattr(expansion, "LEAP", math.inf)
        earlier, _ = finished(
            expansion.expand(objective, first, Point(-point.table, point.shift), expansion.Reach(math.inf), 1.0)
        )
        message = np.empty(message_size(5, 3))
        finished(expansion.expand(objective, earlier, point, expansion.Reach(math.inf), 1.0))[1].write(message)
        models.append(Model.read(message, 5, 3))
    other = Point(0.01 * rng.normal(size=(5, 3)), np.zeros(5))
    total = added([added(models[:2], other), models[2]], point)

    shifted = np.column_stack([x, np.ones(90)]) - total.anchor.shift
    p = softmax(np.column_stack([x, np.ones(90)]) @ point.table, axis=1)
    curvatures = weights[:, None, None] * (p[:, :, None] * (np.eye(3) - p[:, None, :]))
    hessian, direction = np.einsum("ri,rj,rab->iajb", shifted, shifted, curvatures), rng.normal(size=(5, 3))
    gradient = shifted.T @ (weights[:, None] * (p - np.eye(3)[y.astype(int)]))
    np.testing.assert_allclose(total.gradient, gradient, atol=1e-9)
    np.testing.assert_allclose(total.hessian_times(direction), np.einsum("iajb,jb->ia", hessian, direction), atol=1e-8)
    assert total.loss == pytest.approx(-weights @ np.log(p[np.arange(90), y.astype(int)]))
    assert (total.n_shares, total.diagonal()[3].max()) == (3, 0.0)  # the constant column is exactly 0
    moves = np.column_stack([x, np.ones(90)]) @ (other.table - point.table)
    assert total.at(other).distance == pytest.approx(np.einsum("ra,rab,rb", moves, curvatures, moves))


def test_a_row_without_curvature_still_counts_as_far():
    objective, rows = Logistic(1, 0.0), WeightedRows(np.ones((1, 1)), np.ones(1), np.ones(1))
    first = replace(finished(expansion.first_expansion(objective, [rows], False)), outputs=[np.full((1, 1), 90.0)])
    _, model = finished(
        expansion.expand(objective, first, Point(np.full((1, 1), -5.0), np.zeros(1)), expansion.Reach(3.0), 1.0)
    )
    assert model.distance == pytest.approx(2 * np.log1p(np.exp(5.0)))
