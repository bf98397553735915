"""Ranks that are killed: with Open MPI and ULFM the others continue, otherwise the job ends at once."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from frozen_jobs import family_of
from scripted_failures import NEVER, FailureScript, run, stacked_step

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.data.problem import load_problem
from goco_mpi.record.result import read_result
from goco_mpi.record.run_directory import read_params, read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = pytest.mark.cluster

PROGRAM = Path(__file__).with_name("failing_ranks.py")
EXPERIMENT = """
rounds = 250
[data]
source = "breast_cancer"
partition = "by_label"
shards = 32
standardize = true
intercept = false  # it is not regularised, and would take more rounds
[model]
kind = "logistic"
l2 = 1.0
refit = false
[placement]
replication = 4
[method]
kind = "push_pull"
preconditioned = false
[inject]
kind = "delays"
work_s = 0.002
[record]
every = 25
optimum = true
"""
LIMIT_S = 280
"""Time limit of a run, which usually takes some seconds."""
IDLE_S, END_LIMIT_S = 15.0, 20.0
"""Time after which a launcher without ranks counts as hanging, and in which killed processes must be gone."""
SECONDS = 30.0
"""Time in which a job that cannot continue must end."""
OPEN_MPI = {
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
    "OMPI_MCA_mpi_yield_when_idle": "1",
}
ASK = "import mpi4py; mpi4py.rc.initialize = False; from mpi4py import MPI; print(MPI.Get_library_version())"


@dataclass(frozen=True)
class Ended:
    """The end of a run."""

    code: int
    out: str
    err: str
    seconds: float
    path: Path

    @property
    def result(self) -> dict[str, Any]:
        result: dict[str, Any] = read_run(self.path).run["result"]
        return result

    @property
    def failed(self) -> list[int]:
        return [failure["rank"] for failure in self.result.get("failed_ranks", [])]


Goco = Callable[..., Ended]


def library(python: str) -> str:
    done = subprocess.run([python, "-c", ASK], capture_output=True, text=True, timeout=60)
    return done.stdout.splitlines()[0] if done.stdout else done.stderr[-200:]


@pytest.fixture(scope="module")
def fault_tolerant_python(need: Callable[[str | None], None]) -> str:
    """An interpreter whose MPI continues when ranks fail."""
    pythons = [python for python in (sys.executable, os.environ.get("GOCO_OTHER_PYTHON")) if python]
    found = next((python for python in pythons if library(python).startswith("Open MPI v5")), None)
    need(None if found else "neither this interpreter nor GOCO_OTHER_PYTHON has Open MPI 5, which has ULFM")
    assert found is not None
    return found


def run_job(command, limit_s=LIMIT_S, idle_s=IDLE_S):
    """Run a launcher. That of Open MPI 5.0 can wait for a lock of its own after the last rank, and ignore SIGTERM."""
    environment, pipe = {**os.environ, **OPEN_MPI, "OMP_NUM_THREADS": "1"}, subprocess.PIPE
    end_s, was_idle = time.monotonic() + limit_s, False
    with subprocess.Popen(command, env=environment, stdout=pipe, stderr=pipe, text=True) as process:
        while True:
            with contextlib.suppress(subprocess.TimeoutExpired):
                out, err = process.communicate(timeout=idle_s)
                return subprocess.CompletedProcess(command, process.returncode, out, err)
            family = family_of(process.pid)
            is_idle = family == [process.pid] and process.poll() is None
            if (is_idle and was_idle) or time.monotonic() > end_s:
                break
            was_idle = is_idle
        for pid in family:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        out, err = process.communicate(timeout=END_LIMIT_S)
    cause = "all ranks have ended, but the launcher hangs" if is_idle and was_idle else "the run did not end"
    pytest.fail(f"{cause}: {out}\n{err}")


@pytest.mark.variants("all")
@pytest.mark.parametrize(("rest", "said"), [("exec sleep 600", "launcher hangs"), ("sleep 600; :", "did not end")])
def test_a_launcher_that_ignores_sigterm_holds_up_no_test(rest, said):
    with pytest.raises(pytest.fail.Exception, match=said):
        run_job(["sh", "-c", f"trap '' TERM; {rest}"], limit_s=1.0, idle_s=0.3)


def launch(
    command: list[str], failures: dict[int, list[Any]], path: Path, settings: tuple[str, ...], resume: bool = False
) -> Ended:
    experiment = path.with_suffix(".toml")
    experiment.write_text(EXPERIMENT)
    words = [word for setting in settings for word in ("--set", setting)]
    began = time.perf_counter()
    done = run_job(
        [*command, str(PROGRAM), json.dumps(failures), "run", str(experiment), "--out", str(path), *words]
        + ["--resume"] * resume
    )
    return Ended(done.returncode, done.stdout, done.stderr, time.perf_counter() - began, path)


@pytest.fixture
def goco(fault_tolerant_python: str, tmp_path: Path) -> Goco:
    """Run the experiment on ranks of which some fail."""
    mpiexec = str(Path(fault_tolerant_python).with_name("mpiexec"))

    def start(n_ranks: int, failures: dict[int, list[Any]], *settings: str, resume: bool = False) -> Ended:
        command = [mpiexec, "--with-ft", "ulfm", "-n", str(n_ranks), fault_tolerant_python]
        return launch(command, failures, tmp_path / "run", settings, resume)

    return start


def assert_optimal(ended: Ended, gap: float = 1e-8) -> None:
    result = ended.result
    assert ended.code == 0, ended.err
    assert abs(result["loss"] - result["loss_optimum"]) <= gap


@pytest.mark.slow
@pytest.mark.parametrize(("n_ranks", "third", "rounds"), [(6, 5, 600), (16, 11, 2700)])
def test_three_failures_do_not_change_the_result(goco: Goco, tmp_path: Path, n_ranks, third, rounds) -> None:
    ended = goco(n_ranks, {3: ["round", 30], 0: ["round", 60], third: ["round", 90]}, f"rounds={rounds}")
    assert_optimal(ended)
    shutil.move(ended.path, tmp_path / "with_failures")
    ended = replace(ended, path=tmp_path / "with_failures")
    undisturbed = goco(n_ranks, {}, f"rounds={rounds}")
    assert undisturbed.failed == []
    assert abs(ended.result["loss"] - undisturbed.result["loss"]) <= 1e-8
    assert ended.failed == [0, 3, third]
    assert ended.result["stopped_by"] == "rounds"
    rows = (ended.path / "ranks.csv").read_text().splitlines()
    noticed = {line.split(",")[0]: line.rsplit(",", 1)[1] for line in rows[1:]}
    assert [rank for rank, round_ in noticed.items() if round_] == ["0", "3", str(third)]
    assert len(noticed) == n_ranks
    # A rank that fails may take its own report with it, so that each message names all failed ranks.
    # On a busy machine, notices of a silent rank may follow.
    messages = [line for line in ended.err.splitlines() if "the run continues with" in line]
    remaining = f"{n_ranks - 3} of {n_ranks} ranks"
    assert messages[-1].endswith(f"the run continues with {remaining}, without ranks 0, 3 and {third}")


def test_the_tolerance_ends_gossip_after_failures(goco: Goco) -> None:
    ended = goco(6, {0: ["round", 7], 4: ["round", 14]}, "method.tolerance=1e-3", "rounds=2000")
    assert_optimal(ended, gap=1e-6)
    assert ended.failed == [0, 4]
    assert max(ended.result["rounds"]) < 1000


@pytest.mark.parametrize("late", ["wait", "drop"])
def test_one_peer_goes_on_after_a_failure(goco: Goco, late: str) -> None:
    method = "method.kind=goco", f"method.late_gradients={late}", "method.decay_rounds=10"
    if late == "drop":  # with learned deadlines, the load of the machine would decide how many steps a rank makes
        method += "method.gradient_deadline_s=inf", "method.message_deadline_s=2"
        method += "inject.kind=bernoulli", "inject.probability=0.05"
    ended = goco(5, {2: ["round", 30]}, *method, "topology.kind=one_peer", "data.partition=iid", "rounds=150")
    assert (ended.code, ended.failed, ended.result["stopped_by"]) == (0, [2], "rounds")
    assert ended.result["suboptimality"] < 1e-3


def test_exact_diffusion_reaches_the_optimum_after_a_failure(goco: Goco) -> None:
    ended = goco(5, {2: ["round", 30]}, "method.kind=exact_diffusion", "rounds=150", "method.message_deadline_s=inf")
    assert_optimal(ended)
    assert ended.failed == [2]


@pytest.mark.slow
@pytest.mark.parametrize("failed", [0, 5])
def test_lbfgs_converges_without_a_failed_rank(goco: Goco, failed: int) -> None:
    ended = goco(8, {failed: ["job's round", 5]}, "method.kind=lbfgs", "data.shards=56")
    assert_optimal(ended)
    assert ended.result["stopped_by"] == "tolerance"
    assert ended.failed == [failed]


def test_lbfgs_ends_when_all_copies_of_a_shard_are_lost(goco: Goco) -> None:
    ended = goco(
        8,
        {2: ["job's round", 5], 6: ["job's round", 5]},
        "method.kind=lbfgs",
        "data.shards=56",
        "placement.replication=2",
    )
    assert ended.code == 1
    assert "the last replicas of shard" in ended.err
    assert ended.result["stopped_by"] == "lost_shard"


def test_rank_0_and_another_rank_fail_at_once(goco: Goco) -> None:
    # A rank that seldom gets a core skips most rounds. The number of rounds to the optimum thus depends on the load.
    ended = goco(6, {0: ["job's round", 40], 4: ["job's round", 40]}, "stop.gradient_norm=1e-9", "rounds=20000")
    assert_optimal(ended, 1e-12)
    assert ended.result["stopped_by"] == "gradient_norm"
    assert ended.failed == [0, 4]


def test_the_run_stops_when_shards_are_lost(goco: Goco) -> None:
    settings = "placement.replication=1", "checkpoint.every=20", "rounds=1000"
    ended = goco(4, {1: ["round", 60]}, *settings)
    layout = lay_out(parse_config(read_run(ended.path).run["config"]), 4)
    *others, last = layout.placement.shards_of(1)
    assert ended.code == 1
    shards = f"{', '.join(map(str, others))} and {last}"
    assert f"goco: Rank 1 failed, and with them the last replicas of shards {shards} (" in ended.err
    assert ended.result["stopped_by"] == "lost_shard"
    resumed = goco(4, {}, *settings, resume=True)
    assert_optimal(resumed)
    assert resumed.result["stopped_by"] == "rounds"


@pytest.mark.parametrize(
    ("failures", "replication", "said"),
    [
        ({0: ["round", 30], 1: ["late end"]}, 1, "goco: Rank 0 failed, and with them the last replicas"),
        ({0: ["full disk"], 2: ["evaluation"]}, 2, "The disk is full."),
    ],
    ids=["lost shards", "an error of all ranks"],
)
def test_the_error_is_printed_if_the_rank_that_prints_is_late(goco: Goco, failures, replication, said) -> None:
    ended = goco(4, failures, f"placement.replication={replication}", "method.late_gradients=wait")
    assert ended.code == 1
    assert ended.err.count(said) == 1, ended.err


def test_another_rank_saves_the_result_if_the_first_fails(goco: Goco) -> None:
    ended = goco(4, {0: ["write"]}, "method.late_gradients=wait")
    assert_optimal(ended)
    assert ended.failed == [0]


@pytest.mark.variants("all")
@pytest.mark.parametrize("transport", ["sm", "tcp"])
def test_failures_at_every_stage_of_the_shutdown_are_tolerated(goco: Goco, monkeypatch, transport) -> None:
    for name, value in {"pml": "ob1", "btl": f"{transport},self", "btl_tcp_if_include": "127.0.0.0/8"}.items():
        monkeypatch.setenv(f"OMPI_MCA_{name}", value)
    failures = {0: ["gather"], 1: ["last message"], 2: ["evaluation"]}
    ended = goco(6, failures, "rounds=600")
    assert_optimal(ended)
    assert ended.failed == sorted(failures)
    assert ended.result["stopped_by"] == "rounds"


@pytest.mark.variants(1)
@pytest.mark.parametrize(
    "method",
    [("method.late_gradients=wait",), ("method.kind=lbfgs", "model.l2=1e-4", "inject.work_s=0.1")],
    ids=["push_pull", "lbfgs"],
)
def test_a_run_can_be_resumed_if_the_rank_that_stopped_it_fails(goco: Goco, method: tuple[str, ...]) -> None:
    # The others must not finish while rank 0 is late: push_pull waits for it, and lbfgs needs 20 more long rounds.
    settings = *method, "checkpoint.every=2"
    ended = goco(4, {0: ["stop", 3]}, *settings)
    assert (ended.result["stopped_by"], ended.failed) == ("failed_rank", [0])
    assert 3 <= read_result(ended.path).history[-1]["round"] < 250
    assert not read_result(ended.path).success
    assert (ended.code, ended.err.count("Continue it by goco run --resume")) == (3, 1), ended.err
    resumed = goco(4, {}, *settings, resume=True)
    assert_optimal(resumed)
    assert read_result(resumed.path).success


@pytest.mark.parametrize(
    ("failures", "settings", "message"),
    [
        ({2: ["setup"]}, [], "Rank 2 failed while the run needed all ranks"),
        (
            {2: ["round", 30]},
            ["method.kind=allreduce", "placement.kind=uncoded"],
            "Rank 2 failed while the run needed all ranks",
        ),
        ({2: ["job's round", 30]}, ["method.kind=sgc"], "Rank 2 failed while the run needed all ranks"),
    ],
    ids=["setup", "allreduce", "sgc"],
)
def test_a_job_that_cannot_continue_prints_one_message(
    failures: dict[int, list[Any]], settings: list[str], message: str, goco: Goco
) -> None:
    ended = goco(4, failures, *settings)
    assert ended.code != 0
    assert ended.err.count(message) == 1, ended.err
    assert "Traceback" not in ended.err


def test_a_frozen_rank_does_not_count_as_failed(goco: Goco) -> None:
    # The run is longer than the freeze of 5 s.
    ended = goco(4, {2: ["freeze", 50]}, "rounds=1200", "inject.work_s=0.006")
    assert_optimal(ended)
    assert ended.failed == []
    assert "failed" not in ended.err
    assert replay(read_run(ended.path)).agrees


def test_a_run_with_a_failure_matches_the_simulator(goco: Goco) -> None:
    n = 6
    settings = [
        "rounds=40",
        "method.late_gradients=wait",
        "method.learning_rate=0.1",
    ]
    ended = goco(n, {4: ["send", 15]}, *settings)
    assert ended.code == 0, ended.err
    config = parse_config(read_run(ended.path).run["config"])
    layout, problem = lay_out(config, n), load_problem(config)
    noticed = np.full((n, n), NEVER)
    for rank, round_ in ended.result["failed_ranks"][0]["noticed"].items():
        noticed[int(rank), 4] = round_
    living = [rank for rank in range(n) if rank != 4]
    assert (noticed[living, 4] < 40).all()
    local_objectives = [problem.local_objective(layout, worker) for worker in range(n)]
    step = stacked_step(layout, problem.objective.n_params, FailureScript({4: 15}, noticed))
    np.testing.assert_allclose(
        read_params(ended.path), run(step, local_objectives, 0.1, 40)[living], rtol=1e-12, atol=1e-14
    )


def test_without_fault_tolerance_a_failure_ends_the_job(mpiexec: list[str], tmp_path: Path) -> None:
    ended = launch([*mpiexec, "-n", "4", sys.executable], {2: ["round", 30]}, tmp_path / "run", ("rounds=1000000",))
    assert ended.code != 0
    assert ended.seconds < SECONDS
    assert not ended.path.exists()


def run_program(python, n_ranks, code, *arguments):
    launcher = [str(Path(python).with_name("mpiexec")), "--with-ft", "ulfm", "-n", str(n_ranks)]
    return run_job([*launcher, python, "-c", code, *arguments])


LOSS_AFTER_RESULT = """
import json, os, sys
from goco_mpi import train
from goco_mpi.mpi.membership.members import Members
from goco_mpi.mpi.process.start import MPI

