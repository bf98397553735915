"""LightningStrategy(method="goco") on real ranks."""

import datetime
import gc
import time
import weakref
from pathlib import Path

import numpy as np
import pytest

pytestmark = [pytest.mark.mpi(min_size=3), pytest.mark.ranks(3), pytest.mark.filterwarnings("ignore")]
N_BATCHES = 12


@pytest.fixture
def directory(session, tmp_path):
    return Path(session.comm.bcast(tmp_path))


@pytest.fixture
def fit(session, directory):
    """Return a function that trains a small module, and returns it with its trainer."""
    lightning = pytest.importorskip("lightning")
    import torch
    from torch.utils.data import DataLoader

    from goco_mpi.torch import Sampler
    from goco_mpi.torch.lightning_strategy import LightningStrategy

    data = torch.randn(2 * N_BATCHES * session.size, 4, generator=torch.Generator().manual_seed(0)).double()

    class Module(lightning.LightningModule):
        def __init__(self, each_batch=None, is_manual=False):
            super().__init__()
            torch.manual_seed(0)
            self.body, self.head = torch.nn.Linear(4, 3).double(), torch.nn.Linear(3, 1).double()
            self.each_batch, self.automatic_optimization = each_batch, not is_manual
            self.batches, self.validated = [], []

        def loss(self, batch):
            return (self.head(self.body(batch)) - batch[:, :1]).square().mean()

        def training_step(self, batch, number):
            self.batches.append(batch)
            if self.place == "step":
                self.each_batch(self, number)
            if self.automatic_optimization:
                return self.loss(batch)
            self.optimizers().zero_grad()
            self.manual_backward(self.loss(batch))
            return self.optimizers().step()

        def on_train_batch_start(self, batch, number):
            return self.each_batch(self, number) if self.place == "start" else None

        def on_train_batch_end(self, outputs, batch, number):
            if self.place == "end":
                self.each_batch(self, number)

        def validation_step(self, batch, number):
            if not self.trainer.sanity_checking:
                self.validated.append((self.global_step, self.body.weight.tolist()))
            self.log("score", abs(self.current_epoch - 1.0) + self.global_rank, sync_dist=True)

        def configure_optimizers(self):
            optimizer = torch.optim.SGD([one for one in self.parameters() if one.requires_grad], 0.05, momentum=0.5)
            return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)]

    def train(
        each_batch=lambda module, number: None, resume=None, loader=None, is_manual=False, place="step", **options
    ):
        quiet = {"logger": False, "enable_progress_bar": False, "enable_model_summary": False}
        strategy = LightningStrategy(method="goco")
        trainer = lightning.Trainer(strategy=strategy, default_root_dir=directory, **quiet, **options)
        module = Module(each_batch, is_manual)
        module.place = place
        batches = loader(data) if loader else DataLoader(data, 2, sampler=Sampler(data))
        trainer.fit(module, batches, DataLoader(data, len(data)), ckpt_path=resume)
        assert len(set(map(str, session.comm.allgather(module.body.weight.tolist())))) == 1
        return module, trainer

    return train


def validated_steps(session, module):
    assert session.comm.allgather(module.validated) == [module.validated] * session.size
    return [step for step, _ in module.validated]


def stay_away(session, directory, slow):
    """Return a hook with which a rank misses the batches 2 to 8 of the first epoch."""

    def hook(module, number):
        if (module.current_epoch, number) == (0, 9):
            (directory / "released").touch()
        while (session.rank, number) == (slow, 2) and not (directory / "released").exists():
            time.sleep(0.005)

    return hook


@pytest.mark.usefixtures("no_deadline")
@pytest.mark.variants("all")
@pytest.mark.parametrize(("n_parts", "is_manual"), [(4, False), (1, True)])
def test_a_group_of_all_ranks_with_sgd_equals_one_process(fit, session, n_parts, is_manual):
    import torch

    module, trainer = fit(max_epochs=2, accumulate_grad_batches=n_parts, is_manual=is_manual)
    batches = torch.cat(session.comm.allgather(torch.stack(module.batches)), dim=1)
    twin, n_steps = type(module)(), N_BATCHES // n_parts
    (optimizer,), _ = twin.configure_optimizers()
    for rows in batches[:N_BATCHES].reshape(n_steps, -1, 4):
        optimizer.zero_grad()
        twin.loss(rows).backward()
        optimizer.step()
    torch.testing.assert_close(torch.tensor(module.validated[0][1], dtype=torch.float64), twin.body.weight.data)
    assert validated_steps(session, module) == [n_steps, 2 * n_steps]
    assert trainer.callback_metrics == {"score": (session.size - 1) / 2}


@pytest.mark.variants("all")
@pytest.mark.parametrize("slow", [0, 2])
def test_early_stopping_and_checkpoints_include_a_late_rank(fit, session, directory, slow):
    import torch
    from lightning.pytorch.callbacks import EarlyStopping, ModelCheckpoint

    best = ModelCheckpoint(monitor="score")
    callbacks = [EarlyStopping("score", patience=1), best]
    module, trainer = fit(stay_away(session, directory, slow), max_epochs=9, callbacks=callbacks)
    assert validated_steps(session, module) == [12, 24, 36]
    assert trainer.optimizers[0].param_groups[0]["lr"] == 0.05 / 8
    saved = torch.load(best.best_model_path)
    assert (saved["global_step"], saved["state_dict"]["body.weight"].tolist()) == module.validated[1]
    resumed, _ = fit(max_epochs=3, resume=best.best_model_path, enable_checkpointing=False)
    assert validated_steps(session, resumed) == [36]


