import numpy as np
import pytest
import scipy.sparse as sp

from goco_mpi.core import encoding, placement
from goco_mpi.core.custom_objective import CustomObjective
from goco_mpi.core.local_objective import LocalObjective, ModelObjective
from goco_mpi.errors import InputError
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows

KINDS = ("least_squares", "logistic", "softmax")
SIZES = [5, 3, 8, 1, 6, 4, 7, 2, 5, 3, 4]
"""Rows of each of the 11 shards."""
N_WORKERS, N_FEATURES, L2 = 4, 5, 0.3
RATES = np.array([1.0, 0.5, 0.25, 0.8])


class Case:
    """Shards of random rows on four workers with different completion rates."""

    def __init__(self, kind, sparse=False):
        rng = np.random.default_rng(7)
        self.n = sum(SIZES)
        self.ends = np.cumsum(SIZES)
        features = rng.standard_normal((self.n, N_FEATURES)) * (rng.random((self.n, N_FEATURES)) < 0.6)
        self.features = sp.csr_array(features) if sparse else features
        self.targets = {
            "least_squares": rng.standard_normal(self.n),
            "logistic": rng.choice([-1.0, 1.0], self.n),
            "softmax": rng.integers(0, 3, self.n).astype(float),
        }[kind]
        n_classes = {"least_squares": None, "logistic": 2, "softmax": 3}[kind]
        self.objective = objectives.build(kind, N_FEATURES, L2, n_classes)
        self.placed = placement.pairwise_balanced(N_WORKERS, len(SIZES), 2, seed=1)
        self.encoding_weights = encoding.coverage(self.placed, RATES)
        self.params = rng.standard_normal(self.objective.n_params)

    def rows_of(self, shards):
        return np.concatenate([np.arange(self.ends[k] - SIZES[k], self.ends[k]) for k in shards])

    def shard(self, k):
        """Return the weighted rows whose loss is f_k, where F = (1/M) sum_k f_k."""
        index, m = self.rows_of([k]), len(SIZES)
        return WeightedRows(self.features[index], self.targets[index], np.full(len(index), m / self.n), 1.0)

    def pooled(self):
        return WeightedRows(self.features, self.targets, np.full(self.n, 1.0 / self.n), 1.0)

    def terms(self, worker):
        """Return (N/M) a_ik grad f_k for every shard of a worker, computed by definition."""
        scale = N_WORKERS / len(SIZES) * self.encoding_weights[worker]
        return [scale[k] * self.objective.gradient(self.params, self.shard(k)) for k in self.placed.shards_of(worker)]

    def local_objective(self, worker):
        held = self.placed.shards_of(worker)
        index, sizes = self.rows_of(held), [SIZES[k] for k in held]
        features, targets, m = self.features[index], self.targets[index], len(SIZES)
        scale = self.encoding_weights[worker, held] * N_WORKERS
        owned = np.isin(held, self.placed.owned_by(worker)).astype(float)
        return ModelObjective(
            self.objective,
            coded=WeightedRows(features, targets, np.repeat(scale / self.n, sizes), scale.sum() / m),
            owned=WeightedRows(features, targets, np.repeat(owned / self.n, sizes), owned.sum() / m),
            sizes=sizes,
            weights=scale / m,
            test=WeightedRows(features[:6], targets[:6], np.empty(0), 0.0),
        )


@pytest.fixture(params=[(kind, sparse) for kind in KINDS for sparse in (False, True)], ids=str)
def case(request):
    return Case(*request.param)


@pytest.fixture
def small_blocks(case):
    """Use blocks of one or two rows, so that shards and blocks have different boundaries."""
    case.objective.block_bytes = 8 * N_FEATURES // 2


@pytest.mark.parametrize("blocks", ["one block", "many"])
def test_coded_gradient_is_the_sum_of_its_shard_terms(case, blocks, request):
    if blocks == "many":
        request.getfixturevalue("small_blocks")
    for worker in range(N_WORKERS):
        local, terms = case.local_objective(worker), case.terms(worker)
        assert local.n_shards == len(terms) > 1
        found = [local.gradient(case.params, place) for place in range(local.n_shards)]
        for term, expected in zip(found, terms, strict=True):
            np.testing.assert_allclose(term, expected, rtol=1e-12, atol=1e-14)
        np.testing.assert_allclose(local.gradient(case.params), np.sum(terms, axis=0), rtol=1e-12, atol=1e-14)


def test_coded_gradients_estimate_the_full_gradient_without_bias(case):
    gradients = [case.local_objective(worker).gradient(case.params) for worker in range(N_WORKERS)]
    expected = case.objective.gradient(case.params, case.pooled())
    np.testing.assert_allclose(RATES @ gradients / N_WORKERS, expected, rtol=1e-12, atol=1e-14)


