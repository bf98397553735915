"""Lightning's features that need all ranks, in one launch."""

import os
import time
from pathlib import Path

import pytest

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.filterwarnings("ignore")]
N_BATCHES = 12


@pytest.fixture
def fit(session, tmp_path):
    """Return a function that trains a small module, and returns it with its trainer."""
    lightning = pytest.importorskip("lightning")
    import torch
    from torch.utils.data import DataLoader

    from goco_mpi.torch import Sampler
    from goco_mpi.torch.lightning_strategy import LightningStrategy

    directory = Path(session.comm.bcast(tmp_path))
    data = torch.randn(2 * N_BATCHES * session.size, 4, generator=torch.Generator().manual_seed(0)).double()

    class Module(lightning.LightningModule):
        def __init__(self, each_batch):
            super().__init__()
            torch.manual_seed(0)
            self.layer, self.each_batch = torch.nn.Linear(4, 1).double(), each_batch
            self.batches, self.validated = [], []

        def prepare_data(self):
            time.sleep(0.1)
            (directory / f"prepared.{self.global_rank}").touch()

        def setup(self, stage):
            self.prepared = [file.name for file in directory.glob("prepared.*")]

        def loss(self, batch):
            return (self.layer(batch) - batch[:, :1]).square().mean()

        def training_step(self, batch, number):
            self.batches.append(batch)
            self.each_batch(self, number)
            return self.loss(batch)

        def validation_step(self, batch, number):
            self.validated.append((self.global_step, self.layer.weight.tolist()))
            self.log("score", abs(self.current_epoch - 1.0) + self.global_rank, sync_dist=True)
            self.log("rows", float(len(batch)), reduce_fx="sum", sync_dist=True)

        def configure_optimizers(self):
            optimizer = torch.optim.AdamW(self.parameters(), 0.05)
            return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)]

    def train(each_batch=lambda module, number: None, resume=None, loader=None, **options):
        quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
        trainer = lightning.Trainer(
            strategy=LightningStrategy(), default_root_dir=directory, num_sanity_val_steps=0, **quiet, **options
        )
        module, batches = Module(each_batch), loader(data) if loader else DataLoader(data, 2, sampler=Sampler(data))
        module.data = data
        trainer.fit(module, batches, DataLoader(data, len(data)), ckpt_path=resume)
        assert session.comm.allgather(module.validated) == [module.validated] * session.size
        return module, trainer

    return train


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.parametrize("has_sampler", [True, False])
def test_accumulation_equals_one_process_on_the_same_samples(fit, session, has_sampler):
    import torch

    loader = None if has_sampler else lambda data: torch.utils.data.DataLoader(data, 2)
    module, trainer = fit(max_epochs=1, accumulate_grad_batches=4, loader=loader)
    batches = torch.cat(session.comm.allgather(torch.stack(module.batches)), dim=1)
    assert len(batches.reshape(-1, 4).unique(dim=0)) == 2 * N_BATCHES * session.size
    twin = type(module)(None)
    (optimizer,), _ = twin.configure_optimizers()
    for rows in batches.reshape(3, -1, 4):
        optimizer.zero_grad()
        twin.loss(rows).backward()
        optimizer.step()
    torch.testing.assert_close(module.layer.weight, twin.layer.weight)
    assert module.prepared == ["prepared.0"]
    assert trainer.callback_metrics == {"score": 1 + (session.size - 1) / 2, "rows": 2 * N_BATCHES * session.size}


@pytest.mark.parametrize("slow", [0, 2])
def test_early_stopping_and_checkpoints_include_a_late_rank(fit, session, slow, monkeypatch, capsys):
    import torch
    from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint

    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 0.3)
    released = []

    def stay_away(module, number):
        if module.current_epoch == 0 and session.rank == slow and number == 2:
            session.comm.recv(source=1)
        if session.rank == 1 and number >= 8 and not released:
            released.append(session.comm.send(None, slow))

    best = ModelCheckpoint(monitor="score")
    callbacks = [EarlyStopping("score", patience=1), best]
    module, trainer = fit(stay_away, max_epochs=9, accumulate_grad_batches=2, callbacks=callbacks)
    assert [step for step, _ in module.validated] == [6, 12, 18]
    assert session.rank != slow or len(module.batches) <= 3 * N_BATCHES - 6
    assert trainer.optimizers[0].param_groups[0]["lr"] == 0.05 / 8
    saved = torch.load(best.best_model_path)
    assert (saved["global_step"], saved["state_dict"]["layer.weight"].tolist()) == module.validated[1]
    assert "differed" not in capsys.readouterr().err


@pytest.mark.usefixtures("no_rank_is_late")
def test_a_resumed_training_equals_an_uninterrupted_one(fit):
    whole, _ = fit(max_epochs=2, enable_checkpointing=False)
    _, trainer = fit(max_epochs=1)
    resumed, _ = fit(max_epochs=2, resume=trainer.checkpoint_callback.best_model_path)
    assert resumed.validated == whole.validated[1:]