def fail_when_others_have_arrived(rules):
    if all(rules.reports[rank].n_arrived > rules.n_arrived for rank in (2, 3)):
        os.kill(os.getpid(), 9)

def act_and_fail(members, action):
    action()
    members.waiting().until(lambda: fail_when_others_have_arrived(members.presence.rules))

method, out = sys.argv[1:]
experiment = {"rounds": 50, "data": {"source": "diabetes", "standardize": True}, "placement": {"replication": 2}}
experiment |= {"model": {"kind": "least_squares", "l2": 1.0, "refit": False}, "method": json.loads(method)}
calm = train(experiment)
if MPI.COMM_WORLD.rank < 2:
    together = Members.together
    Members.together = lambda members, action: together(members, lambda: act_and_fail(members, action))
result = train(experiment, out=out or None)
facts = [[one.success, one.status, one.fun, one.test_score] for one in (calm, result)]
os.write(1, f"{json.dumps(facts)}\\n".encode())
"""


@pytest.mark.variants(1)
@pytest.mark.parametrize(
    ("method", "has_directory"),
    [
        ({"kind": "lbfgs"}, False),
        ({"kind": "lbfgs"}, True),
        ({"late_gradients": "wait", "preconditioned": False}, False),
    ],
    ids=["lbfgs", "directory", "goco"],
)
def test_a_complete_result_outlasts_the_holders_of_a_shard(fault_tolerant_python, tmp_path, method, has_directory):
    out = str(tmp_path / "run") if has_directory else ""
    done = run_program(fault_tolerant_python, 4, LOSS_AFTER_RESULT, json.dumps(method), out)
    assert (done.returncode, len(done.stdout.splitlines())) == (0, 2), done.stderr
    for calm, after_loss in map(json.loads, done.stdout.splitlines()):
        assert calm[0] and after_loss == pytest.approx(calm)


STALLED_LOOP = """
import ctypes, os, sys, time
from pathlib import Path
import numpy as np
from mpi4py import MPI
from goco_mpi import partial_mean