def test_losses_of_all_workers_add_up_to_the_objective(case):
    losses = [case.local_objective(worker).loss(case.params) for worker in range(N_WORKERS)]
    assert sum(losses) == pytest.approx(case.objective.loss(case.params, case.pooled()), rel=1e-13)


def test_exact_hessian_product_agrees_with_central_differences(case):
    # With step h the truncation error is h^2 |f'''| / 6 and the rounding error eps |g| / h, together about eps^(2/3) =
    # 4e-11.
    rng = np.random.default_rng(3)
    local = case.local_objective(1)
    for length in (1e-3, 1.0, 1e3):
        direction = length * rng.standard_normal(local.n_params)
        exact = local.hessian_product(case.params, direction)
        found = LocalObjective.hessian_product(local, case.params, direction)
        assert np.linalg.norm(exact) > 0.01 * length
        np.testing.assert_allclose(found, exact, rtol=0, atol=1e-8 * np.linalg.norm(exact))


def test_hessian_product_with_a_zero_direction_is_zero(case):
    local = case.local_objective(0)
    nowhere = np.zeros(local.n_params)
    assert not LocalObjective.hessian_product(local, case.params, nowhere).any()
    assert not local.hessian_product(case.params, nowhere).any()


def test_scores_are_summed_for_classifiers(case):
    local = case.local_objective(2)
    if case.objective.name == "least_squares":
        assert local.test_scores(case.params) is None
        return
    features = local.test.features.toarray() if sp.issparse(local.test.features) else local.test.features
    if case.objective.name == "logistic":
        answers = np.where(features @ case.params > 0.0, 1.0, -1.0)
    else:
        scores = features @ case.params.reshape(N_FEATURES, -1)
        answers = scores.argmax(axis=1)
    assert local.test_scores(case.params) == ((answers == local.test.targets).sum(), 6)


def test_gradient_yields_between_blocks_of_rows(case, small_blocks):
    local = case.local_objective(0)
    assert local.n_rows == sum(SIZES[k] for k in case.placed.shards_of(0))
    out = np.full(local.n_params, np.nan)
    n_blocks = sum(1 for _ in local.gradient_blocks(case.params, out))
    assert n_blocks >= local.n_rows // 4
    np.testing.assert_array_equal(out, local.gradient(case.params))


def test_a_worker_without_shards_has_no_gradient_and_no_loss():
    case = Case("least_squares")
    none = WeightedRows(np.empty((0, N_FEATURES)), np.empty(0), np.empty(0), 0.0)
    local = ModelObjective(case.objective, none, none, [], np.empty(0), none)
    assert (local.n_shards, local.n_rows, local.loss(case.params)) == (0, 0, 0.0)
    assert not local.gradient(case.params).any()
    custom = CustomObjective(RidgeOnAShard(), N_FEATURES, [], np.empty(0), np.empty(0))
    assert (custom.n_shards, custom.loss(case.params)) == (0, 0.0)
    assert not custom.gradient(case.params).any()


class RidgeOnAShard:
    """The least squares of `Case` as a custom objective, which counts its calls."""

    def __init__(self):
        self.n_losses = self.n_gradients = 0

    def loss(self, x, shard):
        self.n_losses += 1
        features, targets = shard
        return len(SIZES) / sum(SIZES) * 0.5 * ((features @ x - targets) ** 2).sum() + 0.5 * L2 * (x @ x)

    def gradient(self, x, shard, out):
        self.n_gradients += 1
        features, targets = shard
        out[:] = len(SIZES) / sum(SIZES) * (features.T @ (features @ x - targets)) + L2 * x


def custom_objective(case, worker, objective):
    held = case.placed.shards_of(worker)
    shards = [(case.features[case.rows_of([k])], case.targets[case.rows_of([k])]) for k in held]
    weights = N_WORKERS / len(SIZES) * case.encoding_weights[worker, held]
    owned = np.isin(held, case.placed.owned_by(worker)) / len(SIZES)
    return CustomObjective(objective, N_FEATURES, shards, weights, owned)


