"""The seeds of a soak, its budget of time, and the limit of a single run.

A soak begins no run after its budget is spent, and lets those end that have begun. So a slow machine makes fewer
runs. The limit of a run is far above its usual time, and only finds hangs.
"""

import argparse
import faulthandler
import itertools
import math
import os
import random
import signal
import sys
import time
from concurrent.futures import FIRST_COMPLETED, ProcessPoolExecutor, ThreadPoolExecutor, wait
from functools import partial

DEFAULT_MINUTES = 10.0
RUN_LIMIT_S = 120
"""A run that takes longer counts as a hang. Most take a few seconds."""


class Hang(BaseException):
    """A run has exceeded its limit. It is no `Exception`, so that the code under test cannot catch it."""


def soak_parser(description):
    """Return a parser that has the options of a `Budget`."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=above(0.0), help=f"budget; {DEFAULT_MINUTES:g} unless --runs is given")
    parser.add_argument("--runs", type=above(0), help="largest number of runs")
    parser.add_argument("--seed", type=above(-1), help="of the first run; a new one by default")
    return parser


def above(bound):
    """Return the type of an option whose values are like ``bound``, and larger."""

    def number(text):
        if not (value := type(bound)(text)) > bound:
            raise argparse.ArgumentTypeError(f"must be above {bound}, not {text}")
        return value

    return number


class Budget:
    """Counts the runs of a soak, which have consecutive seeds. As a context manager, it prints them."""

    def __init__(self, options):
        self.first_seed = random.randrange(10**9) if options.seed is None else options.seed
        self.n_runs = 0
        self._max_runs = options.runs or math.inf
        self._seconds = 60.0 * (options.minutes or (math.inf if options.runs else DEFAULT_MINUTES))
        self._began_s = time.monotonic()

    def __enter__(self):
        print(f"The first seed is {self.first_seed}.", flush=True)
        return self

    def __exit__(self, error_type, *_):
        if self.n_runs and error_type is not SystemExit:  # the message of an exit names its own seed
            seconds = time.monotonic() - self._began_s
            print(f"{self.n_runs} runs in {seconds:.0f} s: --seed={self.first_seed} --runs={self.n_runs}", flush=True)

    @property
    def next_seed(self):
        return self.first_seed + self.n_runs

    @property
    def is_late(self):
        return time.monotonic() - self._began_s >= self._seconds

    @property
    def n_left(self):
        """How many runs may still begin. The first one always may."""
        return 0 if self.n_runs and self.is_late else self._max_runs - self.n_runs

    def seeds(self):
        """Yield the seed of each run that may begin."""
        while self.n_left:
            seed = self.next_seed
            self.n_runs += 1
            yield seed

    def in_threads(self, run, n_threads):
        """Return the results of ``run`` for the seeds, in any order. It must limit its own waits."""
        with ThreadPoolExecutor(n_threads) as pool:
            return self._results(pool, n_threads, run)

    def in_processes(self, run, limit_s=RUN_LIMIT_S):
        """Return the results of ``run`` for the seeds, in any order, from all cores."""
        with ProcessPoolExecutor() as pool:
            return self._results(pool, os.cpu_count(), partial(within_limit, run, limit_s=limit_s))

    def _results(self, pool, n_workers, run):
        seeds, results = self.seeds(), []
        running = {pool.submit(run, seed) for seed in itertools.islice(seeds, n_workers)}
        while running:
            ended, running = wait(running, return_when=FIRST_COMPLETED)
            results += [future.result() for future in ended]
            running |= {pool.submit(run, seed) for seed in itertools.islice(seeds, len(ended))}
        return results


def within_limit(run, seed, limit_s=RUN_LIMIT_S):
    """Return ``run(seed)``, or raise `Hang` where it stands after the limit. Call it in the main thread."""

    def interrupt(*_):
        raise Hang(f"seed {seed}: a run did not end within {limit_s} s")

    signal.signal(signal.SIGALRM, interrupt)
    signal.alarm(limit_s)
    faulthandler.dump_traceback_later(limit_s + 30, exit=True, file=sys.__stderr__)  # compiled code runs no handler
    try:
        return run(seed)
    except Exception as error:
        error.add_note(f"seed {seed}")
        raise
    finally:
        signal.alarm(0)
        faulthandler.cancel_dump_traceback_later()
