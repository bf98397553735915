"""Whole runs of random configurations, and how the soak test reports a run that went wrong."""

import functools
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
import soak

from goco_mpi.core.methods import method_kinds

pytestmark = [
    pytest.mark.medium,
    pytest.mark.skipif(not Path("/proc/self/environ").exists(), reason="finds processes in /proc"),
]

draw = functools.cache(soak.draw)
HANG_S = 30
"""What a hanging test is ended by."""


@pytest.mark.release
def test_random_runs_end_in_time_leave_nothing_behind_and_replay(mpiexec: list[str]) -> None:
    plans = few_plans_of_all_kinds()
    ended, n_failed = soak.soak(plans, mpiexec)
    assert n_failed == 0
    assert len(ended) == len(plans)


def kinds(plans: list[soak.Plan]) -> dict[str, set[object]]:
    """Return what the plans have among them."""
    keys = ["topology.kind", "placement.kind", "inject.kind"]
    keys += [f"method.{key}" for key in ("kind", "late_gradients", "late_messages", "rates", "compression")]
    found: dict[str, set[object]] = {
        key: {plan.tables.get(key.split(".")[0], {}).get(key.split(".")[1]) for plan in plans}
        for key in (*keys, "method.message_deadline_s", "method.gradient_deadline_s")
    }
    found["stop"] = {key for plan in plans for key in plan.tables["stop"]}
    found["freezes"] = {plan.freezes for plan in plans}
    found["ranks"] = {plan.n_ranks for plan in plans}
    return found


def few_plans_of_all_kinds() -> list[soak.Plan]:
    """Return some of the first 200 plans that have all kinds of everything which those 200 have."""
    chosen, seen = [], set()
    free = ("ranks", "method.message_deadline_s", "method.gradient_deadline_s")
    for plan in sorted(map(draw, range(200)), key=lambda plan: abs(plan.n_ranks - 3)):  # many ranks take long
        values = {(key, value) for key, found in kinds([plan]).items() if key not in free for value in found}
        if not values <= seen:
            chosen.append(plan)
            seen |= values
    return chosen


def test_seed_determines_plan_and_many_seeds_cover_all_kinds() -> None:
    plans = [draw(seed) for seed in range(200)]
    assert plans[:20] == [soak.draw(seed) for seed in range(20)]
    found = kinds(plans)
    assert found["ranks"] == set(range(2, 9))
    assert found["freezes"] == {True, False}
    assert found["stop"] == {"time_limit_s", "gradient_norm", "target_loss"}
    assert found["method.late_gradients"] == {"drop", "partial", "reuse", "wait", None}
    assert found["method.late_messages"] == {"use_older", "skip", "pairwise", None}
    assert found["method.rates"] == {"recent", "counted", "live", None}
    assert found["method.kind"] == set(method_kinds())
    assert found["method.compression"] == {"top_k", "random_k", "quantize", None}
    assert found["inject.kind"] == {"none", "bernoulli", "persistent", "slow", "delays"}
    assert found["placement.kind"] == {"pairwise_balanced", "cyclic", "fractional_repetition", "bernoulli", None}
    assert len(found["topology.kind"] - {None}) == 9
    for key in ("method.message_deadline_s", "method.gradient_deadline_s"):
        assert found[key] > {None, "inf", 0.0}


ONE_RANK = soak.Plan(
    seed=0,
    n_ranks=1,
    tables={
        "rounds": 3,
        "data": {"source": soak.DATA, "standardize": True, "shards": 2},
        "model": {"kind": "logistic", "l2": soak.L2},
        "topology": {"kind": "ring"},
        "placement": {"replication": 1},
        "method": {"kind": "goco", "late_gradients": "drop"},
        "stop": {},
    },
    freezes=False,
)


def launcher(directory: Path, body: str) -> list[str]:
    """Return a launcher that leaves its number in a file and does this; what it was given are the words."""
    path = directory / "launcher.py"
    path.write_text(
        "import os, pathlib, subprocess, sys, time\n"
        "words = sys.argv[3:]\n"
        f"pids = pathlib.Path({str(directory / 'pids')!r})\n"
        f"pids.write_text(str(os.getpid()))\n{body}\n"
    )
    return [sys.executable, str(path)]


