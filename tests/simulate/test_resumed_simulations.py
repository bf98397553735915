"""A simulation with a directory is saved, and resumes. The oracle is the same simulation without an interruption."""

import csv
import errno
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import own_models
import pytest

from goco_mpi.cli.main import main
from goco_mpi.cli.progress import Progress
from goco_mpi.data.problem import PooledProblem
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.linear.solvers.start import Start
from goco_mpi.pieces.sums import Reached, Sum
from goco_mpi.record import checkpoint_files
from goco_mpi.simulate.checkpoint import delayed_signals, simulation_checkpoints
from goco_mpi.simulate.checkpoint.continuation import Continuation
from goco_mpi.simulate.simulated_rounds import Simulation

EXPERIMENT = """
rounds = 24
data = {source = "t.csv", target = "y", shards = 4}
model = {kind = "logistic", l2 = 0.01}
record.every = 2
"""
LOSSY = "inject.kind=bernoulli inject.probability=0.2 inject.message_loss=0.2"
PLAIN_GOSSIP = {
    "goco": f"method.kind=goco method.late_gradients=reuse {LOSSY}",
    "momentum": f"method.kind=goco method.momentum=0.5 method.batch_size=8 {LOSSY}",
    "rates": f"method.kind=goco method.rates=recent {LOSSY}",
    "choco": f"method.kind=choco {LOSSY}",
    "push_sum": f"method.kind=push_sum {LOSSY}",
    "push_pull": f"method.kind=push_pull {LOSSY}",
    "qg_momentum": "method.kind=qg_momentum",
    "chebyshev": "method.kind=chebyshev topology.kind=ring",
    "exact_diffusion": "method.kind=exact_diffusion",
    "lockstep": f"method.kind=goco method.average=true method.late_gradients=reuse {LOSSY}",
    "lockstep rates": f"method.kind=goco method.average=true method.rates=recent {LOSSY}",
    "changing graph": f"method.kind=goco topology.kind=one_peer {LOSSY}",
}
METHODS = {
    **{name: f"{keys} method.preconditioned=false" for name, keys in PLAIN_GOSSIP.items()},
    "lockstep choco": f"method.kind=choco method.preconditioned=true {LOSSY}",
    "tolerance": "method.kind=goco method.preconditioned=true method.tolerance=0.1 rounds=999",
    "allreduce": "method.kind=allreduce method.solver=lbfgs",
    "master": "method.kind=sgc inject.kind=bernoulli inject.probability=0.2",
    "lbfgs": "method.kind=lbfgs",
    "l1": "method.kind=lbfgs model.l1=0.02",
    "goco_exact": "method.kind=goco_exact",
}
GOCO, DGD = METHODS["goco"], "method.kind=dgd method.preconditioned=false"


class Killed(BaseException):
    """The end of the process."""


def write_rows(shift=0.0):
    rng = np.random.default_rng(0)
    features = rng.normal(size=(120, 5)) * [1, 2, 3, 1, 2]
    labels = features @ [1, -1, 0.5, 0, 0] + rng.logistic(size=120) > 0
    np.savetxt("t.csv", np.column_stack([features + shift, labels]), "%.3f", ",", header="a,b,c,d,e,y", comments="")


@pytest.fixture(autouse=True)
def shown(tmp_path, monkeypatch):
    """Enter a project. Return the rounds that the last command has shown, and what is to happen in some of them."""
    monkeypatch.setattr(os, "fsync", lambda _: None)
    monkeypatch.chdir(tmp_path)
    write_rows()
    Path("e.toml").write_text(EXPERIMENT)
    seen = SimpleNamespace(rounds=[], events={})

    def show(_, round_):
        seen.rounds.append(round_)
        seen.events.pop(round_, lambda: None)()

    monkeypatch.setattr(Progress, "begin", lambda *_: seen.rounds.clear())
    monkeypatch.setattr(Progress, "show", show)
    return seen


def simulate(keys, *options, out="out"):
    return main(["simulate", "e.toml", "--ranks", "4", "--out", out, *own_models.settings(*keys.split()), *options])


def kill(*_):
    raise Killed


def crash(shown, round_, keys, *options):
    shown.events[round_] = kill
    with pytest.raises(Killed):
        simulate(keys, *options)


def record(out):
    files = {name: Path(out, name).read_bytes() for name in ("history.csv", "ranks.csv", "params.npy")}
    return files | json.loads(Path(out, "run.json").read_text())["result"]


