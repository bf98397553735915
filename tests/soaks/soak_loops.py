"""Many short PyTorch loops with method="goco", with slow and frozen ranks: make soak SOAK=loops.

Each start of mpiexec has 2 to 16 ranks, which make some runs. In each run other ranks are slow, and which ones changes
in the middle. From outside a random rank is frozen now and then. The targets are a linear function of the features, so
that each run must end near its coefficients, with the same state on all ranks and at the end of its schedule. In some
runs each rank has a target of its own and no Sampler. These must end at some mean of the targets: a frozen rank loses
its share.
"""

import time

import freezing_starts
import numpy as np

GRADIENT_S, N_FEATURES, BATCH = 5e-3, 8, 4


def train(seed: int, n_runs: int, kills: bool) -> None:
    """Make several runs."""
    from goco_mpi.mpi.session import Session
    from goco_mpi.run.gossip import program_rounds
    from goco_mpi.run.gossip.crossing_transport import CrossingTransport

    if seed % 2:  # long messages then have parts, as between hosts
        program_rounds.CrossingTransport = lambda _, graph, peers, *rest, **options: CrossingTransport(
            peers, graph, peers, *rest, **options
        )
    rng = np.random.default_rng(seed)
    with Session() as session:
        for _ in freezing_starts.runs(session.comm, n_runs):
            (loop_with_own_data if rng.random() < 0.25 else one_loop)(session, rng)


def one_loop(session, rng) -> None:
    import torch

    import goco_mpi.torch as goco

    n_epochs, size = int(rng.choice([1, 4, 12])), session.size
    n_rows = int(rng.integers(120, 200)) * BATCH * size // n_epochs
    slowness = rng.choice([1.0, 1.0, 1.0, 3.0, 10.0], (2, size))
    x, truth = torch.tensor(rng.normal(size=(n_rows, N_FEATURES))), torch.tensor(rng.normal(size=N_FEATURES))
    model = torch.nn.Linear(N_FEATURES, 1, bias=False).double()
    model.unused = torch.nn.Parameter(torch.zeros(int(rng.choice([1, 20_000, 1_200_000], p=[0.5, 0.25, 0.25]))))
    optimizer = (torch.optim.Adam if rng.random() < 0.7 else torch.optim.SGD)(model.parameters(), 0.1)
    sampler = goco.Sampler(range(n_rows), int(rng.integers(2, 4)), shards=rng.choice(["random", "in_order"]).item())
    best = goco.BestModel(model)
    loader = torch.utils.data.DataLoader(range(n_rows), BATCH, sampler=sampler, drop_last=bool(rng.random() < 0.5))
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, n_epochs * len(loader))
    has_halves, n_drawn = bool(rng.random() < 0.3), 0
    parallel = goco.DataParallel(model, optimizer, schedule, best, sampler, method="goco", bfloat16=has_halves)
    for _ in sampler.epochs(n_epochs):
        for rows in loader:
            time.sleep(GRADIENT_S * slowness[int(2 * schedule.last_epoch > schedule.T_max), session.rank])
            (model(x[rows])[:, 0] - x[rows] @ truth).square().mean().backward()
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()
            n_drawn += len(rows)
        best.update((model.weight - truth).norm().item(), sampler.epoch)
    parallel.finish()
    error, rate = (model.weight - truth).abs().max().item(), optimizer.param_groups[0]["lr"]
    assert len(set(session.comm.allgather((error, rate, best.loss)))) == 1, "ranks have different states"
    assert error < 0.1, f"a coefficient is off by {error:.3g}"
    assert rate < 1e-3, f"the schedule has ended at {rate:.3g}"
    n_all = session.comm.allreduce(n_drawn)
    assert 0.9 <= n_all / (n_epochs * n_rows) <= 1.3, f"{n_all} samples were used, for {n_epochs * n_rows}"


def loop_with_own_data(session, rng) -> None:
    import torch

    import goco_mpi.torch as goco

    slowness, model = rng.choice([1.0, 1.0, 1.0, 3.0, 5.0], session.size), torch.nn.Linear(session.size, 1, bias=False)
    optimizer, target = torch.optim.SGD(model.parameters(), 0.02), torch.eye(session.size)[session.rank]
    parallel = goco.DataParallel(model, optimizer, method="goco")
    while parallel.step < 200:
        time.sleep(GRADIENT_S * slowness[session.rank])
        (model.weight - target).square().sum().backward()
        optimizer.step()
        optimizer.zero_grad()
    parallel.finish()
    shares = model.weight[0].tolist()
    assert len(set(session.comm.allgather(tuple(shares)))) == 1, "ranks have different states"
    assert abs(sum(shares) - 1.0) < 0.1, f"the result is no mean of the targets: {shares}"


if __name__ == "__main__":
    freezing_starts.main(str(__doc__), train, runs_per_start=12)
