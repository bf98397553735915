"""Train a small GPT that writes like a text in one process.

The file character_gpt.py does the same with many ranks. Compare the two to see what a script of your own needs.
"""

import argparse
import itertools
import math
import time
from pathlib import Path

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("text", type=Path)
parser.add_argument("--epochs", type=float, default=0.5)
options = parser.parse_args()

LENGTH, WIDTH = 64, 64


class GPT(nn.Module):
    """Predicts each next character of a text."""

    def __init__(self, n_characters: int) -> None:
        super().__init__()
        self.characters = nn.Embedding(n_characters, WIDTH)
        self.places = nn.Embedding(LENGTH, WIDTH)
        layer = nn.TransformerEncoderLayer(WIDTH, 4, 4 * WIDTH, 0.0, "gelu", batch_first=True, norm_first=True)
        self.layers = nn.TransformerEncoder(layer, 2, nn.LayerNorm(WIDTH), enable_nested_tensor=False)
        self.register_buffer("mask", nn.Transformer.generate_square_subsequent_mask(LENGTH))

    def forward(self, text: torch.Tensor) -> torch.Tensor:
        """Return a number for each character that may come next, after each character of the text."""
        n = text.shape[1]
        hidden = self.characters(text) + self.places.weight[:n]
        return self.layers(hidden, self.mask[:n, :n], is_causal=True) @ self.characters.weight.T


def loss(model: nn.Module, windows: torch.Tensor) -> torch.Tensor:
    """Return the mean over all characters, in nats."""
    return nn.functional.cross_entropy(model(windows[:, :-1]).transpose(1, 2), windows[:, 1:])


torch.manual_seed(0)
text = options.text.read_text()
alphabet = sorted(set(text))
windows = torch.tensor([alphabet.index(character) for character in text]).unfold(0, LENGTH + 1, LENGTH)
n_test = len(windows) // 20
dataset = TensorDataset(windows[:-n_test])
loader = DataLoader(dataset, batch_size=16, shuffle=True)
model = GPT(len(alphabet))
optimizer = torch.optim.AdamW(model.parameters(), lr=0.004)
n_steps = int(options.epochs * len(loader))
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.02, total_iters=n_steps)

begin = time.perf_counter()
batches = (batch for _ in range(math.ceil(options.epochs)) for (batch,) in loader)
for batch in itertools.takewhile(lambda _: scheduler.last_epoch < n_steps, batches):
    optimizer.zero_grad()
    loss(model, batch).backward()
    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    optimizer.step()
    scheduler.step()

written = torch.tensor([[alphabet.index("\n")]])
with torch.no_grad():
    test_loss = loss(model, windows[-n_test:])
    while written.shape[1] < 300:
        chances = model(written[:, -LENGTH:])[0, -1].softmax(0)
        written = torch.cat([written, chances.multinomial(1)[None]], dim=1)
print(f"{test_loss:.3f} nats per character after {time.perf_counter() - begin:.0f} s. It writes:")
print("".join(alphabet[number] for number in written[0]))