def table(out, name="history.csv"):
    with Path(out, name).open() as file:
        rows = list(csv.DictReader(file))
    return {name: np.array([float(row[name] or "nan") for row in rows]) for name in rows[0]}


def checkpoints():
    return sorted(Path("out.checkpoints").glob("checkpoint-*"))


def saved_rounds():
    return [json.loads((path / "complete.json").read_text())["rounds"][0] for path in checkpoints()]


def stored():
    return {path: path.read_bytes() for path in Path().rglob("*") if path.is_file()}


@pytest.fixture
def refusal(capsys):
    """Return the only line of a command that is refused and changes no file."""

    def line(command):
        before, _ = stored(), capsys.readouterr()
        assert command() == 2 and stored() == before
        (text,) = capsys.readouterr().err.splitlines()
        return text

    return line


@pytest.fixture
def other_version(monkeypatch):
    """Let checkpoints be read without the objects of goco's classes."""
    read = checkpoint_files.read_rank

    def plain(*arguments):
        return {key: value for key, value in read(*arguments).items() if key not in ("state", "loss_checks")}

    monkeypatch.setattr(checkpoint_files, "read_rank", plain)


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize("name", METHODS)
def test_resumed_rounds_give_the_same_bits(name, shown):
    assert simulate(METHODS[name], out="whole") == 0
    last, keys = shown.rounds[-1], f"{METHODS[name]} checkpoint.every=1"
    for round_ in (2, 3, last // 2 + 2, last):
        crash(shown, round_, keys, "--resume")
    assert simulate(keys, "--resume") == 0
    assert shown.rounds == [last - 1, last]
    assert record("out") == record("whole")


@pytest.mark.parametrize("name", ["goco", "tolerance", "allreduce", "lbfgs"])
@pytest.mark.parametrize("options", [(), ("--time",)], ids=["rounds", "time"])
def test_a_failed_evaluation_loses_no_round(name, options, shown, monkeypatch):
    assert simulate(METHODS[name], *options, out="whole") == 0
    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(Simulation, "judged", kill)
        simulate(METHODS[name], *options)
    assert simulate(METHODS[name], *options, "--resume") == 0
    assert len(shown.rounds) <= 1
    assert record("out")["params.npy"] == record("whole")["params.npy"]
    np.testing.assert_array_equal(table("out")["round"], table("whole")["round"])
    assert record("out")["stopped_by"] == record("whole")["stopped_by"]


def test_a_solver_resumes_in_the_middle_of_an_iteration():
    def two_sums_each(state, watch):
        while True:
            total = (yield Sum("first", lambda _: np.ones(1))) + (yield Sum("second", lambda _: np.full(1, 10.0)))
            yield Reached(state := Start(state.params() + total))

    holders, continuation = SimpleNamespace(total=lambda term: term(0)), Continuation()
    for _ in range(4):  # each job takes one sum
        continuation = Continuation(stored=continuation.present())
        continuation.follow_solver(run := SolverRun(two_sums_each, Start(np.zeros(1))), holders)
        run.end_round(holders.total(run.term))
    assert run.params.tolist() == [22.0]


def test_the_last_checkpoint_comes_before_the_last_score(shown, monkeypatch):
    shown.events[24] = lambda: monkeypatch.setattr(PooledProblem, "score", kill)
    with pytest.raises(Killed):
        simulate(GOCO)
    assert saved_rounds() == [24]


def test_the_default_period_is_five_minutes(shown, monkeypatch):
    monkeypatch.setattr(simulation_checkpoints, "time", SimpleNamespace(monotonic=lambda: 50.0 * len(shown.rounds[1:])))
    crash(shown, 23, GOCO)
    assert saved_rounds() == [12, 18]


def test_a_model_of_the_user_resumes_with_the_same_bits(shown, tmp_path, refusal):
    own_models.write(tmp_path)
    keys = "model.arguments.dropout=0.2 checkpoint.every=7"
    assert simulate(keys, out="whole") == 0
    crash(shown, 30, keys)
    np.save("rows.npy", own_models.table()[::-1])
    assert "must build the same model" in refusal(lambda: simulate(keys, "--resume", "--quiet"))
    np.save("rows.npy", own_models.table())
    assert simulate(keys, "--resume") == 0
    assert shown.rounds[0] == 28 and record("out") == record("whole")


@pytest.mark.medium
@pytest.mark.variants(8)
@pytest.mark.parametrize("name", [name for name in METHODS if name != "master"])
@pytest.mark.parametrize("has_state", [True, False], ids=["state", "mean"])
def test_timed_ranks_resume_with_their_clock_and_counts(name, has_state, shown, request):
    keys = f"{METHODS[name]} checkpoint.every=3"
    assert simulate(keys, "--time", out="whole") == 0
    whole, killed_in = table("whole"), min(12, shown.rounds[-2])
    crash(shown, killed_in, keys, "--time")
    resumed_in = saved_rounds()[-1]
    if not has_state:
        request.getfixturevalue("other_version")
    assert simulate(keys, "--time", "--resume") == 0
    history, n_earlier = table("out"), (resumed_in + 1) // 2
    assert shown.rounds[0] >= resumed_in - 2 and resumed_in >= 3
    for column in whole:
        np.testing.assert_array_equal(history[column][:n_earlier], whole[column][:n_earlier])
    assert history["round"][:-1].tolist() == list(range(0, int(history["round"][-1]), 2))
    for column in ("wall_s", "bytes_sent", "shard_gradients"):
        assert (np.diff(history[column]) >= 0.0).all()
    assert table("out", "ranks.csv")["rounds"].max() >= history["round"][-1] - 1
    gain = whole["loss"][0] - whole["loss"][-1]
    assert history["loss"][-1] <= whole["loss"][-1] + 0.05 * gain


def test_timed_ranks_keep_the_state_of_their_method(shown):
    keys = "method.kind=allreduce method.momentum=0.8 checkpoint.every=5"
    assert simulate(keys, "--time", out="whole") == 0
    crash(shown, 12, keys, "--time")
    assert simulate(keys, "--time", "--resume") == 0
    np.testing.assert_allclose(table("out")["loss"], table("whole")["loss"], rtol=1e-12)


def test_a_timed_history_gets_no_rows_of_past_rounds(shown):
    shown.events[20] = kill
    with pytest.raises(Killed):
        simulate(f"{DGD} record.every=10 checkpoint.every=18", "--time")
    assert simulate(DGD, "--time", "--resume") == 0
    assert table("out")["round"].tolist() == [0, 10, 18, 20, 22, 24]


def test_a_higher_time_limit_continues_a_timed_simulation(shown):
    keys = f"{GOCO} simulate.gradient_s=1"
    assert simulate(f"{keys} stop.time_limit_s=5", "--time") == 0
    stopped_in = shown.rounds[-1]
    assert simulate(f"{keys} stop.time_limit_s=1000", "--time", "--resume") == 0
    assert 0 < stopped_in < shown.rounds[0] and record("out")["stopped_by"] == "rounds"


@pytest.mark.parametrize("name", ["goco", "chebyshev", "rates", "lockstep choco", "tolerance", "lbfgs"])
def test_another_version_continues_at_the_mean(name, shown, other_version, capsys):
    keys = f"{METHODS[name]} checkpoint.every=4"
    assert simulate(keys, out="whole") == 0
    crash(shown, 5, keys)
    assert simulate(keys, "--resume") == 0
    assert "continues from round 4, at the mean" in capsys.readouterr().err
    history, whole = table("out"), table("whole")
    for column in ("round", "loss", "bytes_sent", "shard_gradients"):
        np.testing.assert_allclose(history[column][:3], whole[column][:3], rtol=1e-12)
    assert history["consensus_distance"][2] < 1e-12 and history["loss"][-1] < history["loss"][2]


OWN_METHOD = """
from goco_mpi.core.methods.base import Descent, State


class OwnState(State):
    pass


class Own(Descent):
    def start(self, params, context):
        return OwnState(params.copy())
"""


@pytest.mark.parametrize("options", [(), ("--time",)], ids=["rounds", "time"])
def test_a_state_of_the_user_continues_at_the_mean(options, shown, tmp_path, monkeypatch, capsys):
    Path("with_own_state.py").write_text(OWN_METHOD)
    monkeypatch.syspath_prepend(tmp_path)
    keys = "method.kind=with_own_state:Own checkpoint.every=4"
    crash(shown, 6, keys, *options)
    assert simulate(keys, *options, "--resume") == 0
    assert "continues from round 4, at the mean" in capsys.readouterr().err
    assert table("out")["round"].tolist() == list(range(0, 25, 2)) and shown.rounds[0] >= 4


def test_rounds_and_records_may_change(shown):
    assert simulate(f"{GOCO} rounds=30", out="whole") == 0
    assert simulate(f"{GOCO} rounds=7") == 0
    assert simulate(f"{GOCO} rounds=30 record.rank_loss=true", "--resume") == 0
    assert shown.rounds[0] == 7
    np.testing.assert_array_equal(table("out")["loss"], table("whole")["loss"])
    assert np.isnan(table("out")["rank_loss"]).tolist() == [True] * 4 + [False] * 12


@pytest.mark.parametrize("name", ["goco", "lockstep", "lbfgs"])
def test_fewer_rounds_only_evaluate_the_checkpoint(name, shown):
    crash(shown, 5, f"{METHODS[name]} checkpoint.every=4")
    assert simulate(f"{METHODS[name]} rounds=3", "--resume") == 0
    assert table("out")["round"].tolist() == [0, 2, 4]


@pytest.mark.parametrize("is_finished", [False, True])
def test_another_simulation_is_refused(is_finished, shown, refusal):
    keys = f"{GOCO} checkpoint.every=4"
    simulate(keys) if is_finished else crash(shown, 9, keys)
    assert "--force" in refusal(lambda: simulate(keys))
    assert "model.l2 was 0.01. Got 1" in refusal(lambda: simulate(f"{keys} model.l2=1", "--resume"))
    assert "--ranks 4. Got 2" in refusal(lambda: simulate(keys, "--resume", "--ranks", "2"))
    assert "Leave out --time" in refusal(lambda: simulate(keys, "--resume", "--time"))
    real = ["run", "e.toml", "--out", "out", "--resume", *own_models.settings(*keys.split())]
    assert "only goco simulate resumes" in refusal(lambda: main(real))
    write_rows(shift=0.5)
    assert "must have the same data" in refusal(lambda: simulate(keys, "--resume", "--quiet"))


def test_a_real_run_is_not_continued(refusal):
    assert main(["run", "e.toml", "--out", "out", *own_models.settings(*DGD.split())]) == 0
    assert "is of a real run" in refusal(lambda: simulate(f"{DGD} rounds=30", "--resume", "--ranks", "1"))


def test_a_finished_simulation_is_not_changed(capsys):
    assert simulate(GOCO) == 0
    before = stored()
    assert simulate(GOCO, "--resume") == 0
    assert stored() == before and "is finished" in capsys.readouterr().err


def test_a_finished_simulation_needs_no_data():
    assert simulate(GOCO) == 0
    Path("t.csv").unlink()
    assert simulate(GOCO, "--resume") == 0


def test_force_begins_again_and_keeps_foreign_files(shown):
    assert simulate(GOCO) == 0
    mine = checkpoints()[0] / "notes.txt"
    mine.write_text("mine")
    keys = f"{DGD} checkpoint.every=4"
    crash(shown, 9, keys, "--force")
    assert shown.rounds[0] == 0 and list(mine.parent.iterdir()) == [mine]
    assert simulate(keys, "--resume") == 0 and shown.rounds[0] == 8
    assert simulate(keys, out="whole") == 0 and record("out") == record("whole")


def test_a_damaged_checkpoint_gives_way_to_the_older_one(shown, refusal):
    keys = f"{GOCO} checkpoint.every=4"
    crash(shown, 9, keys)
    (checkpoints()[-1] / "rank00000.npz").write_bytes(b"PK")
    crash(shown, 14, keys, "--resume")
    assert shown.rounds[0] == 4 and saved_rounds() == [8, 12]
    for path in checkpoints():
        (path / "rank00000.npz").write_bytes(b"PK")
    assert "damaged or missing" in refusal(lambda: simulate(keys, "--resume", "--quiet"))
    assert simulate(keys, "--force") == 0


def test_a_run_starts_at_the_checkpoint_of_a_simulation(shown):
    assert simulate(f"{DGD} rounds=8", out="whole") == 0
    crash(shown, 9, f"{DGD} checkpoint.every=4")
    assert main(["run", "e.toml", "--out", "warm", "--warm-start", "out", *own_models.settings(*DGD.split())]) == 0
    np.testing.assert_allclose(np.load("warm/first_params.npy"), np.load("whole/params.npy").mean(axis=0), rtol=1e-12)


def test_unwritable_checkpoints_are_found_before_the_rounds(shown, refusal):
    Path("out.checkpoints").symlink_to("lost/mount")
    assert "Checkpoints cannot be written" in refusal(lambda: simulate(GOCO)) and not shown.rounds


def test_a_disk_that_fills_up_ends_no_simulation(monkeypatch, capsys):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(checkpoint_files, "atomic_file", full)
    assert simulate(f"{GOCO} checkpoint.every=4", "--quiet") == 0
    assert capsys.readouterr().err.count("No space left") == 1 and table("out")["round"][-1] == 24


@pytest.fixture
def interruptible():
    """Give SIGINT its usual handler. It is ignored if the tests run as a background job of a shell."""
    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, previous)


