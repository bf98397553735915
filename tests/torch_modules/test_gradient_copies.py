"""Copies of gradients that a GPU finishes late and in another order."""

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

torch = pytest.importorskip("torch", reason="torch is not installed")

from goco_mpi.partial_means.rules.bfloat16 import pack, unpack  # noqa: E402
from goco_mpi.torch.gradient_copies import GradientCopies  # noqa: E402


class LateCopies:
    """Copies that a test completes one by one."""

    def __init__(self) -> None:
        self.started: list[tuple[Any, Any]] = []
        self.done: set[int] = set()

    def __call__(self, source: Any, target: Any) -> Callable[[], bool]:
        self.started.append((source, target))
        number = len(self.started) - 1
        return lambda: number in self.done

    def complete(self, number: int) -> None:
        source, target = self.started[number]
        target.copy_(source)
        self.done.add(number)


def parameters(*sizes: int) -> list[Any]:
    found = [torch.nn.Parameter(torch.zeros(size)) for size in sizes]
    for number, one in enumerate(found):
        one.grad = torch.full_like(one, number + 1.0)
    return found


def test_only_complete_copies_are_ready_in_whatever_order_they_complete() -> None:
    copying, trained = LateCopies(), parameters(2, 3, 4)
    copies = GradientCopies(trained, n_more=1, start=copying)
    for parameter in (trained[2], trained[0], trained[1]):
        copies.add(parameter)
    assert copies.n_ready() == 0
    copying.complete(1)  # of the last parameter in the vector
    assert copies.n_ready() == 0
    copying.complete(0)
    assert copies.n_ready() == 4
    assert not copies.is_complete
    copying.complete(2)
    assert copies.is_complete
    assert copies.vector.tolist() == [3.0] * 4 + [2.0] * 3 + [1.0] * 2 + [0.0]
    copies.vector *= 2
    copies.write_back()
    assert [one.grad.tolist() for one in trained] == [[2.0] * 2, [4.0] * 3, [6.0] * 4]
    assert copies.n_ready() == 0


def test_a_parameter_without_a_gradient_counts_as_zero() -> None:
    trained = parameters(2, 3)
    trained[0].grad = None
    copies = GradientCopies(trained)
    copies.vector += 7.0
    copies.add(trained[1])
    copies.add_rest()
    assert copies.vector.tolist() == [2.0] * 3 + [0.0] * 2


@pytest.mark.parametrize(
    ("loop", "expected"),
    [
        ("usual", [True] * 3),
        ("keeps", [True, False, False]),
        ("own buffer", [False] * 3),
        ("sending", [False] * 3),
        ("hook", [False] * 3),
    ],
)
def test_gradients_become_views_of_the_mean_unless_that_would_change_a_loop(loop, expected):
    module, buffer, kept, are_views = torch.nn.Linear(2000, 3), torch.zeros(6000), [], []
    copies = GradientCopies(list(module.parameters()))
    if loop == "hook":
        module.weight.register_post_accumulate_grad_hook(lambda weight: kept.append(weight.grad.detach()))
    for step in range(3):
        module.weight.grad = buffer.view(3, 2000) if loop == "own buffer" else None
        module(torch.ones(2, 2000)).sum().backward()
        copies.add_rest()
        mean = np.concatenate(copies.read(slice(0, len(copies.vector)))) + step
        mean.flags.writeable = loop != "sending"
        right = module.weight.grad + step
        copies.write(mean)
        copies.write_back()
        assert torch.equal(buffer.view(3, 2000) if loop == "own buffer" else module.weight.grad, right)
        are_views.append(module.weight.grad.data_ptr() == mean.ctypes.data + 64)
        if loop == "keeps":
            kept.append(module.weight.grad[0])
    assert are_views == expected


def test_bfloat16_is_rounded_as_by_pytorch():
    bits = np.random.default_rng(0).integers(2**32, size=100_000, dtype=np.uint32)
    bits[::2] = bits[::2] & 0xFFFF0000 | 0x8000  # ties
    numbers = bits.view(np.float32)
    expected = torch.from_numpy(numbers).bfloat16().float().numpy()
    np.testing.assert_array_equal(unpack(pack(numbers[:7], numbers[7:])), expected)
