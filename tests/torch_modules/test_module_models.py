"""A module as the model of an experiment, beside PyTorch's own optimizer and scikit-learn's scores."""

import copy
import csv
import json
import shutil
from pathlib import Path

import numpy as np
import pytest
from own_models import WITH_RESULT, settings
from own_models import goco as command

torch = pytest.importorskip("torch")

from scipy.optimize import approx_fprime  # noqa: E402
from sklearn.metrics import accuracy_score, log_loss, mean_squared_error, r2_score  # noqa: E402
from torch import nn  # noqa: E402
from torch.utils.data import Subset, TensorDataset  # noqa: E402

import goco_mpi.torch as goco  # noqa: E402
from goco_mpi import train  # noqa: E402
from goco_mpi.errors import InputError  # noqa: E402

pytestmark = pytest.mark.variants("all")
EXAMPLE = Path(__file__).parents[2] / "examples" / "networks" / "digits"
SOURCE = """
import os
import signal

import torch
from sklearn.datasets import load_digits
from torch import nn

import goco_mpi.torch as goco

images, labels = map(torch.tensor, load_digits(return_X_y=True))
images, is_test, batches = (images / 16).float().view(-1, 1, 8, 8), torch.arange(len(labels)) % 4 == 0, []


def network(is_plain=False):
    further = [] if is_plain else [nn.BatchNorm2d(8), nn.Dropout(0.1)]
    return nn.Sequential(nn.Conv2d(1, 8, 3), *further, nn.ReLU(), nn.Flatten(), nn.Linear(288, 10))


def build(seed, is_plain=False, frozen_rank=-1):
    torch.manual_seed(seed)
    datasets = (torch.utils.data.TensorDataset(images[rows], labels[rows]) for rows in (~is_test, is_test))
    model = goco.Classifier(network(is_plain), *datasets, weight_decay=0.001)
    compute = model.gradient

    def gradient(x, rows, *others):
        batches.append(rows)
        if len(batches) == 20 and str(frozen_rank) in (os.environ.get("PMI_RANK"), os.environ.get("PMIX_RANK")):
            os.kill(os.getpid(), signal.SIGSTOP)
        compute(x, rows, *others)

    model.gradient = gradient
    return model
"""
EXPERIMENT = """
rounds = 200
model.kind = "net.py:build"
data.partition = "by_label"
method = { learning_rate = 0.1, momentum = 0.5, batch_size = 6, warmup_rounds = 10 }
checkpoint.every = 20
record.every = 50
"""


@pytest.fixture
def user(tmp_path):
    """Write the files of a user, and return the variables of the model's file."""
    (tmp_path / "net.py").write_text(SOURCE)
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    exec(SOURCE, variables := {})
    return variables


def accuracy_of_run(user, out):
    module = goco.load_run(user["network"](), out, allow_failed=True)
    return accuracy_score(user["labels"][user["is_test"]], module(user["images"][user["is_test"]]).argmax(dim=1))


@pytest.mark.parametrize("kind", ["goco", "allreduce"])
def test_50_steps_on_one_rank_equal_torch_sgd(tmp_path, user, kind):
    import sys

    model = {"kind": f"{tmp_path / 'net.py'}:build", "arguments": {"is_plain": True}}
    method = {"kind": kind, "learning_rate": 0.1, "batch_size": 32, "warmup_rounds": 5, "decay_at": [40]}
    method |= {"late_gradients": "wait"} if kind == "goco" else {}
    result = train({"rounds": 50, "model": model, "data": {"shards": 1}, "method": method})
    torch.manual_seed(0)
    module, images, labels = user["network"](True), user["images"][~user["is_test"]], user["labels"][~user["is_test"]]
    optimizer = torch.optim.SGD(module.parameters(), 0.1, weight_decay=0.001)
    schedules = (
        torch.optim.lr_scheduler.LinearLR(optimizer, 0.2, total_iters=4),
        torch.optim.lr_scheduler.MultiStepLR(optimizer, [40]),
    )
    for rows in sys.modules["goco_model"].batches[-50:]:
        optimizer.zero_grad()
        nn.functional.cross_entropy(module(images[rows]), labels[rows]).backward()
        for stepped in (optimizer, *schedules):
            stepped.step()
    np.testing.assert_allclose(result.x, nn.utils.parameters_to_vector(module.parameters()).detach(), atol=1e-6)