rank, signals, killed = MPI.COMM_WORLD.rank, Path(sys.argv[1]), sys.argv[2]

def wait_for(*names):
    while not all((signals / name).exists() for name in names):
        time.sleep(0.01)

state, steps = np.zeros(1), [0]
with partial_mean(state) as means:
    while means.step < 60:
        if rank >= 3 and means.step >= 5 and not (signals / str(rank)).exists():
            while len(list(signals.glob("[012]"))) < 1:
                time.sleep(0.01)
            time.sleep(0.5)  # until MPI reports the failures
            (signals / str(rank)).touch()
        if rank < 3 and (means.step >= 40 or any(signals.glob("[012]"))) and not (signals / str(rank)).exists():
            (signals / str(rank)).touch()
            if str(rank) in killed:
                os.kill(os.getpid(), 9)
            wait_for("3", "4")
            time.sleep(1.0)  # in which ranks 3 and 4 must make no step
        time.sleep(0.005)
        if means.average(gradient := np.ones(1)):
            state += gradient
            steps.append(means.step)
is_right = steps == sorted(set(steps)) and state[0] == 60 and (rank < 3 or 20 not in steps)
# mpi4py finalizes MPI, as it was imported first. With a barrier there, one job in ten would never end.
has_no_barrier = ctypes.c_bool.in_dll(ctypes.CDLL(MPI.__file__), "ompi_async_mpi_finalize").value
os.write(1, f"{is_right and has_no_barrier}\\n".encode())
"""


@pytest.mark.variants("all")
@pytest.mark.parametrize("killed", ["12", "012"])
def test_stalled_ranks_undo_no_step_of_a_loop(fault_tolerant_python: str, tmp_path: Path, killed: str) -> None:
    done = run_program(fault_tolerant_python, 5, STALLED_LOOP, str(tmp_path), killed)
    is_right = done.stdout.split() == ["True"] * (5 - len(killed))
    has_refused = len(killed) > 2 and "Too many ranks have failed at once" in done.stderr
    assert is_right or has_refused, done.stdout + done.stderr


FAILING_FIT = """
import os, sys
import numpy as np
from mpi4py import MPI
from goco_mpi import Ridge
from goco_mpi.estimators import goco_solver
from goco_mpi.estimators.fit_progress import FitProgress

