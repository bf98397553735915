"""The models and data of `benchmarks.network_loops`."""

import sysconfig
from pathlib import Path
from typing import NamedTuple

import torch
from torch import nn
from torch.utils.data import TensorDataset

from benchmarks.slow_jobs import fashion

LENGTH, N_HELD_OUT = 64, 512


class Task(NamedTuple):
    """A module, with the data and the settings of its training. A loss needs the classes along the second axis."""

    module: nn.Module
    train: TensorDataset
    held_out: TensorDataset
    batch_size: int
    n_epochs: int
    learning_rate: float
    shards: str = "random"


class Transformer(nn.Module):  # type: ignore[misc]  # torch may have no types here
    """Predicts each next byte of a text."""

    def __init__(self, width: int, n_layers: int, length: int = LENGTH) -> None:
        super().__init__()
        self.tokens, self.places = nn.Embedding(256, width), nn.Embedding(length, width)
        self.layers = nn.ModuleList(
            nn.TransformerEncoderLayer(width, 4, 4 * width, 0.0, "gelu", batch_first=True, norm_first=True)
            for _ in range(n_layers)
        )
        self.last = nn.Sequential(nn.LayerNorm(width), nn.Linear(width, 256))

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return logits of the shape (texts, 256, length)."""
        length = tokens.shape[1]
        states = self.tokens(tokens) + self.places(torch.arange(length))
        for layer in self.layers:
            states = layer(states, nn.Transformer.generate_square_subsequent_mask(length), is_causal=True)
        return self.last(states).transpose(1, 2)


def _texts(n_train: int, seed: int) -> tuple[TensorDataset, TensorDataset]:
    """Return pieces of Python's standard library for training, in the order of their files, and held-out ones."""
    files = sorted(Path(sysconfig.get_path("stdlib")).glob("*.py"))
    text = torch.frombuffer(bytearray(b"".join(one.read_bytes() for one in files)), dtype=torch.uint8)
    pieces = text.unfold(0, LENGTH + 1, LENGTH + 1)
    order = torch.randperm(len(pieces), generator=torch.Generator().manual_seed(seed))
    train, held_out = pieces[order[:n_train].sort().values].long(), pieces[order[-N_HELD_OUT:]].long()
    return TensorDataset(train[:, :-1], train[:, 1:]), TensorDataset(held_out[:, :-1], held_out[:, 1:])


def _images(part: str, is_sorted: bool) -> TensorDataset:
    pixels, classes = fashion.read_part(part)
    images, labels = (torch.tensor(pixels).view(-1, 1, 28, 28) - 73.0) / 90.0, torch.tensor(classes).long()
    order = labels.argsort(stable=True) if is_sorted else slice(None)
    return TensorDataset(images[order], labels[order])


def _convolutions(is_sorted: bool) -> nn.Module:
    """Return a network with a million parameters. Sorted shards would ruin BatchNorm."""
    layers: list[nn.Module] = []
    for n_in, n_out in (1, 16), (16, 32):
        norm = nn.GroupNorm(4, n_out) if is_sorted else nn.BatchNorm2d(n_out)
        layers += [nn.Conv2d(n_in, n_out, 3, padding=1), nn.MaxPool2d(2), norm, nn.ReLU()]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(32 * 7 * 7, 640), nn.ReLU(), nn.Linear(640, 10))


def task_of(model: str, n_ranks: int, seed: int) -> Task:
    """Return the same task on all ranks."""
    torch.manual_seed(seed)
    if model == "small":  # 0.5 million parameters
        return Task(Transformer(128, 2), *_texts(640 * n_ranks, seed), batch_size=8, n_epochs=4, learning_rate=3e-3)
    if model == "large":  # 10.9 million
        return Task(Transformer(384, 6), *_texts(64 * n_ranks, seed), batch_size=4, n_epochs=1, learning_rate=3e-4)
    is_sorted = model == "sorted-cnn"
    data = _images("train", is_sorted), _images("t10k", is_sorted=False)
    shards = "in_order" if is_sorted else "random"
    return Task(_convolutions(is_sorted), *data, batch_size=64, n_epochs=3, learning_rate=2e-3, shards=shards)
