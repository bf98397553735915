"""A worker that reads its own data has the same bits as in one process that reads all data."""

from functools import partial

import numpy as np
import pytest
import scipy.sparse as sp
from experiment_tables import plain_config
from reader_groups import run_on_ranks

from goco_mpi.config.layout import lay_out
from goco_mpi.data import read_rows
from goco_mpi.data.load import load_rows
from goco_mpi.data.problem import PooledProblem, local_objective
from goco_mpi.data.readers.array_source import ArraySource
from goco_mpi.data.run_samples import divide
from goco_mpi.data.split import Split
from goco_mpi.data.standardize import Scaling
from goco_mpi.errors import InputError

N_WORKERS, N_SAMPLES, N_SHARDS = 5, 143, 11


class CountingSource(ArraySource):
    """A source that counts what is requested."""

    def __init__(self, features, targets, columns=None):
        super().__init__("counting", features, targets, features.dtype.name, columns=columns)
        self.n_features_read, self.n_targets_read, self.n_columns_read = 0, 0, 0

    def features(self, start, stop):
        self.n_features_read += stop - start
        return super().features(start, stop)

    def targets(self, start, stop):
        self.n_targets_read += stop - start
        return super().targets(start, stop)

    def column(self, name):
        self.n_columns_read += 1
        return super().column(name)


def source(kind="softmax", sparse=False, dtype=np.float64):
    rng = np.random.default_rng(3)
    features = (rng.standard_normal((N_SAMPLES, 4)) * [1.0, 50.0, 0.1, 3.0] + [0.0, 9.0, 1e3, -1.0]).astype(dtype)
    if sparse:
        features = sp.csr_array(np.where(rng.random(features.shape) < 0.5, features, 0.0).astype(dtype))
    targets = {
        "softmax": rng.choice([-2.0, 4.0, 5.0], N_SAMPLES),
        "logistic": rng.choice([3.0, 7.0], N_SAMPLES),
        "least_squares": rng.standard_normal(N_SAMPLES),
    }[kind]
    return CountingSource(features, targets, {"site": rng.integers(0, 40, N_SAMPLES)})


def configure(kind="softmax", **data):
    return plain_config({"data": {"shards": N_SHARDS, "standardize": True, **data}, "model": {"kind": kind}})


def arrays(local):
    """Yield all arrays of a share."""
    for rows in (local.coded, local.owned, local.test):
        features = rows.features
        yield from (features.data, features.indices, features.indptr) if sp.issparse(features) else (features,)
        yield from (rows.targets, rows.weights, np.array(rows.l2_weight))
    yield from (np.array(local.sizes), local.weights)


def load_share(source, layout, worker, group, defer=False):
    rows = load_rows(source, group, layout.placement, partial(divide, layout.config), "deferred" if defer else "joined")
    return local_objective(rows, layout, worker), rows.sizes


def load_shares(layout, make_source):
    """Return the share and the sizes of the shards that each worker reads."""
    return run_on_ranks(layout.n_workers, lambda group: load_share(make_source(), layout, group.rank, group))


def assert_same(local, expected):
    for mine, theirs in zip(arrays(local), arrays(expected), strict=True):
        assert mine.dtype == theirs.dtype
        np.testing.assert_array_equal(mine, theirs)


@pytest.mark.parametrize("sparse", [False, True])
@pytest.mark.parametrize("kind", ["softmax", "logistic"])
@pytest.mark.parametrize("partition", ["iid", "by_label", "in_order", "dirichlet", "dirichlet_equal", "column:site"])
def test_workers_read_the_same_shares_as_one_process(partition, kind, sparse):
    config = configure(kind, partition=partition)
    layout = lay_out(config, N_WORKERS)
    problem = PooledProblem(config, source(kind, sparse))
    for worker, (local, sizes) in enumerate(load_shares(layout, lambda: source(kind, sparse))):
        assert_same(local, problem.local_objective(layout, worker))
        assert sizes == problem.sizes


def test_features_not_read_yet_do_not_change_the_loss(monkeypatch):
    empty = np.empty

    def with_old_values(*arguments, **options):
        """Return new memory that somebody else has used before."""
        found = empty(*arguments, **options)
        if found.dtype.kind == "f":
            found.fill(np.nan)
        return found

    config = configure("logistic", partition="in_order")
    layout = lay_out(config, N_WORKERS)
    problem = PooledProblem(config, source("logistic"))
    x = np.random.default_rng(0).standard_normal(problem.objective.n_params)
    monkeypatch.setattr(np, "empty", with_old_values)
    shares = run_on_ranks(N_WORKERS, lambda group: load_share(source("logistic"), layout, group.rank, group, True))
    assert sum(local.loss(x) for local, _ in shares) == pytest.approx(problem.objective.loss(x, problem.pooled_rows()))
    for worker, (local, _) in enumerate(shares):
        expected = problem.local_objective(layout, worker)
        np.testing.assert_allclose(local.loss_and_gradient(x)[1], expected.loss_and_gradient(x)[1], rtol=1e-10)
        np.testing.assert_allclose(local.gradient(x), expected.gradient(x), rtol=1e-10)