def test_ranks_meet_within_epochs_and_within_accumulations(fit, session, directory):
    from lightning.pytorch.callbacks import ModelCheckpoint

    def log(module, number):
        time.sleep(0.05 * (session.rank == 0))
        module.log("rank", float(session.rank), sync_dist=True)
        assert module.trainer.callback_metrics["rank"] == session.rank

    each = ModelCheckpoint(directory / "each", "{step}", every_n_train_steps=4, save_top_k=-1)
    module, _ = fit(log, max_steps=9, accumulate_grad_batches=2, val_check_interval=5, callbacks=[each])
    assert validated_steps(session, module) == [2, 5, 8]
    assert sorted(file.name for file in (directory / "each").iterdir()) == ["step=4.ckpt", "step=8.ckpt"]


@pytest.mark.usefixtures("no_deadline")
@pytest.mark.variants("all")
@pytest.mark.parametrize("reason", ["should_stop", "max_time", "stream"])
def test_one_rank_ends_the_training_of_all(fit, session, reason):
    from lightning.pytorch.callbacks import Timer

    timer = Timer("00:01:00:00")

    class Stream:
        def __init__(self, data):
            self.batches = data.split(2)[: 4 + 5 * session.rank]

        def __iter__(self):
            return iter(self.batches)

    def end(module, number):
        if (session.rank, number, reason) == (0, 3, "max_time"):
            timer._offset = 7200.0
        if (session.rank, number, reason) == (1, 3, "should_stop"):
            module.trainer.should_stop = True

    module, _ = fit(end, max_epochs=1, callbacks=[timer], loader=Stream if reason == "stream" else None)
    assert validated_steps(session, module) in ([4], [5])  # the others may have begun another batch


def test_layers_that_a_callback_thaws_are_averaged(fit, session):
    from lightning.pytorch.callbacks import BaseFinetuning

    class Thaw(BaseFinetuning):
        def freeze_before_training(self, module):
            self.freeze(module.body)

        def finetune_function(self, module, epoch, optimizer):
            if epoch == 1:
                self.unfreeze_and_add_param_group(module.body, optimizer)

    module, _ = fit(max_epochs=2, callbacks=[Thaw()])
    assert validated_steps(session, module) == [12, 24]
    (_, frozen), (_, thawed) = module.validated
    assert np.ravel(frozen) == pytest.approx(type(module)().body.weight.flatten().tolist())
    assert np.ravel(thawed) != pytest.approx(np.ravel(frozen))


def test_a_batch_that_needs_the_values_of_other_ranks_is_refused(fit):
    from goco_mpi.errors import InputError
    from goco_mpi.torch.data_parallel import _finish_all

    with pytest.raises(InputError, match="has no all_gather in a training batch"):
        fit(lambda module, number: number or module.all_gather(1.0), max_epochs=1)
    _finish_all()


@pytest.mark.variants("all")
@pytest.mark.parametrize(("place", "expected"), [("end", [7]), ("start", [7, 14])])
def test_a_hook_ends_the_training_or_the_epoch_beside_a_slow_rank(fit, session, place, expected):
    def end(module, number):
        time.sleep(0.1 * (session.rank == 0))
        if number == 6 and place == "end":
            module.log("rank", float(session.rank), sync_dist=True)
            module.trainer.should_stop = True
        return -1 if number == 7 else None

    _, trainer = fit(end, max_epochs=2, place=place, limit_val_batches=0)
    assert trainer.global_step == expected[-1]
    (path,) = set(session.comm.allgather(trainer.checkpoint_callback.best_model_path))
    assert Path(path).name == f"epoch={len(expected) - 1}-step={expected[-1]}.ckpt"


@pytest.mark.usefixtures("no_deadline")
def test_all_ranks_agree_on_checkpoints_by_the_clock_and_by_a_metric(fit, session, directory):
    import torch
    from lightning.pytorch.callbacks import ModelCheckpoint

    timed = ModelCheckpoint(directory / "timed", "{rank:.1f}", train_time_interval=datetime.timedelta(hours=1))

    def let_time_pass(module, number):
        module.log("rank", float(session.rank), sync_dist=True)
        if (session.rank, number) == (0, 4):
            timed._last_time_checked -= 7200.0

    fit(let_time_pass, max_epochs=1, callbacks=[timed])
    assert timed.best_model_path == str(directory / "timed" / "rank=1.0.ckpt")
    assert torch.load(timed.best_model_path)["global_step"] in (5, 6)


def test_a_meeting_frees_the_buffers_without_the_garbage_collector(fit):
    buffers = []

    def watch(module, number):
        rounds = module.trainer.strategy._meetings.steps._rounds
        buffers.extend(weakref.ref(one.receive._vectors[0].base) for one in rounds._exchange.neighbors)
        assert len({id(one()) for one in buffers if one() is not None}) == len(rounds._exchange.neighbors)

    gc.disable()
    try:
        fit(watch, max_epochs=3)
    finally:
        gc.enable()