def interrupt():
    signal.raise_signal(signal.SIGINT)


@pytest.mark.parametrize(("options", "saved"), [((), 10), (("--time",), 11)], ids=["rounds", "time"])
def test_an_interrupt_saves_the_round(options, saved, shown, interruptible):
    shown.events[10] = interrupt
    assert simulate(DGD, *options) == 130
    assert saved_rounds() == [saved] and signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_a_second_interrupt_acts_at_once(shown, interruptible):
    shown.events[10] = lambda: (interrupt(), interrupt())
    assert simulate(GOCO) == 130 and not checkpoints()


def test_a_round_that_hangs_does_not_outlast_a_signal(shown, interruptible, monkeypatch):
    monkeypatch.setattr(delayed_signals, "GRACE_S", 0.05)
    shown.events[10] = lambda: (interrupt(), time.sleep(own_models.LIMIT_S))
    assert simulate(GOCO) == 130 and not checkpoints()


# In its 100th gradient, the model ends a worker of its own, and then signals its process.
SIGNAL_ONCE = "self.n_calls == 100 and Path('signal').exists() and end()"
END = """
def end():
    import multiprocessing, time
    number = int(Path("signal").read_text())
    Path("signal").unlink()
    (child := multiprocessing.get_context("fork").Process(target=time.sleep, args=[999], daemon=True)).start()
    child.terminate()
    child.join()
    time.sleep(1.0)  # a sweep only saves a member that has worked for so long
    os.kill(os.getpid(), number)


class Logistic:"""