def test_batchnorm_refuses_gradients_of_single_shards(tmp_path, user):
    with pytest.raises(InputError, match="gives BatchNorm other batches"):
        train(tmp_path / "e.toml", overrides=["method.late_gradients=partial"], out=tmp_path / "out")


@pytest.mark.parametrize(
    ("layer", "mixes_rows"),
    [
        (lambda: nn.BatchNorm1d(4), True),
        (lambda: nn.BatchNorm1d(4, track_running_stats=False), True),
        (lambda: nn.BatchNorm1d(4, track_running_stats=False).eval(), True),
        (lambda: nn.BatchNorm1d(4).eval(), False),
        (lambda: nn.LayerNorm(4), False),
    ],
)
def test_only_layers_that_use_other_rows_mix_them(layer, mixes_rows):
    inputs, module = torch.randn(8, 4), nn.Sequential(layer(), nn.Linear(4, 2))
    assert torch.allclose(module(inputs)[:3], module(inputs[:3]), atol=1e-5) != mixes_rows
    assert goco.Classifier(module, TensorDataset(inputs, torch.arange(8) % 2)).mixes_rows == mixes_rows


def mean_measures(model, n_rows):
    total, count, _ = model.score(model.x0, slice(None))
    return model.loss(model.x0, np.arange(n_rows), np.full(n_rows, 1 / n_rows)), total / count


@pytest.mark.parametrize("shape", [(600,), (600, 1), (600, 3)])
def test_regressor_has_the_error_and_r2_of_scikit_learn(shape):
    torch.manual_seed(0)
    inputs, targets = torch.randn(600, 4).double(), torch.randn(shape) * torch.arange(1, 1 + np.prod(shape[1:]))
    module = nn.Linear(4, int(np.prod(shape[1:])))
    predicted = module(inputs.float()).detach().view(shape)
    model = goco.Regressor(module, TensorDataset(inputs, targets), TensorDataset(inputs[:90], targets[:90]))
    r2 = r2_score(targets[:90], predicted[:90], multioutput="variance_weighted")
    assert mean_measures(model, 600) == pytest.approx((mean_squared_error(targets, predicted), r2), rel=1e-5)


@pytest.mark.parametrize("n_outputs", [1, 3])
@pytest.mark.parametrize("form", ["tensors", "list", "subset", "column"])
def test_classifier_has_the_loss_and_accuracy_of_scikit_learn(n_outputs, form):
    torch.manual_seed(0)
    inputs, labels, module = torch.randn(600, 4), torch.randint(max(n_outputs, 2), (600,)), nn.Linear(4, n_outputs)
    dataset = {
        "tensors": TensorDataset(inputs, labels.int()),
        "list": [(row.numpy(), int(label)) for row, label in zip(inputs, labels, strict=True)],
        "subset": Subset(Subset(TensorDataset(inputs.flip(0), labels.flip(0)), range(600)), range(599, -1, -1)),
        "column": TensorDataset(inputs, labels.float()[:, None]),
    }[form]
    logits = module(inputs).detach().double()
    chances = (logits if n_outputs > 1 else torch.cat([0 * logits, logits], dim=1)).softmax(dim=1)
    model = goco.Classifier(module, dataset, dataset)
    assert mean_measures(model, 600) == pytest.approx(
        (log_loss(labels, chances), accuracy_score(labels, chances.argmax(1)))
    )
    np.testing.assert_array_equal(model.targets, labels)


class Noisy(torch.utils.data.Dataset):
    def __len__(self):
        return 20

    def __getitem__(self, row):
        import random

        return torch.randn(4) + np.random.rand() + random.random(), row % 2  # noqa: NPY002


def gradient_of(model, seed=0):
    model.gradient(model.x0, np.arange(8), np.full(8, 1 / 8), out := np.empty_like(model.x0), seed)
    return out


def test_dropout_and_augmentation_follow_the_seed():
    model = goco.Classifier(nn.Sequential(nn.LazyLinear(9), nn.Dropout(), nn.Linear(9, 2)), Noisy())
    first = gradient_of(model)
    model.loss(model.x0, np.arange(3), np.ones(3))
    assert not np.array_equal(gradient_of(model, seed=1), first)
    np.testing.assert_array_equal(gradient_of(model), first)