def fail(*_):
    if MPI.COMM_WORLD.rank == 2:
        os.kill(os.getpid(), 9)

x = np.random.default_rng(0).standard_normal((400, 3))
y = x @ [1.0, 2.0, 3.0]
if sys.argv[1] in ("before", "after"):  # the rounds of exact GOCO
    if sys.argv[1] == "after":
        FitProgress.count_work = fail
    else:
        goco_solver._on_ranks = lambda *given, run=goco_solver._on_ranks: fail() or run(*given)
    model = Ridge(solver="goco").fit(x, y)
    os.write(1, f"{np.allclose(model.coef_, [1, 2, 3], atol=0.02)}\\n".encode())
    sys.exit()
Ridge().fit(x, y)
MPI.COMM_WORLD.gather(None, root=2)
fail()
if sys.argv[1] == "own":
    MPI.COMM_WORLD.Barrier()
model = Ridge(distributed=sys.argv[1] == "distributed").fit(x, y)
os.write(1, f"{np.allclose(model.coef_, [1, 2, 3], atol=0.02)}\\n".encode())
"""


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["default", "after"])
def test_a_fit_continues_without_a_failed_rank(fault_tolerant_python, kind):
    done = run_program(fault_tolerant_python, 4, FAILING_FIT, kind)
    assert (done.returncode, done.stdout.split()) == (0, ["True"] * 3), done.stderr


@pytest.mark.variants(2)
@pytest.mark.parametrize("kind", ["before", "distributed", "own"])
def test_a_fit_that_needs_a_failed_rank_names_it(fault_tolerant_python, kind):
    done = run_program(fault_tolerant_python, 4, FAILING_FIT, kind)
    assert (done.returncode != 0, done.stdout) == (True, "")
    is_own = kind == "own"  # the traceback then shows the program's own call
    assert ("Traceback" in done.stderr) == is_own, done.stderr
    assert ("Rank 2 failed while this program needed all ranks" in done.stderr) != is_own, done.stderr


ERROR_OF_ONE_RANK = """
import os, sys
import numpy as np
from mpi4py import MPI
from goco_mpi import Ridge, partial_mean, train

