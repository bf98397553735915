import numpy as np
import pytest
import scipy.sparse as sp
from experiment_tables import data_config
from sample_files import dense, read_all

from goco_mpi.config.data_source import GENERATED
from goco_mpi.data.readers import open_source, synthetic_blocks
from goco_mpi.errors import InputError

pytestmark = pytest.mark.variants(1)

SMALL = {"n_samples": 600, "n_features": 12, "shards": 5, "test_fraction": 0.1, "noise": 0.1}


def opened(kind, seed=1, **options):
    return open_source(data_config(source=kind, **{**SMALL, **options}), seed)


@pytest.fixture
def small_blocks(monkeypatch):
    """Many blocks even for a few rows."""
    monkeypatch.setattr(synthetic_blocks, "BLOCK_BYTES", 500)


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("kind", GENERATED)
def test_rows_do_not_depend_on_earlier_requests(kind):
    rng = np.random.default_rng(0)
    with opened(kind) as whole:
        features, targets = read_all(whole)
    for _ in range(20):
        with opened(kind) as parts:
            for targets_first in rng.random(3) < 0.5:
                start, stop = np.sort(rng.choice(601, 2, replace=False)).tolist()
                if targets_first:
                    np.testing.assert_array_equal(parts.targets(start, stop), targets[start:stop])
                np.testing.assert_array_equal(dense(parts.features(start, stop)), features[start:stop])
                np.testing.assert_array_equal(parts.targets(start, stop), targets[start:stop])


@pytest.mark.usefixtures("small_blocks")
@pytest.mark.parametrize("kind", GENERATED)
def test_each_block_of_a_shard_is_generated_once(kind, monkeypatch):
    with opened(kind) as source:
        generated = []
        make = source.block_features
        monkeypatch.setattr(source, "block_features", lambda block: generated.append(block) or make(block))
        rows = source.split.shards[2]
        for start in range(rows.start, rows.stop, 7):
            source.features(start, min(start + 7, rows.stop))
        source.targets(rows.start, rows.stop)
        first, last = np.searchsorted(source.bounds, [rows.start, rows.stop])
        assert source.bounds[first] == rows.start
        assert generated == list(range(first, last))
        assert len(generated) > 1


@pytest.mark.parametrize("kind", GENERATED)
def test_shards_come_first_then_the_test_rows(kind):
    with opened(kind) as source:
        assert source.split.shards == tuple(slice(108 * k, 108 * (k + 1)) for k in range(5))
        assert (source.split.train, source.split.test) == (slice(0, 540), slice(540, 600))
        assert source.bytes_read == 0
    with opened(kind, test_fraction=0.0) as source:
        assert source.split.test == slice(600, 600)


@pytest.mark.parametrize("partition", ["by_label", "dirichlet"])
def test_partitions_by_target_have_no_given_split(partition):
    with opened("synthetic_classification", partition=partition) as source:
        assert source.split is None


def test_regression_has_the_requested_condition_number_noise_and_solutions():
    options = {"n_samples": 50_000, "condition_number": 100.0, "heterogeneity": 2.0, "partition": "in_order"}
    with opened("synthetic_regression", **options, noise=0.5) as source:
        solutions = []
        for rows in source.split.shards:
            features, targets = source.features(rows.start, rows.stop), source.targets(rows.start, rows.stop)
            solution, residual, _, _ = np.linalg.lstsq(features, targets)
            assert residual[0] / len(targets) == pytest.approx(0.25, rel=0.1)
            solutions.append(solution)
        eigenvalues = np.linalg.eigvalsh(np.cov(read_all(source)[0].T))
    assert eigenvalues[-1] / eigenvalues[0] == pytest.approx(100.0, rel=0.1)
    # 60 numbers of variance 4, over 5 shards.
    assert np.var(solutions, axis=0, ddof=1).mean() == pytest.approx(4.0, rel=0.8)


def test_the_test_rows_come_from_all_shards():
    options = {"n_samples": 10_000, "heterogeneity": 3.0, "partition": "in_order", "noise": 0.0}
    with opened("synthetic_regression", **options) as source:
        features, targets = read_all(source)
        for place, shard in enumerate(source.split.shards):
            solution = np.linalg.lstsq(features[shard], targets[shard])[0]
            rows = slice(9000 + 200 * place, 9000 + 200 * (place + 1))
            np.testing.assert_allclose(features[rows] @ solution, targets[rows], atol=1e-8)


def test_labels_follow_a_softmax_model_of_the_features():
    from scipy.optimize import minimize

    from goco_mpi.linear.objectives import Softmax, WeightedRows

    with opened("synthetic_classification", n_classes=3, n_samples=20_000, noise=0.5, shards=1) as source:
        assert source.labels.tolist() == [0.0, 1.0, 2.0]
        features, targets = read_all(source)
        truth = source._solution / np.sqrt(12) / 0.5
    assert set(targets) == {0.0, 1.0, 2.0}
    rows = WeightedRows(features, targets, np.full(len(targets), 1 / len(targets)), 1.0)
    objective = Softmax(12, 1e-9, 3)
    fit = minimize(
        lambda x: (objective.loss(x, rows), objective.gradient(x, rows)), np.zeros(36), jac=True, method="L-BFGS-B"
    ).x.reshape(12, 3)
    # Only differences between the outputs are determined.
    np.testing.assert_allclose(fit - fit.mean(1)[:, None], truth - truth.mean(1)[:, None], atol=0.15)


def test_sparse_rows_follow_the_documented_distribution():
    options = {"n_features": 123, "density": 14 / 123, "n_samples": 20_000}
    with opened("synthetic_sparse", **options) as source:
        features, targets = source.features(0, 20_000), source.targets(0, 20_000)
    assert isinstance(features, sp.csr_array)
    assert features.has_canonical_format
    assert (np.diff(features.indptr) == 14).all()
    assert (features.data == 1.0).all()
    assert set(targets) == {0.0, 1.0}
    frequency = features.mean(axis=0)
    np.testing.assert_allclose([part.sum() for part in np.array_split(frequency, 14)], 1.0)
    size = len(np.array_split(frequency, 14)[0])
    law = np.log1p(1 / np.arange(1, size + 1)) / np.log1p(size)
    np.testing.assert_allclose(frequency[:size], law, atol=0.02)


@pytest.mark.parametrize("kind", GENERATED)
def test_different_seeds_give_different_samples(kind):
    with opened(kind, seed=1) as first, opened(kind, seed=2) as second:
        assert not np.array_equal(dense(first.features(0, 9)), dense(second.features(0, 9)))


def test_more_shards_than_training_samples_are_refused():
    with pytest.raises(InputError, match=r"data.shards must be at most the number of training samples, 9. Got 10"):
        opened("synthetic_regression", n_samples=10, shards=10)


@pytest.mark.parametrize("kind", GENERATED)
def test_float32_only_rounds_the_features(kind):
    with opened(kind) as wide, opened(kind, dtype="float32") as narrow:
        assert narrow.features(0, 50).dtype == np.float32
        np.testing.assert_allclose(dense(narrow.features(0, 50)), dense(wide.features(0, 50)), rtol=1e-7)
        np.testing.assert_array_equal(narrow.targets(0, 50), wide.targets(0, 50))
