"""A training ends with its model, although rank 0 never comes back."""

import pytest
from frozen_jobs import HOST, Job

from goco_mpi.cli.main import main

pytest.importorskip("torch", reason="needs PyTorch: make test-torch")

LIGHTNING = """
import os, signal, lightning, torch
from goco_mpi.torch.lightning_strategy import LightningStrategy

class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.weight = torch.nn.Parameter(torch.zeros(1))

    def training_step(self, batch):
        if self.global_rank == 0 and self.global_step >= 3:
            os.kill(os.getpid(), signal.SIGSTOP)
        return (self.weight - batch).square().mean()

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.25)

trainer = lightning.Trainer(strategy=LightningStrategy(), max_epochs=3, logger=False, enable_progress_bar=False)
trainer.fit(Model(), torch.utils.data.DataLoader(torch.full((30,), 2.0)))
trainer.save_checkpoint("last.ckpt")
"""


@pytest.mark.variants("all")
@pytest.mark.parametrize("entry", ["torch", "torch_goco"])
def test_the_next_rank_leads_after_the_end(mpiexec, tmp_path, capsys, entry):
    job = Job(["env", "SHORT_TIMEOUTS=1", *mpiexec], tmp_path, entry, 0, "late", n_ranks=3, limit_s=None)
    job.check_end_without(0)
    assert main(["report", str(tmp_path / "loop")]) == 0
    assert f"without rank 0 on {HOST}" in capsys.readouterr().out


def test_lightning_saves_on_the_next_rank(mpiexec, tmp_path):
    import torch

    pytest.importorskip("lightning", reason="needs Lightning: make test-torch")
    job = Job(mpiexec, tmp_path, LIGHTNING, n_ranks=3)
    assert job.wait() == 75, job.log
    assert torch.load(tmp_path / "last.ckpt")["state_dict"]["weight"].item() == pytest.approx(2.0, abs=1e-3)