def test_custom_objective_agrees_with_the_built_in_model():
    case = Case("least_squares")
    direction = np.random.default_rng(5).standard_normal(N_FEATURES)
    for worker in range(N_WORKERS):
        own, model = custom_objective(case, worker, RidgeOnAShard()), case.local_objective(worker)
        assert own.n_shards == model.n_shards
        assert own.loss(case.params) == pytest.approx(model.loss(case.params), rel=1e-13, abs=1e-15)
        np.testing.assert_allclose(own.gradient(case.params), model.gradient(case.params), rtol=1e-12, atol=1e-14)
        for place in range(own.n_shards):
            np.testing.assert_allclose(
                own.gradient(case.params, place), model.gradient(case.params, place), rtol=1e-12, atol=1e-14
            )
        exact = model.hessian_product(case.params, direction)
        found = own.hessian_product(case.params, direction)
        np.testing.assert_allclose(found, exact, rtol=0, atol=1e-8 * np.linalg.norm(exact))
        assert own.test_scores(case.params) is None


class Returning(RidgeOnAShard):
    """Returns its gradient and does not change ``out``."""

    def gradient(self, x, shard, out):
        fresh = np.empty_like(x)
        super().gradient(x, shard, fresh)
        return fresh


class ReturningAColumn(Returning):
    """Returns the gradient as a column vector."""

    def gradient(self, x, shard, out):
        return super().gradient(x, shard, out)[:, None]


def test_custom_gradient_can_be_returned_or_written():
    case = Case("least_squares")
    written, *returned = (
        custom_objective(case, 1, objective) for objective in (RidgeOnAShard(), Returning(), ReturningAColumn())
    )
    for local in returned:
        np.testing.assert_array_equal(local.gradient(case.params), written.gradient(case.params))


@pytest.mark.parametrize(
    ("returned", "message"),
    [
        (1.0, r"of Returned must return 5 numbers, as many as x has. Got an array of shape \(\)"),
        (np.zeros(3), r"Got an array of shape \(3,\). Return the gradient with respect to x, or write it into out."),
        ("much", "Got 'much'"),
        (None, "of Returned must write the gradient into out, or return it"),
    ],
)
def test_invalid_custom_gradients_are_rejected(returned, message):
    class Returned(RidgeOnAShard):
        def gradient(self, x, shard, out):
            return returned

    case = Case("least_squares")
    with pytest.raises(InputError, match=message):
        custom_objective(case, 1, Returned()).gradient(case.params)


def test_invalid_custom_losses_are_rejected():
    class Silent(RidgeOnAShard):
        def loss(self, x, shard):
            return None

    case = Case("least_squares")
    with pytest.raises(InputError, match=r"loss\(x, shard\) of Silent must return a number. Got None."):
        [custom_objective(case, worker, Silent()).loss(case.params) for worker in range(N_WORKERS)]


def test_custom_losses_add_up_with_one_call_per_shard():
    case, objective = Case("least_squares"), RidgeOnAShard()
    local_objectives = [custom_objective(case, worker, objective) for worker in range(N_WORKERS)]
    total = sum(local.loss(case.params) for local in local_objectives)
    assert total == pytest.approx(case.objective.loss(case.params, case.pooled()), rel=1e-13)
    assert objective.n_losses == len(SIZES)


def test_custom_gradient_yields_after_every_shard():
    case, objective = Case("least_squares"), RidgeOnAShard()
    local = custom_objective(case, 0, objective)
    out = np.full(N_FEATURES, np.nan)
    seen = []
    for _ in local.gradient_blocks(case.params, out):
        seen.append(objective.n_gradients)
        np.testing.assert_allclose(out, np.sum(case.terms(0)[: len(seen)], axis=0), rtol=1e-12)
    assert seen == list(range(1, local.n_shards + 1))
    objective.n_gradients = 0
    assert sum(1 for _ in local.gradient_blocks(case.params, out, 1)) == objective.n_gradients == 1


def test_params_are_not_modified(case):
    before = case.params.copy()
    local = case.local_objective(0)
    local.gradient(case.params)
    local.hessian_product(case.params, np.ones(local.n_params))
    local.loss(case.params)
    np.testing.assert_array_equal(case.params, before)


def test_new_weights_scale_the_gradient_terms_but_not_the_loss(case):
    for worker in range(N_WORKERS):
        local_objectives = [case.local_objective(worker)]
        if case.objective.name == "least_squares" and isinstance(case.features, np.ndarray):
            local_objectives.append(custom_objective(case, worker, RidgeOnAShard()))
        for local in local_objectives:
            factors = np.random.default_rng(worker).uniform(0.0, 3.0, local.n_shards)
            other = local.reweighted(factors * local.weights)
            expected = sum(f * local.gradient(case.params, k) for k, f in enumerate(factors))
            np.testing.assert_allclose(other.gradient(case.params), expected, rtol=1e-12, atol=1e-14)
            assert other.loss(case.params) == local.loss(case.params)
            # The first weights can be restored.
            back = other.reweighted(local.weights)
            np.testing.assert_allclose(back.gradient(case.params), local.gradient(case.params), rtol=1e-12, atol=1e-14)
