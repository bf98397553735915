"""Schedules for all three protocols: sweeps over the moments at which a rank may stop or pause, and random ones."""

import itertools
import random
from dataclasses import replace
from functools import partial

from gossip_runs import GossipRun
from mean_runs import MeanRun
from network import FOR_EVER, LONG_S, Schedule, Stop
from sum_runs import Choices, ChoicesInRounds

from goco_mpi.partial_means.rules.step_orders import Waiting

SWEPT = {
    "mean": partial(MeanRun, n_steps=4),
    "mean that waits": partial(MeanRun, n_steps=3, waiting={1: Waiting.ALWAYS}),
    "mean that a rank leaves": partial(MeanRun, n_steps=6, leaves={0: 2}),
    "sums": partial(Choices, ranks="equal", length="short"),
    "sums of mixed ranks": partial(Choices, ranks="mixed", length="divided"),
    "sums in slices": partial(Choices, ranks="own", length="sliced"),
    "rounds of mixed ranks": partial(ChoicesInRounds, ranks="mixed", length="short"),
    "rounds in slices with a stop": partial(ChoicesInRounds, ranks="equal", length="sliced", stops_run={1: 2}),
    "gossip": partial(GossipRun, n_rounds=4, restarts=True),
    "gossip that waits": partial(GossipRun, n_rounds=5, late_gradients="wait", stops_run={0: 1}),
}
"""The runs of the sweep: each is made from a schedule."""
SLOWNESS = 3.0


def sweep(make_run, n_ranks, slow_ranks, every=1, first=0):
    """Yield the checked runs in which each rank freezes or fails after each of its sends.

    ``slow_ranks`` names the one slow rank of each series of runs; None for a series without one. With ``every`` = n,
    only each n-th run is made, from the one with the number ``first`` on.
    """
    for slow in slow_ranks:
        calm = Schedule(n_ranks, slowness={} if slow is None else {slow: SLOWNESS})
        stops = [
            Stop(transport.rank, seconds, n_sends)
            for transport in make_run(calm).run().check().network.transports
            for n_sends in range(1, transport.n_sent + 1)
            for seconds in (LONG_S, FOR_EVER)
        ]
        for stop in stops[first::every]:
            yield make_run(replace(calm, stops=(stop,))).run().check()


PAUSED = {
    "mean": lambda schedule, n_paused: MeanRun(schedule, n_paused + 13),
    "sums": lambda schedule, n_paused: Choices(schedule, "equal", "short", n_steps=2 * n_paused + 9),
    "rounds in slices": lambda schedule, n_paused: ChoicesInRounds(schedule, "own", "sliced", n_steps=2 * n_paused + 9),
    "gossip": lambda schedule, n_paused: GossipRun(schedule, n_paused + (9 if n_paused < 25 else 22)),
}
"""Runs that are long enough to show whether a rank counts again after pauses of so many steps in all."""


def sweep_pauses(make_run, n_ranks, n_moments, lengths, every=1, first=0):
    """Yield the checked runs in which ranks pause in their third step: one rank, two ranks, or one rank twice.

    A pause begins at one of ``n_moments`` times, or after one of as many sends. Its length is given in steps.
    With ``every`` = n, only each n-th combination of ranks, moment and length is tried, from ``first`` on.
    """
    calm, last = make_run(Schedule(n_ranks), 0).run().check(), n_ranks - 1
    step_s, n_steps = calm.network.now / calm.n_steps, calm.n_steps
    pauses = list(itertools.product([(0,), (last,), (0, 1), (last, last)], range(n_moments), lengths))
    for ranks, moment, length in pauses[first::every]:
        begin, seconds = 2.0 + (moment + 0.3) / n_moments, length * step_s
        n_sends = round(begin * calm.network.transports[ranks[0]].n_sent / n_steps)
        delay = length + 1.5 if ranks == (last, last) else 0.5 * length
        second = [Stop(rank, seconds, at_s=(begin + delay) * step_s) for rank in ranks[1:]]
        for pause in (Stop(ranks[0], seconds, at_s=begin * step_s), Stop(ranks[0], seconds, n_sends)):
            yield make_run(Schedule(n_ranks, (pause, *second)), round(length + delay * len(second))).run().check()


