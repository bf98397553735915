"""The models and the loop of `benchmarks.large_states`."""

import gc
import time
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from benchmarks.real_tables import rdatasets
from goco_mpi.torch import DataParallel, Sampler

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

MINILM = "sentence-transformers/all-MiniLM-L6-v2"
N_HELD_OUT = 1500
FIRST_PAUSE = 10
"""The number of the batch before which rank 0 first pauses."""


class Task(NamedTuple):
    """Samples with their labels, the size of a batch, and a function that returns a new module with its optimizer."""

    inputs: torch.Tensor
    labels: torch.Tensor
    batch_size: int
    build: Callable[[], tuple[nn.Module, torch.optim.Optimizer]]


class FrozenEncoder(nn.Module):  # type: ignore[misc]
    """The mean of the pretrained MiniLM's vectors over the tokens of a text. It has 91 MB."""

    def __init__(self) -> None:
        from transformers import AutoModel

        super().__init__()
        self.encoder = AutoModel.from_pretrained(MINILM).requires_grad_(False).eval()

    def forward(self, tokens: torch.Tensor) -> torch.Tensor:
        """Return one vector per text. The token 0 is padding."""
        mask = tokens != 0
        return (self.encoder(tokens, mask).last_hidden_state * mask[..., None]).sum(1) / mask.sum(1, keepdim=True)


def _embeddings() -> Task:
    """Return a task with a sparse table of 128 MB. The first of 20 random items is one of 100, and gives the class."""
    items = torch.randint(2_000_000, (N_HELD_OUT + 150 * 3 * 256, 20), generator=torch.Generator().manual_seed(0))
    items[:, 0] %= 100

    def build() -> tuple[nn.Module, torch.optim.Optimizer]:
        table = nn.EmbeddingBag.from_pretrained(torch.zeros(2_000_000, 16), freeze=False, mode="sum", sparse=True)
        module = nn.Sequential(table, nn.Linear(16, 2))
        return module, torch.optim.SGD(module.parameters(), 0.5)

    return Task(items, items[:, 0] % 2, 256, build)


def _minilm() -> Task:
    """Return the task to tell the device of a tweet from its text, with the table of Irizarry's package dslabs."""
    from transformers import AutoTokenizer

    tweets = rdatasets().data("dslabs", "trump_tweets")
    tweets = tweets[tweets.source.isin(["Twitter for Android", "Twitter for iPhone"])]
    tweets = tweets.sample(N_HELD_OUT + 3000, random_state=0)
    split = AutoTokenizer.from_pretrained(MINILM)
    tokens = split(tweets.text.tolist(), padding=True, truncation=True, max_length=48, return_tensors="pt").input_ids
    encoder = FrozenEncoder()

    def build() -> tuple[nn.Module, torch.optim.Optimizer]:
        head = nn.Linear(384, 2)
        return nn.Sequential(encoder, head), torch.optim.AdamW(head.parameters(), 0.02)

    return Task(tokens, torch.tensor((tweets.source == "Twitter for iPhone").to_numpy()).long(), 16, build)


def _train(session: Session, task: Task, pause_s: float, period: int, seed: int, wait: bool) -> dict[str, float]:
    """Return the seconds from `DataParallel` to the end of `finish`, the held-out accuracy, and the bytes sent."""
    gc.collect()  # frees the model of the last run
    torch.manual_seed(seed)
    module, optimizer = task.build()
    dataset, comm = TensorDataset(task.inputs[N_HELD_OUT:], task.labels[N_HELD_OUT:]), session.comm
    session.barrier()
    begin = time.perf_counter()
    sampler = Sampler(dataset, seed=seed, comm=comm.plain)
    parallel = DataParallel(module, optimizer, sampler, wait=wait, comm=comm.plain)
    for _ in sampler.epochs(1):
        for number, (inputs, labels) in enumerate(DataLoader(dataset, task.batch_size, sampler=sampler), 1):
            if session.rank == 0 and number >= FIRST_PAUSE and (number - FIRST_PAUSE) % period == 0:
                time.sleep(pause_s)
            optimizer.zero_grad()
            nn.functional.cross_entropy(module(inputs), labels).backward()
            optimizer.step()
    parallel.finish()
    seconds = max(comm.allgather(time.perf_counter() - begin))
    own = torch.arange(session.rank, N_HELD_OUT, comm.Get_size())
    with torch.no_grad():
        n_right = sum(int((module(task.inputs[rows]).argmax(1) == task.labels[rows]).sum()) for rows in own.split(50))
    accuracy = 100.0 * comm.allreduce(n_right) / N_HELD_OUT
    return {"seconds": seconds, "accuracy": accuracy, "megabytes": comm.allreduce(parallel.bytes_sent) / 1e6}


def take_turns(session: Session, model: str, pause_s: float, period: int, repeats: int) -> list[dict[str, list[float]]]:
    """Return the figures of `_train` for each seed, without and with waiting. The order of the two alternates."""
    task = _embeddings() if model == "embeddings" else _minilm()
    found: list[dict[str, list[float]]] = [defaultdict(list), defaultdict(list)]
    for seed in range(repeats):
        for wait in (bool(seed % 2), not seed % 2):
            for name, value in _train(session, task, pause_s, period, seed, wait).items():
                found[wait][name].append(value)
    return found