place, rank, x = sys.argv[1], MPI.COMM_WORLD.rank, np.random.default_rng(0).standard_normal((100, 2))

def fail_at(here):
    if rank == 3 and place == here:
        raise ValueError("an error of the program")

fail_at("start")
if place == "run":
    experiment = {"rounds": 10**9, "data": {"source": "diabetes"}, "model": {"search": False}}
    train(experiment | {"method": {"preconditioned": False}}, callback=lambda *_: fail_at("run"))
if place == "loop":
    with partial_mean(np.zeros(1)) as means:
        while True:
            means.average(np.ones(1))
            fail_at("loop")
Ridge().fit(x, x[:, 0])
fail_at("end")
if place == "after a failure":
    MPI.COMM_WORLD.gather(None, root=2)
    if rank == 2:
        os.kill(os.getpid(), 9)
    while not MPI.COMM_WORLD.Get_failed().size:
        MPI.COMM_SELF.Iprobe()
    fail_at(place)
"""


@pytest.mark.variants(2)
@pytest.mark.parametrize("place", ["start", "run", "loop", "end", "after a failure"])
def test_an_error_of_one_rank_ends_a_fault_tolerant_job(fault_tolerant_python, place):
    done = run_program(fault_tolerant_python, 5, ERROR_OF_ONE_RANK, place)
    assert done.returncode != 0
    assert done.stderr.count("ValueError: an error of the program") == done.stderr.count("Traceback") == 1, done.stderr


ERROR_BESIDE_OWN_WORK = """
import sys, time, goco_mpi
from mpi4py import MPI