def rows_of_epochs(session, module):
    """Return the numbers of the rows that all ranks have used, in the order of the steps."""
    own = [(batch[:, None] == module.data).all(dim=2).nonzero()[:, 1].tolist() for batch in module.batches]
    return [row for step in zip(*session.comm.allgather(own), strict=True) for batch in step for row in batch]


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.parametrize("kind", ["weighted", "subset", "custom", "batch sampler", "list of batches"])
def test_the_draws_of_any_sampler_are_divided(fit, session, kind):
    import numpy as np
    from torch.utils import data as utils

    chosen = list(range(0, 12 * session.size, 2))

    class Shuffled:
        def __len__(self):
            return len(chosen)

        def __iter__(self):
            return iter(np.random.permutation(chosen).tolist())  # noqa: NPY002

    def loader(data):
        weights = [float(row in chosen) for row in range(len(data))]
        batches = utils.BatchSampler(utils.SubsetRandomSampler(chosen), 2, drop_last=False)
        options = {
            "weighted": {"sampler": utils.WeightedRandomSampler(weights, len(chosen), replacement=False)},
            "subset": {"sampler": utils.SubsetRandomSampler(chosen)},
            "custom": {"sampler": Shuffled()},
            "batch sampler": {"batch_sampler": batches},
            "list of batches": {"batch_sampler": list(batches)},
        }[kind]
        return utils.DataLoader(data, 2 if "sampler" in options else 1, **options)

    def use_own_random_numbers(module, number):
        module.layer.weight.new_empty(1 + 20 * session.rank).normal_()

    module, trainer = fit(use_own_random_numbers, loader=loader, max_epochs=2, enable_checkpointing=False)
    rows = rows_of_epochs(session, module)
    first, second = rows[: len(chosen)], rows[len(chosen) :]
    assert trainer.global_step == 6
    assert sorted(first) == sorted(second) == chosen
    assert (first == second) == (kind == "list of batches")


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.variants("all")
@pytest.mark.parametrize("kind", ["list", "subset", "batches", "stream", "dataset"])
def test_data_that_the_program_has_divided_stay_whole(fit, session, kind):
    from torch.utils.data import BatchSampler, DataLoader, SubsetRandomSampler

    own = list(range(session.rank, 2 * N_BATCHES * session.size, session.size))

    class Stream:
        def __iter__(self):
            return iter(own)

    loader = {
        "list": lambda data: DataLoader(data, 2, sampler=own),
        "subset": lambda data: DataLoader(data, 2, sampler=SubsetRandomSampler(own)),
        "batches": lambda data: DataLoader(data, batch_sampler=BatchSampler(own, 2, drop_last=False)),
        "stream": lambda data: DataLoader(data, 2, sampler=Stream()),
        "dataset": lambda data: DataLoader(data[own], 2, sampler=range(len(own))),
    }[kind]
    module, _ = fit(loader=loader, max_epochs=2, reload_dataloaders_every_n_epochs=1, enable_checkpointing=False)
    assert sorted(rows_of_epochs(session, module)) == sorted(2 * list(range(len(module.data))))


@pytest.mark.usefixtures("no_rank_is_late")
@pytest.mark.variants("all")
@pytest.mark.parametrize(("before", "after"), [(13, 24), (24, 12)])
def test_training_continues_on_other_rows_after_an_epoch(fit, session, capsys, before, after):
    from torch.utils.data import DataLoader

    from goco_mpi.torch import Sampler

    def loader(n_each):
        return lambda data: DataLoader(data, 4, sampler=Sampler(data[: n_each * session.size]))

    _, first = fit(max_epochs=1, loader=loader(before))
    module, trainer = fit(max_epochs=2, loader=loader(after), resume=first.checkpoint_callback.best_model_path)
    assert sorted(rows_of_epochs(session, module)) == list(range(after * session.size))
    assert trainer.global_step == first.global_step + after // 4
    assert session.comm.allreduce(capsys.readouterr().err).count("not that of the checkpoint") == 1


def test_a_slurm_job_needs_no_tasks_per_node(fit, session, monkeypatch):
    from lightning.pytorch.plugins.environments import LightningEnvironment

    monkeypatch.setenv("SLURM_NTASKS", str(session.size))
    _, trainer = fit(max_steps=1)
    assert trainer.strategy.cluster_environment.auto_requeue
    assert "SLURM_NTASKS_PER_NODE" not in os.environ
    assert fit(max_steps=1, plugins=[LightningEnvironment()])[1].global_step == 1


@pytest.mark.usefixtures("no_rank_is_late")
def test_an_epoch_resumed_with_other_batches_has_all_rows(fit, session):
    from lightning.pytorch.callbacks import ModelCheckpoint
    from torch.utils.data import DataLoader

    from goco_mpi.torch import Sampler

    saved = ModelCheckpoint(every_n_train_steps=8)
    before, _ = fit(max_steps=8, callbacks=[saved])
    after, _ = fit(
        max_epochs=1, resume=saved.best_model_path, loader=lambda data: DataLoader(data, 4, sampler=Sampler(data))
    )
    assert set(rows_of_epochs(session, before) + rows_of_epochs(session, after)) == set(range(len(after.data)))
    assert len(after.batches) <= 4  # two are left; Lightning 2.4 also repeats the batch of the checkpoint


