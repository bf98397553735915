"""A late rank gets the bits of the others, and is not sent what it has."""

import copy
from collections import deque
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.errors import RunError  # noqa: E402
from goco_mpi.torch import BestModel, DataParallel  # noqa: E402
from goco_mpi.torch.sampler import Sampler, SamplerProgress  # noqa: E402
from goco_mpi.torch.state_parts import StateParts  # noqa: E402
from goco_mpi.torch.training_state import TrainingState  # noqa: E402

WIDTH = 200
LAYER_BYTES = 4 * WIDTH * WIDTH


def transfer(donors, *late):
    """Bring some states up to date; return the number of bytes that each has received."""
    receivers = list(map(StateParts, late))
    inventories = [one.inventory() for one in receivers]
    parts = [StateParts(donor).part(place, len(donors), inventories) for place, donor in enumerate(donors)]
    for one in receivers:
        one.take_over(list(parts))
    return sum(part.nbytes for part in parts)


@pytest.mark.parametrize("dtype", ["float32", "float64", "bfloat16"])
@pytest.mark.parametrize("kind", ["AdamW", "SGD", "NAdam"])
def test_a_rank_without_steps_takes_over_the_state(kind: str, dtype: str) -> None:
    def loop(n_steps: int) -> tuple[Any, Any, Any, TrainingState]:
        module = torch.nn.Linear(3, 2).to(getattr(torch, dtype))
        options = {"momentum": 0.9} if kind == "SGD" else {}
        optimizer = getattr(torch.optim, kind)(module.parameters(), lr=0.1, **options)
        scheduler = torch.optim.lr_scheduler.StepLR(optimizer, 2, 0.5)
        for _ in range(n_steps):
            module(torch.ones(1, 3, dtype=getattr(torch, dtype))).sum().backward()
            optimizer.step()
            scheduler.step()
        return module, optimizer, scheduler, TrainingState(module, optimizer, [scheduler])

    trained, late = loop(5), loop(0)
    transfer([trained[-1]] * 3, late[-1])
    for one, other in zip(trained[0].parameters(), late[0].parameters(), strict=True):
        assert torch.equal(one, other)
        kept, taken = trained[1].state[one], late[1].state[other]
        assert kept.keys() == taken.keys()
        assert all(torch.equal(torch.as_tensor(kept[name]), torch.as_tensor(taken[name])) for name in kept)
    assert trained[2].state_dict() == late[2].state_dict()
    assert trained[1].param_groups[0]["lr"] == late[1].param_groups[0]["lr"] == pytest.approx(0.025)


@pytest.mark.parametrize("epochs", [(1, 2), (2, 1)])
def test_a_late_rank_continues_with_the_later_epoch(epochs):
    """With prefetching, ranks end an epoch at different steps. The first one is then late, as it starts its workers."""

    def loop(last_epoch):
        module, sampler = torch.nn.Linear(3, 2).requires_grad_(False), Sampler(range(10))
        optimizer = torch.optim.SGD([module.bias], 1.0)
        schedule = torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)
        for epoch in sampler.epochs(9):
            if epoch == 2:
                optimizer.add_param_group({"params": module.weight.requires_grad_(True)})
            if epoch == last_epoch:
                break
            optimizer.step()
            schedule.step()
        return module, sampler, schedule, TrainingState(module, optimizer, [schedule, SamplerProgress(sampler)])

    (module, sampler, schedule, state), donor = map(loop, epochs)
    transfer([donor[-1]], state)
    assert torch.equal(module.weight, donor[0].weight)
    assert (sampler.epoch, schedule.last_epoch, module.weight.requires_grad) == (2, 2, True)
    assert [group["lr"] for group in schedule.optimizer.param_groups] == [0.25, 1.0]


class FineTuning:
    """Three frozen layers, a large buffer and a head. Two followers have copies of all of them."""

    def __init__(self):
        torch.manual_seed(0)
        frozen = (torch.nn.Linear(WIDTH, WIDTH, bias=False).requires_grad_(False) for _ in range(3))
        self.module = torch.nn.Sequential(*frozen, torch.nn.Linear(WIDTH, 1))
        self.module[2].weight.data = self.module[2].weight.data.T  # not contiguous
        self.module.register_buffer("table", torch.randn(WIDTH, WIDTH))
        self.optimizer = torch.optim.SGD(self.module.parameters(), 0.1, momentum=0.9)
        self.best, self.teacher = BestModel(self.module), copy.deepcopy(self.module)
        self.state = TrainingState(self.module, self.optimizer, [self.best, self.teacher])

    def step(self):
        self.optimizer.zero_grad()
        self.module(torch.ones(WIDTH)).backward()
        self.optimizer.step()

    def contents(self):
        kept = self.optimizer.state_dict()["state"]
        return self.module.state_dict(), self.teacher.state_dict(), kept, self.best.state_dict()["module"]