MPI.COMM_WORLD.Barrier()
if MPI.COMM_WORLD.rank == int(sys.argv[1]):
    1 / 0
time.sleep(600)
"""


@pytest.mark.parametrize(("n_ranks", "rank"), [(3, 0), (3, 1), (2, 1)])
def test_an_error_ends_the_ranks_that_work_alone(fault_tolerant_python, n_ranks, rank):
    done = run_program(fault_tolerant_python, n_ranks, ERROR_BESIDE_OWN_WORK, str(rank))
    assert (done.returncode, "ZeroDivisionError" in done.stderr) == (1, True), done.stderr


LAST_STEP = """
import os, types
from goco_mpi import train
from goco_mpi.mpi.membership import last_meeting
from goco_mpi.mpi.process.start import MPI

rank, sleep = MPI.COMM_WORLD.rank, last_meeting.time.sleep

def noted(seconds):
    if seconds > last_meeting.MAX_PAUSE_S:
        os.write(1, f"{seconds}\\n".encode())
    sleep(seconds)

train({"rounds": 2, "data": {"source": "synthetic"}})
MPI.COMM_WORLD.gather(None, root=0)
if rank == 0:
    os.kill(os.getpid(), 9)
while not MPI.COMM_WORLD.Get_failed().size:
    MPI.COMM_SELF.Iprobe()
