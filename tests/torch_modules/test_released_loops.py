"""The files of loops and modules that the releases wrote (released/**/*.py.txt) are reported and continued."""

import itertools
import json
import pickle
import runpy
from pathlib import Path
from typing import Any

import pytest
from resumed_runs import resumed_in

from goco_mpi import InputError, train
from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

FILES = Path(__file__).with_name("released")
LATER = [FILES / "0.2.0", FILES / "0.3.0", FILES / "0.4.0", FILES / "0.5.0"]
WITH_MODULES = FILES / "0.6.0"
"""The states of its loops are those of 0.5.0."""
RELEASES = ["0.1.0", *(files.name for files in LATER)]
of_later_releases = pytest.mark.parametrize("files", LATER, ids=lambda files: files.name)


@pytest.mark.parametrize(
    ("files", "seconds"), list(zip([FILES, *LATER], [0.652, 0.482, 0.235, 0.186, 0.377], strict=True)), ids=RELEASES
)
def test_a_released_loop_directory_is_reported(capsys, files, seconds):
    assert main(["report", str(files / "record")]) == 0
    assert f"20 steps in {seconds} s, with 3.0 of 3 gradients each. No rank was slow." in capsys.readouterr().out


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(("within_epoch", "epochs", "n_left"), [(False, [2], 240), (True, [1, 2], 384)])
@pytest.mark.parametrize("files", [FILES, *LATER], ids=RELEASES)
def test_a_released_checkpoint_is_continued(session, files, within_epoch, epochs, n_left):
    torch = pytest.importorskip("torch")
    from goco_mpi.torch import DataParallel, Sampler

    images = torch.randn(240, 6, generator=torch.Generator().manual_seed(0))
    sampler = Sampler(torch.utils.data.TensorDataset(images, images[:, :3].argmax(dim=1)))
    model = torch.nn.Linear(6, 3)
    optimizer = torch.optim.AdamW(model.parameters(), 0.05)
    scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
    saved = torch.load(files / "checkpoint.pt")
    if within_epoch:
        saved["sampler"] = torch.load(files / "sampler_within_epoch.pt")
    for name, part in {"model": model, "optimizer": optimizer, "scheduler": scheduler, "sampler": sampler}.items():
        part.load_state_dict(saved[name])
    assert sampler.seen.sum() == 720 - n_left
    parallel, drawn = DataParallel(model, optimizer, scheduler, sampler, comm=session.comm.plain), {}
    assert torch.equal(model.weight, saved["model"]["weight"])
    for epoch in sampler.epochs(3):
        for rows in torch.utils.data.DataLoader(range(240), 24 // session.size, sampler=sampler):
            drawn.setdefault(epoch, []).extend(rows.tolist())
            model(torch.ones(6)).sum().backward()
            optimizer.step()
        scheduler.step()
    parallel.finish()
    assert list(drawn) == epochs
    assert optimizer.state[model.weight]["step"] == 20 + n_left // 24
    assert optimizer.param_groups[0]["lr"] == 0.0125 * 0.5 ** len(epochs)
    if session.size == 3:  # as the run that wrote the files
        assert sorted(session.comm.allreduce(drawn[2])) == list(range(240))
        if within_epoch and files in LATER:
            assert drawn[1] == json.loads((files / "rest.json").read_text())[session.rank]


@of_later_releases
def test_a_released_state_refuses_other_samples(files: Path) -> None:
    torch = pytest.importorskip("torch")
    from goco_mpi.torch import Sampler

    others = torch.utils.data.TensorDataset(torch.ones(240, 6), torch.zeros(240, dtype=torch.int64))
    with pytest.raises(InputError, match="other values"):
        Sampler(others).load_state_dict(torch.load(files / "sampler_within_epoch.pt"))


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.filterwarnings("ignore")
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@of_later_releases
def test_a_released_checkpoint_of_lightning_continues_its_epoch(files: Path, session: Any) -> None:
    lightning, torch = pytest.importorskip("lightning"), pytest.importorskip("torch")
    from goco_mpi.torch import Sampler
    from goco_mpi.torch.lightning_strategy import LightningStrategy

    class Module(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.layer, self.rows = torch.nn.Linear(1, 1), []

        def training_step(self, rows: Any) -> Any:
            self.rows += rows.tolist()
            return (self.layer(rows[:, None] / 48.0) - 1.0).square().mean()

        def configure_optimizers(self) -> Any:
            return torch.optim.SGD(self.parameters(), 0.1, momentum=0.9)

    module, quiet = Module(), {"logger": False, "enable_checkpointing": False, "enable_progress_bar": False}
    trainer = lightning.Trainer(strategy=LightningStrategy(), max_epochs=2, enable_model_summary=False, **quiet)
    loader = torch.utils.data.DataLoader(range(48), 4, sampler=Sampler(range(48)))
    trainer.fit(module, loader, ckpt_path=files / "lightning.ckpt")
    expected = json.loads((files / "lightning.json").read_text())
    assert module.rows == expected["rows"][session.rank]
    assert module.layer.weight.item() == pytest.approx(expected["weight"], rel=1e-5)


@pytest.mark.parametrize("release", ["a9996ff", "3e35bb6", *RELEASES[1:]])
def test_a_released_pickle_of_a_sampler_continues(release):
    """Each file is ``pickle.dumps`` of a ``Sampler(range(10))`` that has loaded ``{"seen": [24]}``."""
    pytest.importorskip("torch")
    sampler = pickle.loads((FILES / f"sampler-{release}.pickle").read_bytes())
    sampler.attach(0, 1)
    assert (next(sampler.epochs(5)), sampler.state_dict()["seen"]) == (2, [24])
    assert len(set(sampler)) > 5


def test_a_best_model_and_random_shards_continue():
    torch = pytest.importorskip("torch")
    from goco_mpi.torch import BestModel, Sampler

    saved = torch.load(FILES / "0.5.0" / "additions.pt")
    layer = torch.nn.Linear(1, 1)
    best = BestModel(layer)
    best.load_state_dict(saved["best"])
    best.restore()
    assert (best.loss, best.epoch, layer.weight.item()) == (0.25, 4, 3.0)
    sampler = Sampler(range(24), shards="random")
    sampler.attach(1, 3)
    sampler.load_state_dict(saved["sampler"])
    assert list(itertools.islice(sampler, 8)) == saved["drawn"]


@pytest.fixture
def module_runs(tmp_path, monkeypatch):
    """Work among the runs of a `Classifier`."""
    pytest.importorskip("torch")
    monkeypatch.syspath_prepend(FILES.parents[1] / "released")
    from released_files import unpack

    unpack(WITH_MODULES / "module.tar.xz", tmp_path)
    monkeypatch.chdir(tmp_path)


def found_and_released_outputs(run):
    import torch

    from goco_mpi.torch import load_run

    outputs = load_run(runpy.run_path("net.py")["layers"](5), run)(torch.eye(4))
    return outputs, torch.tensor(json.loads(Path("outputs.json").read_text()))


@pytest.mark.usefixtures("module_runs")
def test_a_released_run_of_a_module_loads_and_replays():
    found, released = found_and_released_outputs("whole")
    assert (found - released).abs().max() <= 1e-4
    replayed = replay(read_run(Path("whole")), model="net.py:build")
    assert replayed.differences.max() < 1e-4  # each processor rounds float32 in its own way


@pytest.mark.usefixtures("module_runs")
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
def test_a_released_checkpoint_of_a_module_resumes_to_its_outputs(session, monkeypatch):
    from released_files import assert_similar_loss

    monkeypatch.chdir(session.comm.bcast(Path.cwd()))
    train("net.toml", out="stopped", resume=True)
    if session.rank == 0:
        assert resumed_in("stopped") == 4
        assert_similar_loss("stopped", read_run(Path("whole")).history["loss"])
        found, released = found_and_released_outputs("stopped")
        assert (found - released).square().mean().sqrt() <= 0.25 * released.std(dim=0).mean()