def state(pid: int) -> str:
    """Return a process's state as its letter in /proc, nothing if there is no such process."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except OSError:
        return ""


def assert_gone(directory: Path) -> None:
    """Check that what the launcher named runs no more: where nobody waits for orphans they stay as zombies."""
    for pid in (directory / "pids").read_text().split():
        assert state(int(pid)) in ("", "Z")


@pytest.mark.release
def test_a_sound_run_is_found_sound(tmp_path: Path) -> None:
    ended = soak.run_once(ONE_RANK, launcher(tmp_path, "sys.exit(subprocess.run(words).returncode)"))
    assert (ended.n_steps, ended.stopped_by) == (3, "rounds")
    assert_gone(tmp_path)


TAMPERING = {
    "its replay ends elsewhere": "import numpy as np; np.save('run/params.npy', np.load('run/params.npy') + 1e-6)",
    "it was stopped by rest, and only rounds could": (
        "run = pathlib.Path('run/run.json'); run.write_text(run.read_text().replace("
        '\'"stopped_by": "rounds"\', \'"stopped_by": "rest"\'))'
    ),
    "its record is not sound": "os.remove('run/events.npz')",
    "exit code 3": "print('the reason'); sys.exit(3)",
}


@pytest.mark.release
@pytest.mark.parametrize("what", TAMPERING)
def test_unsound_run_is_reported_with_its_configuration(tmp_path: Path, what: str) -> None:
    with pytest.raises(soak.SoakError) as error:
        soak.run_once(ONE_RANK, launcher(tmp_path, f"subprocess.run(words, check=True)\n{TAMPERING[what]}"))
    text = str(error.value)
    assert what in text
    assert "seed 0: 1 ranks" in text
    assert ONE_RANK.toml in text
    assert ("the reason" in text) == ("exit code" in what)


@pytest.mark.release
def test_hanging_run_is_ended_and_its_ranks_print_tracebacks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(soak, "LEFT_LIMIT_S", 1.0)  # what the launcher, which waits on, is given then
    rank = "[sys.executable, '-S', '-c', 'import time\\ndef hang(): time.sleep(600)\\nhang()']"
    body = (
        f"child = subprocess.Popen({rank}, env={{**os.environ, 'PMI_RANK': '0'}})\n"
        "pids.write_text(f'{os.getpid()} {child.pid}')\n"
        "time.sleep(600)"
    )
    with pytest.raises(soak.SoakError, match="did not end within 5 s") as error:
        soak.run_once(ONE_RANK, launcher(tmp_path, body), time_limit_s=5.0)
    assert "in hang" in str(error.value)
    assert len((tmp_path / "pids").read_text().split()) == 2
    assert_gone(tmp_path)


@pytest.mark.release
def test_a_process_left_behind_is_found_and_killed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(soak, "LEFT_LIMIT_S", 1.0)
    body = "subprocess.run(words, check=True); child = subprocess.Popen(['sleep', '600'], start_new_session=True)"
    with pytest.raises(soak.SoakError, match=r"left processes \[\d+\] behind"):
        soak.run_once(ONE_RANK, launcher(tmp_path, f"{body}; pids.write_text(str(child.pid))"))
    assert_gone(tmp_path)


def test_only_ranks_are_frozen_and_always_thawed(monkeypatch: pytest.MonkeyPatch) -> None:
    marked = {**os.environ, soak.MARKER: "test"}
    others = [subprocess.Popen(["sleep", "600"], env=env) for env in (marked, {**os.environ, "PMI_RANK": "1"})]
    rank = subprocess.Popen(["sleep", "600"], env={**marked, "PMI_RANK": "0"})
    frozen: list[list[bool]] = []

    def look(seconds: float) -> None:
        assert 0.0 <= seconds <= soak.FREEZE_S
        end = time.monotonic() + HANG_S
        while state(rank.pid) != "T" and time.monotonic() < end:
            pass
        frozen.append([state(process.pid) == "T" for process in (rank, *others)])

    try:
        monkeypatch.setattr(soak.time, "sleep", look)
        soak._freeze_one("test", soak.np.random.default_rng(0))
        assert frozen == [[True, False, False]]
        end = time.monotonic() + HANG_S
        while state(rank.pid) == "T":
            assert time.monotonic() < end
    finally:
        for process in (rank, *others):
            process.send_signal(signal.SIGKILL)
            process.wait()