last_meeting.time = types.SimpleNamespace(sleep=noted, perf_counter=last_meeting.time.perf_counter)
"""


def test_the_ranks_that_outlive_a_failure_exit_one_after_another(fault_tolerant_python):
    done = run_program(fault_tolerant_python, 4, LAST_STEP)
    assert len(set(done.stdout.split())) == 3, done.stderr


LATE_END = """
import os, sys, time
from goco_mpi import Ridge, train

train({"rounds": 2, "data": {"source": "synthetic"}})
if os.environ["PMIX_RANK"] == "1":
    time.sleep(1.0)  # the others are at their exit, or in their fit
    exec(sys.argv[1])
if "exit" in sys.argv[1]:
    Ridge(distributed=True).fit([[0.0], [1.0]], [0.0, 1.0])
"""


@pytest.mark.variants(1)
@pytest.mark.parametrize(("end", "said"), [("sys.exit(3)", "rank 1, which has ended"), ("1 / 0", "ZeroDivisionError")])
def test_a_late_exit_or_error_ends_a_fault_tolerant_job(fault_tolerant_python, end, said):
    done = run_program(fault_tolerant_python, 5, LATE_END, end)
    assert done.returncode != 0
    assert said in done.stderr


def test_the_last_rank_of_a_run_gives_the_job_its_exit_code(goco):
    ended = goco(2, {0: ["setup"]}, "placement.replication=2")
    assert (ended.code, ended.err.count("Rank 0 failed while the run needed all ranks")) == (1, 1), ended.err


LAST_RANK = """
import itertools, os, signal, sys
from goco_mpi import train
from goco_mpi.mpi.process.start import MPI

world, (others, end) = MPI.COMM_WORLD, sys.argv[1:]
train({"rounds": 2, "data": {"source": "synthetic"}})
pids = world.allgather(os.getpid())
if others == "killed" and world.rank:
    os.kill(os.getpid(), signal.SIGKILL)
if others != "killed":
    calls = itertools.count()

    def freeze(*_):
        if world.rank and next(calls) == 0:  # a woken rank may make more rounds before it learns of its exclusion
            os.kill(os.getpid(), signal.SIGSTOP)

    experiment = {"rounds": 50, "method": {"preconditioned": False}, "placement": {"replication": 2}}
    experiment |= {"data": {"source": "digits"}, "model": {"kind": "softmax", "search": False}}
    train(experiment | {"stop": {"shutdown_s": 2.0}}, callback=freeze)
if others in ("waking", "woken"):
    os.kill(pids[1], signal.SIGCONT)
while others in ("killed", "woken") and world.Get_failed().size < world.size - 1:
    MPI.COMM_SELF.Iprobe()
