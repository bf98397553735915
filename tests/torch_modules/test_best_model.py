"""The loop of the manual keeps its best model, whichever rank leads."""

import math
import re
from pathlib import Path

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.errors import RunError  # noqa: E402
from goco_mpi.torch import BestModel, DataParallel  # noqa: E402

LOOP = re.search(r"# loop\.py\n(.*?)```", (Path(__file__).parents[2] / "docs/torch.md").read_text(), re.DOTALL)[1]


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
    monkeypatch.setattr("goco_mpi.protocol.mean.step_times.FLOOR_S", 1.0)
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
