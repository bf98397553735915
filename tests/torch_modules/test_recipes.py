"""Studies with a PyTorch optimizer, a schedule and clipping, beside PyTorch's own loops."""

import copy
import gc
import json
import subprocess
import sys
import tracemalloc

import numpy as np
import pytest
from own_models import WITH_RESULT, settings
from own_models import goco as command

torch = pytest.importorskip("torch")

from torch import nn  # noqa: E402
from torch.nn.functional import cross_entropy  # noqa: E402
from torch.nn.utils import clip_grad_norm_, parameters_to_vector  # noqa: E402
from torch.nn.utils.rnn import pad_sequence  # noqa: E402
from torch.optim import SGD, Adagrad, AdamW  # noqa: E402
from torch.optim.lr_scheduler import CosineAnnealingLR, OneCycleLR, ReduceLROnPlateau, StepLR  # noqa: E402
from torch.utils.data import TensorDataset  # noqa: E402

import goco_mpi  # noqa: E402
import goco_mpi.torch as goco  # noqa: E402
from goco_mpi.errors import InputError  # noqa: E402

pytestmark = pytest.mark.variants("all")
INPUTS = torch.randn(96, 6, generator=torch.Generator().manual_seed(0))
LABELS = INPUTS[:, :3].argmax(dim=1)
DATASET = TensorDataset(INPUTS, LABELS)
RECIPES = {
    "cosine": (lambda parameters: AdamW(parameters, 0.02, weight_decay=0.1), CosineAnnealingLR),
    "cycle": (lambda parameters: SGD(parameters, 0.1, 0.9, nesterov=True), lambda own: OneCycleLR(own, 0.5, 50)),
    "groups": (lambda own: Adagrad([{"params": own[:2]}, {"params": own[2:], "lr": 0.3}], 0.05), None),
}
SOURCE = """
import torch

import goco_mpi.torch as goco


def build(seed):
    inputs = torch.randn(400, 6)
    rows = torch.utils.data.TensorDataset(inputs, inputs[:, :3].argmax(dim=1))
    module = torch.nn.Sequential(torch.nn.Linear(6, 16), torch.nn.Tanh(), torch.nn.Linear(16, 3))
    return goco.Classifier(module, rows, rows, optimizer=lambda own: torch.optim.AdamW(own, 0.02), clip=1.0)
"""


def network():
    torch.manual_seed(0)
    return nn.Sequential(nn.Linear(6, 8), nn.Tanh(), nn.Linear(8, 3))


def trained_by_pytorch(module, optimizer, schedule):
    optimizer = optimizer(list(module.parameters()))
    scheduler = schedule and (schedule(optimizer, 50) if schedule is CosineAnnealingLR else schedule(optimizer))
    for _ in range(50):
        cross_entropy(module(INPUTS), LABELS).backward()
        clip_grad_norm_(module.parameters(), 0.2)
        optimizer.step()
        optimizer.zero_grad()
        if scheduler:
            scheduler.step()
    return parameters_to_vector(module.parameters()).detach()


@pytest.mark.parametrize("recipe", RECIPES)
@pytest.mark.parametrize(("kind", "ranks"), [("goco", 1), ("allreduce", 4)])
def test_steps_are_those_of_a_pytorch_loop(recipe, kind, ranks):
    optimizer, schedule = RECIPES[recipe]
    expected = trained_by_pytorch(network(), optimizer, schedule)
    model = goco.Classifier(network(), DATASET, optimizer=optimizer, schedule=schedule, clip=0.2)
    result = goco_mpi.simulate({"rounds": 50, "method": {"kind": kind}}, ranks, model=model)
    np.testing.assert_allclose(result.x, expected, atol=2e-5)
    np.testing.assert_allclose(parameters_to_vector(model.module.parameters()).detach(), result.x, atol=1e-7)


