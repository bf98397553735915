"""The loop of the manual keeps its best model, whichever rank leads."""

import math
import re
from pathlib import Path

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.errors import RunError  # noqa: E402
from goco_mpi.torch import BestModel, DataParallel  # noqa: E402
from goco_mpi.torch.best_model import note_of, read_notes  # noqa: E402

MANUAL = (Path(__file__).parents[2] / "docs/torch.md").read_text()
LOOP = re.search(r"# loop\.py\n(.*?)```", MANUAL, re.DOTALL)[1]


def test_only_a_lower_loss_replaces_the_model():
    model = torch.nn.Linear(1, 1)
    best = BestModel(model)
    best.update(math.nan, 0)
    with pytest.raises(RunError, match="no finite loss"):
        best.restore()
    for epoch, loss in enumerate([3.0, torch.tensor(1.0), 1.0, math.nan, 2.0]):
        model.bias.data.fill_(epoch)
        best.update(loss, epoch)
    best.load_state_dict(BestModel(model).state_dict())
    best.restore()
    assert (best.loss, best.epoch, model.bias.item()) == (1.0, 1, 1.0)


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants(2)
@pytest.mark.parametrize(("leaves", "returns"), [(0, 3), (2, 5)], ids=["misses the best", "after the best"])
def test_the_loop_of_the_manual_survives_a_new_leader(session, tmp_path, monkeypatch, capsys, leaves, returns):
    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 1.0)
    monkeypatch.chdir(session.comm.bcast(tmp_path))
    weights, led = {}, []

    def scripted_loss():
        epoch = names["sampler"].epoch
        weights[epoch] = names["model"][0].weight.tolist()
        led.append(names["parallel"].is_leader)
        if (session.rank, epoch) == (0, leaves):
            session.comm.recv(source=1)
        if (session.rank, epoch) == (1, returns):
            session.comm.send(None, 0)
        return 1.0 + abs(epoch - 1)

    program = LOOP.replace("= validation_loss()", "= scripted_loss()").replace("dataset, 32,", "dataset, 200,")
    for _ in "first job", "next job":
        names = {"scripted_loss": scripted_loss}
        exec(program, names)
        session.barrier()
        validated, has_led = session.comm.bcast((weights, any(led)), root=1)
        assert has_led
        assert max(validated) == 6
        assert torch.load("best.pt")["0.weight"].tolist() == validated[1]
        assert names["optimizer"].param_groups[0]["lr"] == pytest.approx(1e-4)  # lowered after the epochs 3 and 5
    assert "leader" not in capsys.readouterr().err


@pytest.mark.mpi(min_size=3)
def test_ranks_with_other_losses_end_with_the_best_of_all(session):
    model = torch.nn.BatchNorm1d(1)
    best, known = BestModel(model), []
    parallel = DataParallel(model, torch.optim.SGD(model.parameters()), best, wait=True, comm=session.comm.plain)
    for epoch in range(3):
        model(torch.randn(4, 1)).sum().backward()
        known.append(best.epoch)
        model.running_mean.fill_(10 * session.rank + epoch)
        best.update(1.0 if (session.rank, epoch) == (2, 1) else 2.0, epoch)
    parallel.finish()
    best.restore()
    assert (known, best.loss, model.running_mean.item()) == ([-1, 0, 1], 1.0, 21.0)


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("last_losses", "said"),
    [
        ((1.0, 0.5, 0.6), ["losses from 0.5 to 1 in epoch 1"]),
        ((1.0, 1.0, -2.0), ["losses from -2 to 1 in epoch 2"]),
        ((1.0, 1.0 + 1e-6, math.nan), []),
    ],
    ids=["in the loop", "before the end", "equal"],
)
def test_other_losses_get_one_notice(session, capsys, last_losses, said):
    model = torch.nn.Linear(1, 1)
    best, optimizer = BestModel(model), torch.optim.SGD(model.parameters())
    parallel = DataParallel(model, optimizer, best, wait=True, comm=session.comm.plain)
    for epoch, loss in enumerate(last_losses):
        model(torch.ones(1)).backward()
        optimizer.step()
        best.update(loss if session.rank == 1 else 1.0, epoch)
    parallel.finish()
    assert re.findall(r"losses from .* in epoch \d", session.comm.allreduce(capsys.readouterr().err)) == said