def random_schedule(rng, n_ranks, n_sends, work_s):
    """Return a schedule with slow ranks, freezes, failures and slow links, for ranks that make about so many sends."""
    n_failures = min(rng.choice([0, 1, 1, 2, 2, 2, 3, rng.randrange(n_ranks)]), n_ranks - 1)
    failing = rng.sample(range(n_ranks), n_failures)
    frozen = rng.choices(range(n_ranks), k=rng.choice([0, 1, 1, 2, 4]))
    lengths_s = [0.2 * work_s, 3.0 * work_s, 20.0 * work_s, LONG_S]
    stops = [Stop(rank, FOR_EVER if rank in failing else 0.0) for rank in failing]
    stops += [Stop(rank, rng.choice(lengths_s)) for rank in frozen]
    return Schedule(
        n_ranks,
        tuple(stop._replace(after_sends=rng.randint(1, n_sends)) for stop in stops),
        {rank: rng.choice([1.2, 3.0, 10.0]) for rank in range(n_ranks) if rng.random() < 0.3},
        seed=rng.getrandbits(32),
        late_work=rng.choice([0.0, 0.0, 0.1]),
        late_messages=rng.choice([0.0, 0.0, 0.01, 0.1]) * min(1.0, 4.0 / n_ranks) ** 2,
        late_s=(0.5 * work_s, 5.0 * work_s),
        withheld=rng.choice([0.0, 0.5]),
        notice_s=(0.01 * work_s, 0.2 * work_s, 2.0 * work_s),
    )


def _mean(rng, n_ranks):
    n_steps = rng.randint(3, 8)
    waiting = {step: rng.choice(list(Waiting)) for step in range(n_steps)} if rng.random() < 0.3 else {}
    leaves = {rng.randrange(n_ranks): rng.randrange(n_steps)} if rng.random() < 0.15 else {}
    return MeanRun(random_schedule(rng, n_ranks, 3 * n_steps * (n_ranks - 1), 0.1), n_steps, waiting, leaves)


def _sums(rng, n_ranks, make_run=Choices):
    return make_run(
        random_schedule(rng, n_ranks, 6 * n_ranks, 2e-3),
        rng.choice(["equal", "mixed", "own"]),
        rng.choice(["short", "divided", "sliced"]),
        copies=min(rng.choice([2, 3, 3, 4]), n_ranks),
        n_computations=2,
        thread=n_ranks == 2 or rng.random() < 0.7,
        n_groups=rng.choice([1, 2]) if n_ranks >= 8 else 1,
    )


def _sum_rounds(rng, n_ranks):
    stops_run = {rng.randrange(n_ranks): rng.randrange(3)} if rng.random() < 0.3 else {}
    return _sums(rng, n_ranks, partial(ChoicesInRounds, n_rounds=rng.choice([2, 100, 100]), stops_run=stops_run))


def _gossip(rng, n_ranks):
    n_rounds = rng.randint(3, 12)
    stops_run = {rng.randrange(n_ranks): rng.randrange(n_rounds)} if rng.random() < 0.3 else {}
    late_gradients, restarts = rng.choice(["drop", "reuse", "wait"]), rng.random() < 0.5
    return GossipRun(random_schedule(rng, n_ranks, 2 * n_rounds, 0.1), n_rounds, late_gradients, restarts, stops_run)


SAMPLED = {"mean": _mean, "sums": _sums, "rounds of sums": _sum_rounds, "gossip": _gossip}


def sample(protocol, seed, max_ranks=12):
    """Return the checked run of a random schedule."""
    rng = random.Random(f"{protocol} {seed}")
    n_ranks = rng.randint(2, 5 if rng.random() < 0.6 else max_ranks)
    try:
        return SAMPLED[protocol](rng, n_ranks).run().check()
    except Exception as error:
        error.add_note(f"Repeat this run with schedules.sample({protocol!r}, {seed}, {max_ranks}).")
        raise