exec(end)
"""


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("others", "end", "code"), [("killed", "1 / 0", 1), ("woken", "", 75), ("frozen", "", 75), ("waking", "1 / 0", 1)]
)
def test_the_last_rank_of_a_program_gives_the_job_its_exit_code(fault_tolerant_python, others, end, code):
    done = run_program(fault_tolerant_python, 2, LAST_RANK, others, end)
    assert (done.returncode, "ZeroDivisionError" in done.stderr) == (code, bool(end)), done.stderr


def test_ranks_that_all_raise_an_error_end_the_job(fault_tolerant_python):
    program = "from goco_mpi import train; train({'rounds': 2, 'data': {'source': 'synthetic'}}); 1 / 0"
    done = run_program(fault_tolerant_python, 3, program)
    assert (done.returncode, "ZeroDivisionError" in done.stderr) == (1, True), done.stderr


OWN_CODE = """
import os, sys, time
from goco_mpi import train

train({"rounds": 2, "data": {"source": "synthetic"}})
if os.environ["PMIX_RANK"] == "1":
    sys.exit(3)
time.sleep(600)
"""


def test_the_ranks_that_follow_an_exit_keep_its_code(fault_tolerant_python):
    done = run_program(fault_tolerant_python, 5, OWN_CODE)
    assert done.returncode == 3, done.stderr


GENERAL_ERROR = """
import os, sys
from goco_mpi.mpi.process import process_failures
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.process.start import MPI

process_failures.NOTICE_LIMIT_S = 1.0

def action():
    if MPI.COMM_WORLD.rank == 0:
        os.kill(os.getpid(), 9)
    while not MPI.COMM_WORLD.Get_failed().size:
        MPI.COMM_SELF.Iprobe()
    if session.comm.plain.size == 2 or sys.argv[1] == "always":
        raise MPI.Exception(MPI.ERR_OTHER)

with Session() as session:
    MPI.COMM_WORLD.gather(None, root=0)
    session.together(action)
"""


@pytest.mark.variants("all")
@pytest.mark.parametrize(("when", "code"), [("once", 0), ("always", 1)])
def test_a_failure_excuses_one_general_error_of_a_collective_action(fault_tolerant_python, when, code):
    done = run_program(fault_tolerant_python, 2, GENERAL_ERROR, when)
    assert done.returncode == code, done.stderr


KILLED_AND_FROZEN = """
import os, signal
from goco_mpi import train

def fail(*_):
    if number := {"1": signal.SIGKILL, "3": signal.SIGSTOP}.get(os.environ["PMIX_RANK"]):
        os.kill(os.getpid(), number)

experiment = {"rounds": 50, "method": {"preconditioned": False}, "placement": {"replication": 3}}
experiment |= {"data": {"source": "digits"}, "model": {"kind": "softmax", "search": False}, "stop": {"shutdown_s": 3.0}}
os.write(1, f"{train(experiment, callback=fail).fun}\\n".encode())
"""


def test_a_run_outlasts_a_killed_and_a_frozen_rank(fault_tolerant_python):
    done = run_program(fault_tolerant_python, 5, KILLED_AND_FROZEN)
    losses = [float(word) for word in done.stdout.split()]
    assert (done.returncode, len(losses), len(set(losses))) == (75, 3, 1), done.stderr


TWO_GROUPS = """
import os, signal, goco_mpi
from goco_mpi.mpi.process.start import MPI

rank = MPI.COMM_WORLD.rank
with goco_mpi.standby_sum(float, range(4), comm=MPI.COMM_WORLD.Split(rank % 2)) as total:
    MPI.COMM_WORLD.gather(None, root=3)
    if number := {2: signal.SIGSTOP, 3: signal.SIGKILL}.get(rank):
        os.kill(os.getpid(), number)
    os.write(1, f"total {total():g}\\n".encode())
"""


def test_a_group_that_ends_alone_awaits_no_killed_rank(fault_tolerant_python, monkeypatch):
    monkeypatch.setenv("GOCO_SHUTDOWN_S", "3")
    done = run_program(fault_tolerant_python, 4, TWO_GROUPS)
    assert (done.returncode, done.stdout.count("total 6")) == (75, 2), done.stderr