def validated(loss, running_mean):
    model = torch.nn.BatchNorm1d(1)
    model.running_mean.fill_(running_mean)
    best = BestModel(model)
    best.update(loss, 0)
    return best


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("loss", "running_mean", "n_notices", "n_hints"), [(1.2, 1.0, 0, 0), (1.3, 1.0, 1, 1), (1.01, 0.0, 1, 0)]
)
def test_only_other_statistics_explain_a_small_difference(capsys, loss, running_mean, n_notices, n_hints):
    best = validated(1.0, 0.0)
    notes = {0: note_of(best), 1: note_of(validated(loss, running_mean))}
    read_notes(best, notes, notes, 0)
    said = capsys.readouterr().err
    assert (said.count("gave BestModel"), said.count("own statistics of BatchNorm")) == (n_notices, n_hints)


def test_a_missed_notice_is_not_repeated(capsys):
    best = validated(1.0, 0.0)
    notes = {0: note_of(best), 1: note_of(validated(2.0, 0.0))._replace(has_differed=True)}
    read_notes(best, notes, notes, 0)
    assert not capsys.readouterr().err


@pytest.mark.mpi(min_size=2)
def test_losses_from_before_the_common_start_get_no_notice(session, capsys):
    model = torch.nn.Linear(1, 1)
    best = BestModel(model)
    best.update(1.0 + session.rank, 0)
    DataParallel(model, torch.optim.SGD(model.parameters()), best, comm=session.comm.plain).finish()
    assert "BestModel" not in session.comm.allreduce(capsys.readouterr().err)


def test_a_pickle_of_0_5_joins_a_loop():
    model, best = torch.nn.Linear(1, 1), BestModel.__new__(BestModel)
    vars(best).update(_module=model, loss=math.inf, epoch=-1, _kept={"loss": math.inf, "epoch": -1, "module": None})
    parallel = DataParallel(model, torch.optim.SGD(model.parameters()), best)
    model(torch.ones(1)).backward()
    best.update(0.5, 0)
    parallel.finish()
    assert (best.loss, best.epoch) == (0.5, 0)


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("returns", [True, False])
def test_the_loss_of_an_older_model_gets_no_notice(session, capsys, returns):
    model, late = torch.nn.Linear(1, 1), session.size - 1
    best, optimizer = BestModel(model), torch.optim.SGD(model.parameters(), 0.1)
    parallel, n_own = DataParallel(model, optimizer, best, comm=session.comm.plain), 0
    n_steps = (3 if returns else 1) if session.rank == late else (math.inf if returns else 4)
    while n_own < n_steps and not parallel.finished:
        optimizer.zero_grad()
        model(torch.ones(1)).backward()
        optimizer.step()
        best.update(model.bias.item(), 0)
        n_own += 1
        if (session.rank, n_own) == (0, 4):
            session.comm.send(None, late)
        if (session.rank, n_own) == (late, 1):
            session.comm.recv(source=0)
    parallel.finish()
    assert "BestModel" not in session.comm.allreduce(capsys.readouterr().err)


@pytest.mark.mpi(min_size=2)
def test_a_loss_from_after_the_end_of_the_steps_gets_no_notice(session, capsys):
    model = torch.nn.Linear(1, 1)
    average, optimizer = torch.optim.swa_utils.AveragedModel(model), torch.optim.SGD(model.parameters(), 0.1)
    best = BestModel(average)
    parallel = DataParallel(model, optimizer, average, best, wait=True, comm=session.comm.plain)
    for _ in range(2 if session.rank == 0 else 3):  # the third step is void, but moves the average
        optimizer.zero_grad()
        model(torch.ones(1)).backward()
        optimizer.step()
        average.update_parameters(model)
    best.update(average.module.bias.item(), 0)
    parallel.finish()
    assert "BestModel" not in session.comm.allreduce(capsys.readouterr().err)


@pytest.mark.mpi(min_size=1)
@pytest.mark.variants("all")
@pytest.mark.parametrize("n_rows", [2, 1001])
def test_the_shared_validation_of_the_manual_has_each_row_once(session, n_rows):
    names, model = {}, torch.nn.Identity()
    exec(re.search(r"# shared_validation\.py\n(.*?)```", MANUAL, re.DOTALL)[1], names)
    outputs, labels = torch.randn(n_rows, 3, generator=torch.Generator().manual_seed(0)), torch.arange(n_rows) % 3
    found = names["shared_loss"](model, torch.utils.data.TensorDataset(outputs, labels), session.comm.plain)
    assert found == pytest.approx(torch.nn.functional.cross_entropy(outputs, labels).item(), rel=1e-5)
