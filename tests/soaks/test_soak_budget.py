"""A soak keeps its budget, prints its seeds, and fails on a hang but not on a slow machine."""

import itertools
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import freezing_starts
import pytest
import soak_budget
from soak_budget import Budget, Hang, soak_parser

SEED_OF_TWO_RANKS = 23
SOAK = """
import os, time
from pathlib import Path
import freezing_starts

def train(seed, n_runs, kills):
    from mpi4py import MPI

    for run in freezing_starts.runs(MPI.COMM_WORLD, n_runs):
        {body}

{setting}
freezing_starts.main("", train, runs_per_start=5)
"""


def budget_of(*words):
    return Budget(soak_parser("").parse_args(words))


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=0.0, monotonic=lambda: clock.now_s, sleep=lambda _: None)
    monkeypatch.setattr(soak_budget, "time", clock)
    monkeypatch.setattr(freezing_starts, "time", clock)
    return clock


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("words", "n_runs"),
    [("", 24), ("--minutes=1", 3), ("--runs=30", 30), ("--minutes=1 --runs=2", 2), ("--minutes=1 --runs=9", 3)],
)
def test_runs_begin_until_the_budget_is_spent(clock, capsys, words, n_runs):
    seeds = []
    with budget_of("--seed=7", *words.split()) as budget:
        for seed in itertools.islice(budget.seeds(), 100):
            seeds.append(seed)
            clock.now_s += 25.0
    assert seeds == list(range(7, 7 + n_runs))
    assert capsys.readouterr().out.endswith(f"--seed=7 --runs={n_runs}\n")


def test_a_soak_prints_its_new_seed_first(capsys):
    budgets = [budget_of() for _ in range(3)]
    assert len({budget.first_seed for budget in budgets}) > 1
    with budgets[0]:
        assert str(next(budgets[0].seeds())) in capsys.readouterr().out


def test_threads_get_each_seed_once():
    assert sorted(budget_of("--seed=3", "--runs=7").in_threads(lambda seed: seed, 3)) == list(range(3, 10))


def spin_at_seed_5(seed):
    while seed == 5:
        try:
            sum(range(1000))
        except Exception:
            continue


@pytest.mark.medium
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_an_endless_simulation_fails_with_its_seed():
    with pytest.raises(Hang, match="seed 5") as caught:
        budget_of("--seed=4", "--runs=3").in_processes(spin_at_seed_5, limit_s=2)
    assert "spin_at_seed_5" in str(caught.value.__cause__)


def test_the_limit_counts_for_each_run_of_a_start(clock, monkeypatch, tmp_path):
    def start(polls_per_run):
        """Make 25 runs with a job in which each poll takes a tenth of the limit."""
        polls, folder = itertools.count(1), tmp_path / str(polls_per_run)
        folder.mkdir()

        def poll():
            clock.now_s += soak_budget.RUN_LIMIT_S / 10
            if n_ended := next(polls) // polls_per_run:
                (folder / f"{freezing_starts.RUN_ENDED}-{n_ended}").touch()
            return 0 if n_ended == 25 else None

        job = SimpleNamespace(poll=poll, terminate=lambda: None, communicate=lambda timeout: ("", ""), returncode=0)
        monkeypatch.setattr(subprocess, "Popen", lambda *_, **__: job)
        return freezing_starts._start(budget_of(f"--seed={SEED_OF_TWO_RANKS}"), 25, [], False, True, str(folder))

    assert start(polls_per_run=9) == 2
    with pytest.raises(SystemExit, match="no progress for 120 s after 0 runs"):
        start(polls_per_run=12)


def soak_on_two_ranks(mpiexec, folder, body, *words, setting=""):
    (folder / "program.py").write_text(SOAK.format(body=body, setting=setting))
    return subprocess.run(
        [sys.executable, "program.py", f"--seed={SEED_OF_TWO_RANKS}", f"--mpiexec={' '.join(mpiexec)}", *words],
        cwd=folder,
        env=os.environ | {"PYTHONPATH": str(Path(__file__).parent)},
        capture_output=True,
        text=True,
        timeout=300,
    )


@pytest.mark.medium
def test_a_rank_that_hangs_fails_the_soak(mpiexec, tmp_path):
    body = "time.sleep(600 * (run == 2 and MPI.COMM_WORLD.rank == 1))"
    # The limit becomes short once the second run has ended, so that a slow start cannot exceed it.
    setting = """
def count(folder, count=freezing_starts._count_ended_runs):
    if (n_ended := count(folder)) == 2:
        freezing_starts.RUN_LIMIT_S = 1
    return n_ended
freezing_starts._count_ended_runs = count
"""
    ended = soak_on_two_ranks(mpiexec, tmp_path, body, "--runs=5", setting=setting)
    assert ended.returncode == 1
    assert f"--seed={SEED_OF_TWO_RANKS} --runs=5, 2 ranks: no progress for 1 s after 2 runs" in ended.stderr


@pytest.mark.medium
def test_a_start_ends_early_if_the_budget_is_spent(mpiexec, tmp_path):
    body = "while not Path(os.environ['GOCO_SOAK_FOLDER'], freezing_starts.BUDGET_SPENT).exists(): time.sleep(0.05)"
    ended = soak_on_two_ranks(mpiexec, tmp_path, body, "--minutes=0.001")
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.endswith(f"--seed={SEED_OF_TWO_RANKS} --runs=1\n")