class Replacing(torch.optim.Optimizer):
    """Gives the parameters new tensors, and keeps the old ones and the gradients, as some published optimizers do."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.1})

    def step(self):
        for parameter in self.param_groups[0]["params"]:
            before, gradient = self.state[parameter].get("last", (parameter.data, parameter.grad))
            self.state[parameter]["last"] = parameter.data, parameter.grad
            change = 0.5 * (parameter.data - before) - self.param_groups[0]["lr"] * (2.0 * parameter.grad - gradient)
            parameter.data = parameter.data + change


class Caching(torch.optim.Optimizer):
    """Steps the tensors that the parameters had at its creation."""

    def __init__(self, parameters):
        super().__init__(parameters, {"lr": 0.1})
        self.pairs = [(parameter.data, parameter) for parameter in parameters]

    def step(self):
        for values, parameter in self.pairs:
            values.sub_(parameter.grad, alpha=self.param_groups[0]["lr"])


def transposed_network():
    module = network()
    module[0].weight.data = module[0].weight.data.T.contiguous().T
    return module


@pytest.mark.parametrize("create", [network, transposed_network])
@pytest.mark.parametrize("optimizer", [Replacing, Caching, AdamW])
def test_steps_that_are_not_in_the_memory_of_the_state_count(create, optimizer):
    expected = trained_by_pytorch(network(), optimizer, None)
    model = goco.Classifier(create(), DATASET, optimizer=optimizer, clip=0.2)
    np.testing.assert_allclose(goco_mpi.simulate({"rounds": 50}, 1, model=model).x, expected, atol=2e-5)


def test_plain_gossip_keeps_one_optimizer_for_each_rank():
    modules = [network() for _ in range(3)]
    optimizers = [AdamW(module.parameters(), 0.02) for module in modules]
    for _ in range(20):
        for module, optimizer, rows in zip(modules, optimizers, torch.arange(96).view(3, -1), strict=True):
            optimizer.zero_grad()
            cross_entropy(module(INPUTS[rows]), LABELS[rows]).backward()
            optimizer.step()
        for parameters in zip(*(module.parameters() for module in modules), strict=True):
            mean = torch.stack(parameters).mean(dim=0)
            for parameter in parameters:
                parameter.data.copy_(mean)
    model = goco.Classifier(network(), DATASET, optimizer=AdamW, plain=True)
    keys = {"rounds": 20, "method": {"kind": "dgd", "learning_rate": 0.02}, "topology": {"kind": "complete"}}
    result = goco_mpi.simulate(keys | {"data": {"shards": 3, "partition": "in_order"}}, 3, model=model)
    np.testing.assert_allclose(result.x, parameters_to_vector(modules[0].parameters()).detach(), atol=2e-5)


@pytest.mark.parametrize("kind", ["goco", "allreduce"])
def test_messages_have_four_bytes_for_a_parameter(kind):
    model = goco.Regressor(
        nn.Linear(100_000, 1), TensorDataset(torch.zeros(16, 100_000), torch.ones(16)), optimizer=SGD
    )
    one, three = (
        goco_mpi.simulate({"rounds": rounds, "method": {"kind": kind}}, 2, model=model, time=True).history[-1]
        for rounds in (1, 3)
    )
    assert three["bytes_sent"] - one["bytes_sent"] == pytest.approx(2 * 400_000, rel=0.03)


@pytest.mark.parametrize(
    ("arguments", "method", "words"),
    [
        ({"optimizer": AdamW}, {"kind": "choco"}, "needs method.kind = 'goco', 'dgd', 'allreduce'"),
        ({"optimizer": AdamW}, {"momentum": 0.9}, "Give the momentum to the optimizer"),
        ({"optimizer": AdamW, "schedule": ReduceLROnPlateau}, {}, "needs no metric"),
        ({"optimizer": AdamW, "schedule": lambda own: OneCycleLR(own, 0.1, 5)}, {}, "must last for all 200 rounds"),
        ({"optimizer": lambda own: AdamW(own, -1.0)}, {}, "optimizer or schedule. ValueError: Invalid learning rate"),
        ({"optimizer": AdamW(network().parameters())}, {}, "must be functions"),
        ({"optimizer": lambda own: AdamW(network().parameters())}, {}, "those of another module"),
        ({"optimizer": AdamW, "schedule": StepLR}, {}, "StepLR needs step_size"),
        ({"clip": 1.0}, {}, "need an optimizer"),
        ({}, {}, "no automatic learning rate"),
    ],
)
def test_recipes_that_cannot_work_are_refused(arguments, method, words):
    with pytest.raises(InputError, match=words):
        goco_mpi.simulate({"method": method}, 2, model=goco.Classifier(network(), DATASET, **arguments))


def test_resumed_simulation_keeps_the_state_of_the_optimizer(tmp_path):
    model = goco.Classifier(network(), DATASET, optimizer=lambda own: AdamW(own, 0.02))
    keys = {"method": {"batch_size": 2}, "data": {"partition": "by_label"}, "checkpoint": {"every": 10}}
    whole = goco_mpi.simulate(keys | {"rounds": 20}, 3, model=model, out=tmp_path / "whole")
    goco_mpi.simulate(keys | {"rounds": 10}, 3, model=model, out=tmp_path / "parts")
    parts = goco_mpi.simulate(keys | {"rounds": 20}, 3, model=model, out=tmp_path / "parts", resume=True)
    np.testing.assert_allclose(parts.x, whole.x, atol=1e-6)


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"optimizer": SGD}, {"optimizer": AdamW}),
        ({}, {"optimizer": AdamW}),
        ({"optimizer": AdamW}, {"optimizer": lambda own: AdamW(own, betas=(0.5, 0.9))}),
        ({"optimizer": AdamW}, {"optimizer": AdamW, "clip": 1.0}),
    ],
)
def test_a_resume_with_another_recipe_is_refused(tmp_path, first, second):
    keys, place = {"method": {"learning_rate": 0.01}, "checkpoint": {"every": 2}}, {"out": tmp_path / "run"}
    goco_mpi.simulate(keys | {"rounds": 2}, 2, model=goco.Classifier(network(), DATASET, **first), **place)
    changed = goco.Classifier(network(), DATASET, **second)
    with pytest.raises(InputError, match="the settings of its optimizer"):
        goco_mpi.simulate(keys | {"rounds": 4}, 2, model=changed, resume=True, **place)


@pytest.mark.parametrize("kind", ["goco", "allreduce"])
def test_a_run_with_adam_resumes_and_replays(tmp_path, mpiexec, kind):
    (tmp_path / "net.py").write_text(SOURCE)
    keys = 'rounds = 30\nmodel.kind = "net.py:build"\ndata.partition = "by_label"\nmethod.batch_size = 8\n'
    (tmp_path / "e.toml").write_text(
        keys + f'method.kind = "{kind}"\ninject = {{kind = "slow", ranks = [1], factor = 2}}'
    )
    for more in ([], ["--resume", *settings("rounds=80")]):
        launch = {"launcher": [*mpiexec, "-n", "2"], "PYTHONPATH": ""}  # that of the tests would freeze all objects
        assert "leaked" not in command(tmp_path, "run", "e.toml", *more, code=WITH_RESULT, **launch)
    result = json.loads((tmp_path / "runs/e/run.json").read_text())["result"]
    assert result["resumed_from"] is not None
    assert result["in_effect"].items() >= {"optimizer": "AdamW", "learning_rate": 0.02, "clip": 1.0}.items()
    assert result["test_score"] > 0.8
    assert result["test_loss"] == pytest.approx(result["loss"], rel=1e-4)
    command(tmp_path, "replay", "runs/e", "--model", "net.py:build")


@pytest.mark.mpi(min_size=2)
def test_train_takes_a_module_as_an_object():
    expected = trained_by_pytorch(network(), *RECIPES["cosine"])
    module = network()
    model = goco.Classifier(module, DATASET, optimizer=RECIPES["cosine"][0], schedule=CosineAnnealingLR, clip=0.2)
    goco_mpi.train({"rounds": 50, "method": {"kind": "allreduce"}}, model=model)
    np.testing.assert_allclose(parameters_to_vector(module.parameters()).detach(), expected, atol=2e-5)


@pytest.mark.mpi(min_size=3)
def test_with_targets_a_rank_loads_few_rows_of_other_shards(session):
    loaded = set()

    class Files:
        targets = np.arange(30_000) % 3

        def __len__(self):
            return len(self.targets)

        def __getitem__(self, row):
            loaded.add(row)
            return INPUTS[row % 96], self.targets[row]

    keys = {"rounds": 2, "method": {"kind": "allreduce", "batch_size": 500}}
    data = {"partition": "in_order", "shards": session.size}
    goco_mpi.train(keys | {"data": data}, model=goco.Classifier(network(), Files(), optimizer=SGD))
    of_shards = np.bincount(np.array(list(loaded)) * session.size // 30_000, minlength=session.size)
    assert len(loaded) - of_shards.max() <= 1100 < of_shards.max()


def padded(items):
    tokens = [item["tokens"] for item in items]
    return pad_sequence(tokens, batch_first=True), pad_sequence(tokens, batch_first=True, padding_value=-100)


def test_padding_counts_neither_in_the_loss_nor_in_the_score():
    items = [{"tokens": torch.tensor(tokens)} for tokens in ([1, 2], [3, 0, 1, 1], [2])]
    module = nn.Embedding(6, 6)
    model = goco.Classifier(copy.deepcopy(module), items, items, collate=padded)
    losses = [cross_entropy(module(item["tokens"]), item["tokens"]).item() for item in items]
    scores = [(module(item["tokens"]).argmax(dim=1) == item["tokens"]).float().mean().item() for item in items]
    assert model.score(model.x0, slice(None)) == pytest.approx((sum(scores), 3, sum(losses)))


@pytest.mark.parametrize("own", [{}, {"losses": nn.MSELoss(reduction="none")}])
def test_a_regressor_leaves_out_the_padding(own):
    items = [{"tokens": torch.tensor(numbers)[:, None]} for numbers in ([1.0, 3.0], [2.0, 0.0, 2.0, 4.0], [2.0])]
    doubling = nn.Linear(1, 1, bias=False)
    nn.init.constant_(doubling.weight, 2.0)
    model = goco.Regressor(doubling, items, items, collate=padded, **own)
    losses, variance = 5.0 + 6.0 + 4.0, 10 / 7
    assert model.score(model.x0, slice(None)) == pytest.approx((3 - losses / variance, 3, losses))
    assert model.targets.tolist() == [2.0, 2.0, 2.0]


def test_as_many_positions_as_classes_need_their_axis():
    tokens = torch.tensor([[0, 1, 1, 3], [2, 2, 0, 1]])
    rows, perfect = TensorDataset(tokens, tokens), nn.Embedding.from_pretrained(torch.eye(4), freeze=False)
    with pytest.raises(InputError, match="class_axis=1 or class_axis=-1"):
        (model := goco.Classifier(perfect, rows, rows)).score(model.x0, slice(None))
    assert goco.Classifier(perfect, rows, rows, class_axis=-1).score(model.x0, slice(None))[:2] == (2.0, 2)


def test_a_large_simulation_frees_the_arrays_of_the_last_one():
    model = goco.Regressor(
        nn.Linear(100_000, 1), TensorDataset(torch.zeros(16, 100_000), torch.ones(16)), optimizer=SGD
    )
    gc.disable()  # Python seldom collects in such runs
    tracemalloc.start()
    try:
        kept = []
        for _ in range(3):
            goco_mpi.simulate({"rounds": 2}, 4, model=model, time=True)
            kept.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
        gc.enable()
    assert kept[2] - kept[0] < 1e6


def test_a_study_without_an_optimizer_imports_no_compiler(tmp_path):
    (tmp_path / "net.py").write_text(
        SOURCE.replace(", optimizer=lambda own: torch.optim.AdamW(own, 0.02), clip=1.0", "")
    )
    program = (
        "import sys, goco_mpi, net\n"
        "goco_mpi.simulate({'rounds': 2, 'method': {'learning_rate': 0.1}}, 2, model=net.build)\n"
        "print(sorted({'torch._dynamo', 'sympy'} & set(sys.modules)))"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=120)
    assert done.stdout == "[]\n", done.stderr
