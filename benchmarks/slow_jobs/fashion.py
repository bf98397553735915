"""Networks for Fashion-MNIST at 14 by 14 pixels, as ``model.kind``, and the experiment of each way to train them."""

import gzip
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray

from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.torch import Classifier

SOURCE = Path("/usr/share/datasets/fashion-mnist")
GOCO, UNCODED, ALLREDUCE, LOOP = WAYS = "goco", "uncoded gossip", "allreduce", "DataParallel"
ROUNDS, EVERY, ROWS_PER_RANK, N_VALIDATION_ROWS = 600, 20, 32, 10_000
SCHEDULE = {"warmup_rounds": 20, "decay_at": [400, 500], "decay_factor": 0.3}


def read_part(part: str) -> tuple[NDArray[np.uint8], NDArray[np.uint8]]:
    """Return all pixels of ``train`` or ``t10k`` in one row, and the labels."""
    if not SOURCE.is_dir():
        raise InputError(f"Fashion-MNIST must be in {SOURCE}. Install Debian's package dataset-fashion-mnist.")
    images, labels = (
        np.frombuffer(gzip.decompress((SOURCE / f"{part}-{kind}-ubyte.gz").read_bytes()), np.uint8, offset=header)
        for kind, header in (("images-idx3", 16), ("labels-idx1", 8))
    )
    return images, labels


def write_arrays(folder: Path) -> None:
    """Write the images as float32 and their labels, unless they are there."""
    for part in ("train", "t10k"):
        if (folder / f"{part}-labels.npy").exists():
            continue
        images, labels = read_part(part)
        folder.mkdir(parents=True, exist_ok=True)
        halved = images.reshape(-1, 14, 2, 14, 2).mean(axis=(2, 4), dtype=np.float32).reshape(-1, 196)
        np.save(folder / f"{part}-images.npy", (halved - np.float32(73)) / np.float32(90))
        np.save(folder / f"{part}-labels.npy", labels.astype(np.int64))


def datasets(folder: str, validates: bool = False) -> tuple[Any, Any]:
    """Return the training and the test rows. If it ``validates``, the last training rows replace the test rows."""
    import torch

    train, test = (
        [torch.from_numpy(np.load(f"{folder}/{part}-{name}.npy")) for name in ("images", "labels")]
        for part in ("train", "t10k")
    )
    if validates:
        train, test = [one[:-N_VALIDATION_ROWS] for one in train], [one[-N_VALIDATION_ROWS:] for one in train]
    return torch.utils.data.TensorDataset(*train), torch.utils.data.TensorDataset(*test)


def network(seed: int) -> Any:
    """Return a module with 13,258 parameters."""
    import torch

    torch.manual_seed(seed)
    return torch.nn.Sequential(torch.nn.Linear(196, 64), torch.nn.ReLU(), torch.nn.Linear(64, 10))


def cnn(seed: int) -> Any:
    """Return a convolutional module with 1,015,370 parameters."""
    import torch
    from torch import nn

    torch.manual_seed(seed)
    convolutions = nn.Conv2d(1, 16, 3, padding=1), nn.ReLU(), nn.MaxPool2d(2), nn.Conv2d(16, 32, 3, padding=1)
    head = nn.ReLU(), nn.Flatten(), nn.Linear(32 * 7 * 7, 640), nn.ReLU(), nn.Linear(640, 10)
    return nn.Sequential(nn.Unflatten(1, (1, 14, 14)), *convolutions, *head)


def build(seed: int, folder: str, validates: bool = False, is_cnn: bool = False) -> Classifier:
    """Return the dense network with its data, or the CNN with AdamW and clipping."""
    import torch

    from goco_mpi.torch import Classifier

    if is_cnn:
        return Classifier(cnn(seed), *datasets(folder, validates), optimizer=torch.optim.AdamW, clip=1.0)
    return Classifier(network(seed), *datasets(folder, validates))


def experiment(way: str, seed: int, arguments: dict[str, Any], rates: dict[str, float]) -> dict[str, Any]:
    """Return the tables for a way, with the learning rate and the momentum in ``rates``. Each rank owns two shards."""
    copies = 2 if way == GOCO else 1
    method = {"kind": ALLREDUCE if way in (ALLREDUCE, LOOP) else GOCO, "batch_size": ROWS_PER_RANK // (2 * copies)}
    if way == UNCODED:  # which is dgd with momentum
        method["weights"] = "equal"
    return {
        "seed": seed,
        "rounds": ROUNDS,
        "model": {"kind": f"{__file__}:build", "arguments": arguments},
        "data": {"partition": "by_label"},
        "method": method | rates | SCHEDULE,
        "record": {"every": EVERY},
        **({"placement": {"replication": 1}} if way == UNCODED else {}),
    }