def unfreeze(loop):
    loop.module[1].requires_grad_(True)
    loop.step()


def swap_layers(loop):
    first, second = loop.module[0].weight, loop.module[1].weight
    first.data, second.data = second.data, first.data


CHANGES = {
    "none": (lambda loop: None, 0),
    "one entry through data": (lambda loop: loop.module[0].weight.data[7, 13].add_(1.0), 1),
    "one entry of a transposed layer": (lambda loop: loop.module[2].weight.data[7, 13].add_(1.0), 1),
    "one entry of a buffer": (lambda loop: loop.module.table.data[7, 13].add_(1.0), 1),
    "one entry of a follower": (lambda loop: loop.teacher[1].weight.data[7, 13].add_(1.0), 1),
    "signs": (lambda loop: loop.module[1].weight.data.neg_(), 1),
    "swapped layers": (swap_layers, 2),
    "unfrozen": (unfreeze, 2),
    "frozen again": (lambda loop: (unfreeze(loop), loop.module[1].requires_grad_(False)), 2),
    "a new best model": (lambda loop: loop.best.update(1.0, 0), 0),
}


@pytest.mark.variants("all")
@pytest.mark.parametrize("n_donors", [1, 2, 5])
@pytest.mark.parametrize("change", CHANGES)
def test_only_the_tensors_that_differ_are_sent(change, n_donors):
    donor, late, (make, n_layers) = FineTuning(), FineTuning(), CHANGES[change]
    donor.step()
    make(donor)
    assert transfer([donor.state] * n_donors, late.state) // LAYER_BYTES == n_layers
    torch.testing.assert_close(late.contents(), donor.contents(), rtol=0, atol=0)


@pytest.mark.variants("all")
@pytest.mark.parametrize("change", list(CHANGES)[:-1])
def test_what_only_one_of_two_late_ranks_has_changed_is_undone(change):
    donor, late, changed = FineTuning(), FineTuning(), FineTuning()
    donor.step()
    CHANGES[change][0](changed)
    transfer([donor.state] * 2, late.state, changed.state)
    for one in late, changed:
        torch.testing.assert_close(one.contents(), donor.contents(), rtol=0, atol=0)


class Follower:
    def __init__(self, kept):
        self.kept, self.n_reads = kept, 0

    def state_dict(self):
        self.n_reads += 1
        return {"kept": self.kept}

    def load_state_dict(self, state):
        self.kept = state["kept"]


def test_a_follower_gets_no_view_of_a_parameter():
    donor, late, shadow = FineTuning(), FineTuning(), Follower(None)
    donor.state.followers.append(Follower(donor.module.table.clone()))
    late.state.followers.append(shadow)
    assert transfer([donor.state], late.state) < LAYER_BYTES
    for tensor in late.module.table, late.teacher.table:
        tensor.zero_()
    assert torch.equal(shadow.kept, donor.module.table)


def test_the_size_has_buffers_a_part_of_the_frozen_layers_and_after_a_transfer_the_followers():
    parts = StateParts(FineTuning().state)
    sizes = [parts.n_bytes(is_exact) / LAYER_BYTES for is_exact in (False, True, False)]
    assert sizes == pytest.approx([3 / 4 + 1, 3 / 4 + 1 + 4, 3 / 4 + 1 + 4], abs=0.03)


def with_follower(follower):
    module = torch.nn.Linear(1, 1)
    return TrainingState(module, torch.optim.SGD(module.parameters()), [follower])


def in_a_cycle(tensor):
    root = {"child": {"weight": tensor}}
    root["child"]["parent"] = root
    return root


CONTAINERS = {
    "deque": lambda tensor: deque([tensor]),
    "after a number": lambda tensor: (7, tensor),
    "parameter": torch.nn.Parameter,
    "attribute": lambda tensor: SimpleNamespace(weight=tensor),
    "cycle": in_a_cycle,
}


@pytest.mark.variants("all")
@pytest.mark.parametrize("container", CONTAINERS)
def test_a_tensor_anywhere_in_a_follower_is_counted_and_compared(container):
    donor, late = (with_follower(Follower(CONTAINERS[container](torch.ones(WIDTH, WIDTH)))) for _ in range(2))
    assert StateParts(late).n_bytes(is_exact=True) / LAYER_BYTES == pytest.approx(1, abs=0.01)
    assert transfer([donor], late) < 0.02 * LAYER_BYTES


