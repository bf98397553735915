"""The held-out loss of a small transformer on simulated ranks: GOCO beside an allreduce, after equal samples.

GOCO has the graph and the additions of a loop with ``method="goco"``. No rank is slow. The transformer predicts the
bytes of the King James Bible, with AdamW, a warm-up, a cosine decay and clipping. It needs PyTorch and Debian's
bible-kjv, and takes 6 seconds for each rank and seed.
"""

import math
import subprocess
from collections.abc import Iterator
from functools import partial
from importlib.util import find_spec
from typing import Any

import goco_mpi
from benchmarks.measuring import Row, Setup, figure
from goco_mpi.errors import InputError

N_STEPS, N_WARM_UP, LEARNING_RATE = 400, 20, 0.01
WIDTH, N_LAYERS, LENGTH, TEXTS_PER_RANK, HELD_OUT_EVERY = 48, 2, 32, 4, 200


def measure(setup: Setup) -> Iterator[Row]:
    """Yield the loss of the allreduce, and by how much that of GOCO is higher."""
    if find_spec("torch") is None:
        raise InputError("This benchmark needs PyTorch in the environment of this Python: pip install torch.")
    text = b" ".join(subprocess.check_output(["bible", "-l", "10000", "gen1:1-rev22:21"]).split())
    seeds = setup.seeds or (0,)
    waiting = [_loss(text, setup.n_ranks, seed, "allreduce") for seed in seeds]
    yield figure(f"allreduce on {setup.n_ranks} ranks", waiting, "nats")
    gaps = [_loss(text, setup.n_ranks, seed, "goco") - other for seed, other in zip(seeds, waiting, strict=True)]
    yield figure("GOCO - allreduce", gaps, "nats", at_most=0.15)


def _loss(text: bytes, n_ranks: int, seed: int, kind: str) -> float:
    """Return the held-out loss of one simulation. Each rank owns one shard."""
    from goco_mpi.torch.gossip_steps import default_graph

    model = _model(text, seed)
    tables: dict[str, Any] = {
        "seed": seed,
        "rounds": N_STEPS,
        "data": {"shards": n_ranks},
        "method": {"kind": kind, "batch_size": TEXTS_PER_RANK // (2 if kind == "goco" else 1)},
        "record": {"every": N_STEPS},
    }
    if kind == "goco":
        rounds = default_graph(n_ranks, n_bytes=4 * len(model.x0)).rounds
        links = [[[*link, weight] for link, weight in one.items()] for one in rounds]
        tables["topology"] = {"kind": "schedule", "schedule": links}
    return float(goco_mpi.simulate(tables, n_ranks, model=model).history[-1]["test_loss"])


def _model(text: bytes, seed: int) -> Any:
    import torch
    from torch.utils.data import TensorDataset

    from benchmarks.slow_jobs.loop_tasks import Transformer
    from goco_mpi.torch import Classifier

    torch.manual_seed(seed)
    pieces = torch.frombuffer(bytearray(text), dtype=torch.uint8).unfold(0, LENGTH + 1, LENGTH + 1).long()
    is_held_out = torch.arange(len(pieces)) % HELD_OUT_EVERY == 0
    return Classifier(
        Transformer(WIDTH, N_LAYERS, LENGTH),
        *(TensorDataset(part[:, :-1], part[:, 1:]) for part in (pieces[~is_held_out], pieces[is_held_out])),
        optimizer=partial(torch.optim.AdamW, lr=LEARNING_RATE, betas=(0.9, 0.95), weight_decay=0.1),
        schedule=lambda optimizer: torch.optim.lr_scheduler.LambdaLR(optimizer, _factor),
        clip=1.0,
    )


def _factor(step: int) -> float:
    return min((step + 1) / N_WARM_UP, 0.5 + 0.5 * math.cos(math.pi * step / N_STEPS))