@pytest.mark.medium
def test_sigterm_saves_the_round_and_ends_the_process(shown, tmp_path):
    own_models.write(tmp_path, in_gradient=SIGNAL_ONCE, replaced=("class Logistic:", END))
    Path("signal").write_text(str(signal.SIGTERM.value))
    own_models.goco(tmp_path, "simulate", "e.toml", "--ranks", 4, "--out", "out", code=-signal.SIGTERM)
    assert simulate("", "--resume") == 0 and shown.rounds[0] > 0
    assert simulate("", out="whole") == 0 and record("out") == record("whole")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("mode", "how", "keys"),
    [("simulate", signal.SIGTERM, ""), ("time", signal.SIGKILL, "checkpoint.every = 5")],
    ids=["stopped", "killed"],
)
def test_a_repeated_sweep_resumes_its_member(mode, how, keys, tmp_path):
    counting = f"print(end='.', file=open('calls', 'a'), flush=True); {SIGNAL_ONCE}"
    own_models.write(tmp_path, in_gradient=counting, replaced=("class Logistic:", END))
    Path("e.toml").write_text(own_models.EXPERIMENT + keys)
    Path("s.toml").write_text(f'base = "e.toml"\nmode = "{mode}"\nranks = 4\n')

    def n_gradients(out, code):
        Path("calls").write_text("")
        command = [sys.executable, "-m", "goco_mpi", "sweep", "s.toml", "--out", out]
        assert subprocess.run(command, capture_output=True, timeout=own_models.LIMIT_S).returncode == code
        return Path("calls").stat().st_size

    n_whole = n_gradients("whole", 0)
    Path("signal").write_text(str(how.value))
    n_gradients("out", 1)
    assert n_gradients("out", 0) <= n_whole - 50
    (member,) = Path("out/runs").iterdir()
    assert table(member)["round"].tolist() == list(range(0, 61, 10))
    assert mode == "time" or Path("out/results.csv").read_bytes() == Path("whole/results.csv").read_bytes()