@pytest.mark.parametrize("decay", [0.0, 0.3])
def test_gradient_is_that_of_the_weighted_loss(decay):
    torch.manual_seed(0)
    dataset = TensorDataset(torch.randn(9, 4), torch.randn(9, 2))
    model = goco.Regressor(nn.Linear(4, 2).double(), dataset, weight_decay=decay)
    rows, weights = np.array([7, 2, 3]), np.array([0.5, 2.0, 0.1])
    model.gradient(model.x0, rows, weights, out := np.empty(10), 0)
    np.testing.assert_allclose(out, approx_fprime(model.x0, model.loss, 1e-7, rows, weights), atol=1e-5)


@pytest.mark.parametrize("changed", ["train", "test", "frozen", "subset"])
def test_ranks_compare_datasets_and_frozen_parameters(changed):
    def compared(changed=None):
        torch.manual_seed(0)
        train, test = (
            TensorDataset(torch.full((8, 4), 1.0 + (changed == name)), torch.zeros(8)) for name in ("train", "test")
        )
        module = nn.Linear(4, 1)
        module.bias.requires_grad_(False).add_(changed == "frozen")
        model = goco.Regressor(module, Subset(train, [0, 1 + (changed == "subset")]), test)
        return [array.tolist() for array in model.compared_arrays]

    assert compared() == compared() != compared(changed)


def test_statistics_of_batchnorm_belong_to_the_evaluated_parameters():
    torch.manual_seed(0)
    inputs, module = torch.randn(300, 4) + 3.0, nn.Sequential(nn.Linear(4, 2), nn.BatchNorm1d(2))
    module[0].bias.requires_grad_(False)
    model, first = goco.Classifier(module, TensorDataset(inputs, torch.arange(300) % 2)), copy.deepcopy(module[0])
    for params in (model.x0, 2 * model.x0, model.x0):
        gradient_of(model)
        state = copy.deepcopy(model.state(params))  # its arrays share the memory of the module
    np.testing.assert_allclose(state["1.running_mean"], first(inputs).mean(dim=0).detach(), rtol=1e-5)
    np.testing.assert_allclose(state["1.running_var"], first(inputs).var(dim=0).detach(), rtol=1e-5)
    assert len(model.x0) == 12
    model.gradient(2 * model.x0, np.arange(8), np.ones(8), np.empty(12), 0)
    np.testing.assert_equal(model.state(model.x0), state)


def test_parts_of_the_test_rows_add_up_to_all():
    torch.manual_seed(0)
    inputs, labels, module = torch.randn(50, 4), torch.arange(50) % 2, nn.Linear(4, 2)
    is_right = module(inputs).argmax(dim=1) == labels
    model = goco.Classifier(module, dataset := TensorDataset(inputs, labels), dataset)
    for part in (slice(0, None, 3), slice(2, None, 3), slice(60, None, 64)):
        assert model.score(model.x0, part)[:2] == (is_right[part].sum(), len(is_right[part]))


def test_subset_has_the_listed_targets_of_its_rows():
    dataset = Noisy()
    dataset.targets = [row % 2 for row in range(20)]
    assert goco.Classifier(nn.Linear(4, 2), Subset(dataset, [3, 4, 6])).targets.tolist() == [1, 0, 0]


@pytest.mark.parametrize(
    ("kind", "module", "targets", "options", "text"),
    [
        ("Classifier", lambda: nn.Linear(4, 3), torch.arange(8), {}, "whole numbers from 0 to 2. Got 3"),
        ("Classifier", lambda: nn.Linear(4, 3), torch.full((8,), 0.5), {}, "For numbers, use Regressor"),
        ("Classifier", lambda: nn.Linear(4, 1), torch.arange(8), {}, "one output needs targets from 0 to 1"),
        ("Classifier", lambda: nn.Linear(4, 3), torch.ones(8, 3), {}, "several labels per row"),
        ("Regressor", lambda: nn.Linear(4, 8), torch.zeros(8), {}, r"shapes \(8, 8\) and \(8,\)"),
        ("Regressor", lambda: nn.Linear(4, 2), torch.zeros(8, 2), {"losses": nn.MSELoss()}, "reduction='none'"),
        ("Regressor", lambda: nn.utils.spectral_norm(nn.Linear(4, 2)), torch.zeros(8, 2), {}, "change of 'weight_"),
        ("Regressor", lambda: nn.Linear(4, 1, device="meta"), torch.zeros(8), {}, "on the CPU"),
    ],
)
def test_module_that_does_not_fit_is_refused(kind, module, targets, options, text):
    with pytest.raises(InputError, match=text):
        gradient_of(getattr(goco, kind)(module(), TensorDataset(torch.randn(8, 4), targets), **options))


