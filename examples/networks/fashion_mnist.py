"""Train a small convolutional network on Fashion-MNIST, with as many ranks as there are.

mpiexec -n 8 python examples/networks/fashion_mnist.py

On Debian and Ubuntu, "apt install dataset-fashion-mnist" installs the data. For other data in the format of MNIST give
their folder with --data. The file fashion_mnist_one_process.py does the same in one process.
"""

import argparse
import gzip
import time
from pathlib import Path

import numpy as np
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

import goco_mpi.torch as goco

parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
parser.add_argument("--data", type=Path, default="/usr/share/datasets/fashion-mnist")
parser.add_argument("--epochs", type=int, default=2)
options = parser.parse_args()


def read(name: str) -> torch.Tensor:
    """Read a file in the format of MNIST."""
    with gzip.open(options.data / f"{name}-ubyte.gz") as file:
        content = file.read()
    shape = np.frombuffer(content, ">i4", count=content[3], offset=4)
    return torch.tensor(np.frombuffer(content, np.uint8, offset=4 + 4 * len(shape)).reshape(shape.tolist()))


def images(name: str) -> torch.Tensor:
    """Return images with half of the width and height, with numbers around 0."""
    return nn.functional.avg_pool2d(read(name).unsqueeze(1) / 128.0 - 1.0, 2)


torch.manual_seed(0)
dataset = TensorDataset(images("train-images-idx3"), read("train-labels-idx1").long())
loader = DataLoader(dataset, batch_size=64, sampler=goco.Sampler(dataset))
model = nn.Sequential(
    *(nn.Conv2d(1, 16, 3, padding=1), nn.BatchNorm2d(16), nn.ReLU(), nn.MaxPool2d(2)),
    *(nn.Conv2d(16, 32, 3, padding=1), nn.BatchNorm2d(32), nn.ReLU(), nn.MaxPool2d(2)),
    *(nn.Flatten(), nn.Linear(32 * 3 * 3, 10)),
)
optimizer = torch.optim.AdamW(model.parameters(), lr=0.01)
scheduler = torch.optim.lr_scheduler.LinearLR(optimizer, 1.0, 0.02, total_iters=options.epochs * len(loader))
parallel = goco.DataParallel(model, optimizer, scheduler, loader.sampler)

begin = time.perf_counter()
for _ in range(options.epochs):
    for inputs, labels in loader:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs), labels).backward()
        optimizer.step()
        scheduler.step()
parallel.finish()

model.eval()
with torch.no_grad():
    right = model(images("t10k-images-idx3")).argmax(dim=1) == read("t10k-labels-idx1")
if parallel.rank == 0:
    print(f"test accuracy {100 * right.float().mean():.1f} % after {time.perf_counter() - begin:.0f} s")
