"""A LightningModule that is trained on several ranks, one of which is slow."""

import subprocess
import sys
from pathlib import Path

import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

SCRIPT = """
import sys, time
try:
    import lightning
except ImportError:
    sys.exit("no lightning")
import torch
from torch.utils.data import DataLoader, TensorDataset
import goco_mpi.torch as goco
from goco_mpi.torch.lightning_strategy import LightningStrategy

class Classifier(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer, self.n_batches = torch.nn.Linear(20, 3), 0

    def training_step(self, batch, number):
        self.n_batches += 1
        time.sleep(0.4 if self.global_rank == int(sys.argv[1]) else 0.04)
        return torch.nn.functional.cross_entropy(self.layer(batch[0]), batch[1])

    def validation_step(self, batch, number):
        if self.global_rank == 0 and not self.trainer.sanity_checking:
            sys.stdout.write("VALIDATED\\n")

    def configure_optimizers(self):
        optimizer = torch.optim.AdamW(self.parameters(), 0.05)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.8)]

images = torch.randn(1000, 20, generator=torch.Generator().manual_seed(0))
dataset, module = TensorDataset(images, images[:, :3].argmax(dim=1)), Classifier()
trainer = lightning.Trainer(strategy=LightningStrategy(), max_epochs=4, enable_progress_bar=False, logger=False)
trainer.fit(module, DataLoader(dataset, 25, sampler=goco.Sampler(dataset)), DataLoader(dataset, 1000))
accuracy = (module.layer(images).argmax(dim=1) == dataset.tensors[1]).double().mean().item()
state = sum(parameter.detach().double().sum().item() for parameter in module.parameters())
sys.stdout.write(f"RANK {module.global_rank} {module.n_batches} {accuracy} {state}\\n")
"""


def train(directory: Path, mpiexec: list[str], slow: int) -> tuple[list[list[str]], int]:
    """Return what each of three ranks prints at the end, and how often rank 0 has validated."""
    command = [*mpiexec, "-n", "3", sys.executable, "-c", SCRIPT, str(slow)]
    ended = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=240)
    if "no lightning" in ended.stderr:
        pytest.skip("lightning is not installed")
    assert ended.returncode == 0, ended.stderr
    found = sorted(line.split()[1:] for line in ended.stdout.splitlines() if line.startswith("RANK"))
    assert len(found) == 3
    assert len({tuple(row[2:]) for row in found}) == 1, "the ranks have different parameters"
    return found, ended.stdout.count("VALIDATED")


def test_versions_outside_of_the_declared_range_get_a_notice() -> None:
    from goco_mpi.torch.lightning_versions import version_notice

    assert [version_notice(version) for version in ("2.6.6", "2.6.10")] == [None, None]
    for version in ("2.5.3", "2.7.0rc1", "2.10.0", "3.0"):
        assert f"with {version}. Install it with pip install 'lightning==2.6.*'" in version_notice(version)
    assert "lightning >= 2.6.6, < 2.7" in (Path(__file__).parents[2] / "setup.cfg").read_text()


def test_a_trainer_does_not_wait_for_a_slow_rank(tmp_path: Path, mpiexec: list[str]) -> None:
    found, n_validated = train(tmp_path, mpiexec, slow=2)
    n_batches = [int(row[1]) for row in found]
    assert n_validated >= n_batches[0] // 14 > 1  # an epoch has 14 batches
    assert n_batches[2] < 0.5 * n_batches[0]
    assert float(found[0][2]) > 0.9
    assert len(list(tmp_path.glob("checkpoints/*.ckpt"))) == 1  # of rank 0


def test_a_slow_rank_0_saves_the_final_parameters(tmp_path: Path, mpiexec: list[str]) -> None:
    found, _ = train(tmp_path, mpiexec, slow=0)
    (checkpoint,) = tmp_path.glob("checkpoints/*.ckpt")
    saved = torch.load(checkpoint)["state_dict"].values()
    assert sum(tensor.double().sum().item() for tensor in saved) == float(found[0][3])