@pytest.mark.parametrize(
    "data",
    [{"standardize": False}, {"intercept": False}, {"test_fraction": 0.0}, {"shards": 2}, {"shards": 60}],
    ids=str,
)
@pytest.mark.parametrize("dtype", [np.float64, np.float32])
def test_other_data_keys_give_the_same_shares_too(data, dtype):
    config = configure(**{"partition": "in_order", **data})
    layout = lay_out(config, N_WORKERS)
    problem = PooledProblem(config, source(dtype=dtype))
    assert problem.train.features.dtype == dtype
    for worker, (local, _) in enumerate(load_shares(layout, lambda: source(dtype=dtype))):
        assert_same(local, problem.local_objective(layout, worker))


def test_ranks_share_the_test_rows_of_a_regression():
    config = configure("least_squares", test_fraction=0.5)
    layout = lay_out(config, N_WORKERS)
    problem = PooledProblem(config, source("least_squares"))
    for worker, (local, _) in enumerate(load_shares(layout, lambda: source("least_squares"))):
        expected = problem.local_objective(layout, worker)
        for mine, theirs in ((local.coded, expected.coded), (local.owned, expected.owned)):
            np.testing.assert_array_equal(mine.features, theirs.features)
            np.testing.assert_array_equal(mine.targets, theirs.targets)
        found, wanted = (part.test_scores(np.ones(local.n_params)) for part in (local, expected))
        assert found == pytest.approx(wanted)
        assert found[1] > 0


@pytest.mark.parametrize("partition", ["iid", "by_label", "in_order", "column:site"])
def test_a_worker_reads_only_its_rows_and_some_targets(partition, monkeypatch):
    monkeypatch.setattr(read_rows, "GAP_BYTES", 0)
    layout = lay_out(configure(partition=partition), N_WORKERS)
    sources = [source() for _ in range(N_WORKERS)]
    found = run_on_ranks(N_WORKERS, lambda group: load_share(sources[group.rank], layout, group.rank, group))
    for (local, _), read in zip(found, sources, strict=True):
        n_rows = local.n_rows + local.test.n_rows
        assert read.n_features_read == n_rows < 0.7 * N_SAMPLES
        assert n_rows + N_SAMPLES // N_WORKERS <= read.n_targets_read <= n_rows + N_SAMPLES // N_WORKERS + 1
    assert [read.n_columns_read for read in sources] == [int(partition == "column:site"), *[0] * (N_WORKERS - 1)]


def test_known_splits_scalings_and_labels_are_used():
    def prepared():
        found = source()
        shards = tuple(slice(10 * k, 10 * k + 10) for k in range(N_SHARDS))
        found.split = Split(slice(0, 110), slice(110, N_SAMPLES), shards)
        found.scaling = Scaling(np.array([0.0, 9.0, 1e3, -1.0]), np.array([1.0, 50.0, 0.1, 3.0]))
        found.labels = np.array([-2.0, 4.0, 5.0])
        return found

    config = configure(test_fraction=0.9)
    layout = lay_out(config, N_WORKERS)
    problem, sources = PooledProblem(config, prepared()), [prepared() for _ in range(N_WORKERS)]
    assert (problem.train.n_rows, problem.test.n_rows) == (110, 33)
    found = run_on_ranks(N_WORKERS, lambda group: load_share(sources[group.rank], layout, group.rank, group))
    for worker, (local, sizes) in enumerate(found):
        assert_same(local, problem.local_objective(layout, worker))
        assert sizes == [10] * N_SHARDS
        assert sources[worker].n_targets_read == local.n_rows + local.test.n_rows
    scaling = prepared().scaling
    expected = (source().features(0, 110) - scaling.shift) / scaling.scale
    np.testing.assert_array_equal(problem.train.features[:, :4], expected)


def test_a_reading_error_on_one_rank_is_raised_on_all():
    class Damaged(CountingSource):
        def features(self, start, stop):
            raise InputError("'counting' cannot be read.")

    layout = lay_out(configure(), 3)

    def load(group):
        own = source()
        if group.rank == 1:
            own = Damaged(own._features, own._targets)
        return load_share(own, layout, group.rank, group)

    errors = run_on_ranks(3, load, return_errors=True)
    assert [(type(error), str(error)) for error in errors] == [(InputError, "'counting' cannot be read.")] * 3


@pytest.mark.parametrize(
    ("kind", "data", "message"),
    [
        ("logistic", {}, "needs two classes. Got 3"),
        ("softmax", {"shards": 144}, "data.shards must be at most the number of training samples"),
        ("softmax", {"partition": "column:site", "shards": 41}, "number of values in the column of data.partition"),
    ],
)
def test_unsuitable_data_are_refused_on_all_ranks(kind, data, message):
    layout = lay_out(configure(kind, **data), 3)
    for error in run_on_ranks(3, lambda group: load_share(source(), layout, group.rank, group), return_errors=True):
        assert isinstance(error, InputError)
        assert message in str(error)