@pytest.mark.variants("all")
@pytest.mark.parametrize("kept", [[0.5] * 10**5, np.zeros(10**5), bytes(800_000)], ids=["list", "array", "bytes"])
def test_a_follower_is_only_read_in_a_transfer(kept):
    """Otherwise it would delay the report of each rank that needs a new order."""
    follower = Follower(kept)
    parts = StateParts(with_follower(follower))
    assert (parts.n_bytes(is_exact=False), follower.n_reads) == (8, 0)
    assert parts.n_bytes(is_exact=True) == pytest.approx(800_000, rel=0.15)


def test_a_late_follower_need_not_have_a_state_yet():
    late = Follower(None)
    del late.kept
    transfer([with_follower(Follower(3))], with_follower(late))
    assert late.kept == 3


@pytest.mark.variants("all")
@pytest.mark.parametrize("dtype", ["bfloat16", "float64"])
def test_a_parameter_of_another_type_is_refused(dtype):
    donor, late = FineTuning(), FineTuning()
    donor.module[1].to(getattr(torch, dtype))
    with pytest.raises(RunError, match=r"1\.weight has another type or shape"):
        transfer([donor.state], late.state)


def test_one_rank_trains_with_a_sparse_parameter():
    module = torch.nn.Linear(2, 1)
    module.edges = torch.nn.Parameter(torch.eye(2).to_sparse(), requires_grad=False)
    parallel = DataParallel(module, torch.optim.SGD([module.weight]))
    module(torch.ones(2)).backward()
    parallel.finish()
    assert (parallel.step, module.weight.grad.tolist()) == (1, [[1.0, 1.0]])


def test_the_donors_share_a_trained_layer_behind_frozen_ones():
    donor, late = FineTuning(), FineTuning()
    for loop in donor, late:
        loop.module[2].requires_grad_(True)
    inventory = StateParts(late.state).inventory()
    sizes = [StateParts(donor.state).part(place, 2, [inventory]).nbytes / LAYER_BYTES for place in range(2)]
    assert sizes == pytest.approx([0.5, 0.5], abs=0.03)


@pytest.mark.variants("all")
@pytest.mark.parametrize("dtype", ["float8_e4m3fn", "uint16", "bool", "complex64"])
def test_a_transposed_buffer_of_any_type_is_compared(dtype):
    donor, late = FineTuning(), FineTuning()
    for loop in donor, late:
        loop.module.register_buffer("codes", loop.module.table.abs().to(getattr(torch, dtype)).T)
    assert transfer([donor.state], late.state) < WIDTH * WIDTH


@pytest.mark.mpi(min_size=3)
@pytest.mark.variants("all")
@pytest.mark.parametrize("change", ["none", "one entry through data", "frozen again"])
def test_a_late_rank_has_the_bits_of_the_others_in_its_first_step(session, capsys, change):
    loop, (make, n_layers), seen = FineTuning(), CHANGES[change], {}
    parallel = DataParallel(loop.module, loop.optimizer, loop.best, loop.teacher, comm=session.comm.plain)
    protocol, received, late = parallel._steps.means.protocol, [], session.size - 1
    take_over = protocol._state.take_over
    protocol._state.take_over = lambda parts: (received.append(sum(one.nbytes for one in parts)), take_over(parts))
    loop.step()
    if session.rank == late:
        session.comm.recv(source=0)
    else:
        loop.step()
        make(loop)
        loop.best.update(1.0, 0)
        loop.step()
        if session.rank == 0:
            session.comm.send(None, late)
    while not parallel.finished and not (seen and session.rank == late):
        loop.optimizer.zero_grad()
        loop.module(torch.ones(WIDTH)).backward()
        if late in protocol.members and not parallel.finished:
            seen[parallel.step] = copy.deepcopy(loop.contents())
        loop.optimizer.step()
    parallel.finish()
    everywhere = session.comm.allgather(seen)
    ((step, own),) = everywhere.pop(late).items()
    torch.testing.assert_close(own, next(one[step] for one in everywhere if step in one), rtol=0, atol=0)
    assert session.comm.bcast(received, late)[0] // LAYER_BYTES <= 2 * n_layers  # the best model has them, too
    assert "differed" not in session.comm.allreduce(capsys.readouterr().err)