@pytest.mark.usefixtures("no_rank_is_late")
def test_the_clock_of_one_rank_starts_a_common_validation(fit, session, monkeypatch):
    import datetime
    import types

    pytest.importorskip("lightning", minversion="2.6")
    skipped_s = [0.0]
    clock = types.SimpleNamespace(monotonic=lambda: time.monotonic() + skipped_s[0])
    monkeypatch.setattr("goco_mpi.torch.lightning_clocks.time", clock)

    def let_time_pass(module, number):
        skipped_s[0] = 7200.0 * (session.rank == 1 and number in (2, 3, 4, 5))

    module, _ = fit(
        let_time_pass, max_epochs=1, accumulate_grad_batches=2, val_check_interval=datetime.timedelta(hours=1)
    )
    assert [step for step, _ in module.validated] == [3]


def test_max_time_ends_all_ranks_after_the_same_step(fit, session, monkeypatch):
    from lightning.pytorch.callbacks import Timer

    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 0.3)
    timer, last = Timer("00:01:00:00"), session.size - 1

    def stay_away_and_let_time_pass(module, number):
        if (session.rank, number) == (last, 2):
            session.comm.recv(source=0)
        if (session.rank, number) == (0, 5):
            timer._offset = 7200.0
        if (session.rank, number) == (0, 6):
            session.comm.send(None, last)

    module, trainer = fit(stay_away_and_let_time_pass, max_epochs=1, callbacks=[timer])
    assert [step for step, _ in module.validated] == [trainer.global_step] == [7]


def test_synchronized_batch_norm_is_refused(fit):
    from goco_mpi.errors import InputError

    with pytest.raises(InputError, match="needs sync_batchnorm=False"):
        fit(max_epochs=1, sync_batchnorm=True)


def test_sync_dist_in_steps_waits_and_says_so(fit, session, capsys):
    def log(module, number):
        time.sleep(0.1 * (session.rank == 1))
        module.log("place", float(number + session.rank), sync_dist=True)
        assert module.trainer.callback_metrics["place"] == number + (session.size - 1) / 2
        assert module.all_gather(session.rank).tolist() == list(range(session.size))

    module, _ = fit(log, max_steps=5)
    assert len(module.batches) == 5
    assert session.comm.allreduce(capsys.readouterr().err).count("goco: steps wait") == 1


@pytest.mark.usefixtures("no_rank_is_late")
def test_an_epoch_ends_with_the_shortest_stream(fit, session, monkeypatch):
    class Stream:
        def __init__(self, data):
            self.batches = data.split(2)[: 4 + session.rank]

        def __iter__(self):
            return iter(self.batches)

    module, _ = fit(loader=Stream, max_epochs=2)
    assert [step for step, _ in module.validated] == [4, 8]


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("batch", [2, 1, 4], ids=["same", "longer loader", "shorter loader"])
def test_one_cycle_ends_after_an_absence_and_two_resumes(session, tmp_path, monkeypatch, batch):
    lightning, torch = pytest.importorskip("lightning"), pytest.importorskip("torch")
    from goco_mpi.torch import Sampler
    from goco_mpi.torch.lightning_strategy import LightningStrategy

    monkeypatch.setattr("goco_mpi.partial_means.rules.step_times.FLOOR_S", 0.3)
    directory, rows, released = session.comm.bcast(tmp_path), range(2 * N_BATCHES * session.size), []

    class Module(lightning.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(1, 1)

        def training_step(self, _, number):
            if (self.current_epoch, session.rank, number) == (0, 2, 2):
                session.comm.recv(source=1)
            if session.rank == 1 and number >= 8 and not released:
                released.append(session.comm.send(None, 2))
            return self.layer(torch.ones(1)).sum()

        def configure_optimizers(self):
            optimizer = torch.optim.SGD(self.parameters(), 0.1)
            schedule = torch.optim.lr_scheduler.OneCycleLR(optimizer, 0.1, self.trainer.estimated_stepping_batches)
            return [optimizer], [{"scheduler": schedule, "interval": "step"}]

    for epoch, size in enumerate([2, batch, batch]):
        saved = lightning.pytorch.callbacks.ModelCheckpoint(directory / str(batch), "{epoch}", save_top_k=-1)
        quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
        stop = lightning.pytorch.callbacks.LambdaCallback(
            on_train_epoch_end=lambda trainer, _: setattr(trainer, "should_stop", True)
        )
        trainer = lightning.Trainer(
            strategy=LightningStrategy(), max_epochs=3, accumulate_grad_batches=2, callbacks=[saved, stop], **quiet
        )
        resume = directory / str(batch) / f"epoch={epoch - 1}.ckpt" if epoch else None
        trainer.fit(Module(), torch.utils.data.DataLoader(rows, size, sampler=Sampler(rows)), ckpt_path=resume)
        assert trainer.lr_scheduler_configs[0].scheduler.last_epoch == (epoch + 1) * N_BATCHES // 2