@pytest.mark.parametrize("train", [torch.utils.data.DataLoader(Noisy()), (torch.ones(8, 4), torch.ones(8))])
def test_loader_or_pair_of_tensors_is_no_dataset(train):
    with pytest.raises(InputError, match="such as TensorDataset"):
        goco.Classifier(nn.Linear(4, 2), train)


def test_frozen_part_in_eval_mode_keeps_its_statistics():
    frozen = nn.Sequential(nn.BatchNorm1d(4), nn.Dropout()).requires_grad_(False).eval()
    frozen[0].running_mean.fill_(7.0)
    dataset = TensorDataset(torch.randn(30, 4), torch.arange(30) % 2)
    model = goco.Classifier(nn.Sequential(frozen, nn.Linear(4, 2)), dataset)
    first = gradient_of(model)
    assert model.state(model.x0)["0.0.running_mean"].tolist() == [7.0] * 4
    np.testing.assert_array_equal(gradient_of(model, seed=1), first)


def test_nan_in_a_test_row_gives_no_accuracy():
    inputs, labels = torch.randn(30, 4), torch.arange(30) % 2
    inputs[20, 1] = torch.nan
    model = goco.Classifier(nn.Linear(4, 2), TensorDataset(inputs[:9], labels[:9]), TensorDataset(inputs, labels))
    assert np.isnan(model.score(model.x0, slice(None))[0])


@pytest.mark.medium
def test_run_with_dropout_and_batchnorm_resumes_replays_and_loads(tmp_path, user, mpiexec):
    run, launcher = ("run", "e.toml", "--out", "out"), [*mpiexec, "-n", "3"]
    command(tmp_path, *run, "--set=rounds=100", launcher=launcher, code=WITH_RESULT)
    assert "continues from round" in command(tmp_path, *run, "--resume", launcher=launcher, code=WITH_RESULT)
    assert "within 1e-12" in command(tmp_path, "replay", "out", "--model", "net.py:build", OMP_NUM_THREADS="2")
    score = json.loads((tmp_path / "out/run.json").read_text())["result"]["test_score"]
    assert accuracy_of_run(user, tmp_path / "out") == pytest.approx(score, abs=0.003)
    assert score > 0.9
    before = copy.deepcopy(other := user["network"](True))
    with pytest.raises(InputError, match=r"has the shape \(8,\) for '1.weight'. Got no entry"):
        goco.load_run(other, tmp_path / "out", allow_failed=True)
    assert torch.equal(other[0].weight, before[0].weight)


@pytest.mark.medium
def test_run_with_batchnorm_ends_beside_a_frozen_rank(tmp_path, user, mpiexec):
    words = "run", "e.toml", "--out", "out", *settings("model.arguments.frozen_rank=0")
    printed = command(tmp_path, *words, launcher=[*mpiexec, "-n", "4"], code=WITH_RESULT, GOCO_SHUTDOWN_S="8")
    result = json.loads((tmp_path / "out/run.json").read_text())["result"]
    assert [one["rank"] for one in result["absent_ranks"]] == [0], printed
    assert accuracy_of_run(user, tmp_path / "out") == pytest.approx(result["test_score"], abs=0.003)
    assert result["test_score"] > 0.85


@pytest.mark.medium
def test_example_shows_copies_keep_the_slow_ranks_classes(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path / "digits")
    text = (EXAMPLE / "sweep.toml").read_text()
    (tmp_path / "digits/sweep.toml").write_text(text.replace("[0, 1, 2]", "[0]"))
    command(tmp_path, "sweep", "digits/sweep.toml", "--jobs", 1)
    command(tmp_path, "report", "runs/digits", "--figure", "digits.svg", "--test-score")
    with (tmp_path / "runs/digits/results.csv").open() as file:
        last = {row["variant"]: (float(row["test_score"]), float(row["wall_s"])) for row in csv.DictReader(file)}
    assert last["goco"][0] > max(last["uncoded gossip"][0], last["allreduce"][0] - 0.02)
    assert last["goco"][1] < 0.2 * last["allreduce"][1]  # in simulated seconds
    lines = [line.strip() for line in (text + (EXAMPLE / "net.py").read_text()).splitlines()]
    assert len([line for line in lines if line and not line.startswith(("#", '"""'))]) <= 20
