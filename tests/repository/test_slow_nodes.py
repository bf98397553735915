"""The benchmark of whole jobs on emulated slow nodes."""

import contextlib
import dataclasses
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss

from benchmarks import slow_nodes
from benchmarks.measuring import ROOT, Setup
from benchmarks.slow_jobs import cases
from benchmarks.slow_jobs.cases import Case, Result
from benchmarks.slow_jobs.pacer import Pacer
from goco_mpi.errors import InputError, RunError

pytestmark = pytest.mark.medium

CASE = Case("run", "clicks", 8, "one:3", 0, "goco")
TWO_STEPS = """
import sys, time
from benchmarks.slow_jobs.node import become_node
become_node(sys.argv[1], rank := int(sys.argv[2]))
time.sleep(0.55 * (rank == 2))
for _ in range(2):
    until = time.process_time() + 0.05
    while time.process_time() < until:
        pass
    print(rank, end="", flush=True)
"""
SAVES_OR_FREEZES = """
import math, pathlib, sys, time
from benchmarks.slow_jobs.node import become_node
become_node(sys.argv[1], rank := int(sys.argv[2]))
time.sleep(math.inf if rank else 1.0)
(run := pathlib.Path(sys.argv[1], "run")).mkdir()
(run / "params.npy").touch()
for _ in range(20):
    time.sleep(0.1)
"""


def test_nodes_finish_in_the_order_of_their_clocks(tmp_path):
    """Node 1 ends its steps at 0.05 and 0.1 s, node 0 at 0.45 and 0.9 s, and node 2 at 0.6 and 0.65 s."""
    with contextlib.ExitStack() as stack:
        pacer = stack.enter_context(contextlib.closing(Pacer(tmp_path, [9.0, 1.0, 1.0])))
        out, pool = stack.enter_context((tmp_path / "out").open("a")), stack.enter_context(ThreadPoolExecutor(4))
        ends = []
        for rank in "012":
            process = subprocess.Popen([sys.executable, "-c", TWO_STEPS, tmp_path, rank], stdout=out, cwd=ROOT)
            stack.callback(process.kill)
            ends.append(pool.submit(process.wait))
        while not pacer.is_ready():
            assert not any(end.done() for end in ends)
            time.sleep(0.01)
        pool.submit(pacer.run, 60.0).result()  # it changes the timers of its thread
    assert (tmp_path / "out").read_text() == "110220"


def test_the_others_end_beside_a_node_that_sleeps_for_ever(tmp_path):
    with contextlib.ExitStack() as stack:
        pacer, ends = stack.enter_context(contextlib.closing(Pacer(tmp_path, [1.0, 1.0]))), []
        pool = stack.enter_context(ThreadPoolExecutor(3))
        for rank in "01":
            process = subprocess.Popen([sys.executable, "-c", SAVES_OR_FREEZES, tmp_path, rank], cwd=ROOT)
            stack.callback(process.kill)
            ends.append(pool.submit(process.wait))
        while not pacer.is_ready():
            assert not any(end.done() for end in ends)
            time.sleep(0.01)
        end_s = pool.submit(pacer.run, 60.0).result()
        assert (ends[0].result(), ends[1].done()) == (0, False)
    assert 1.0 <= pacer.saved_s < 3.0 <= end_s < 60.0  # on the clock of the node


def test_five_seeds_slow_five_nodes_and_rank_0_too():
    assert [CASE._replace(seed=seed).slowness.index(3.0) for seed in range(5)] == [4, 7, 2, 5, 0]
    assert CASE._replace(scenario="half:1.5", seed=1).slowness == [1.5, 1.5, 1.5, 1, 1, 1, 1, 1.5]
    assert CASE._replace(scenario="spread:8").slowness == [5, 6, 7, 8, 1, 2, 3, 4]
    assert [CASE._replace(scenario="frozen", seed=seed).frozen_rank for seed in (0, 4)] == [4, 0]
    assert CASE.limit == pytest.approx(8 / (7 + 1 / 3))
    assert CASE._replace(scenario="stalls:0.03:0.07").limit == pytest.approx(1 / 0.7)
    for scenario in ("one", "one:0.5", "two:3", "one:nan", "stalls:-1", "stalls:1:0", "one:2:1"):
        with pytest.raises(InputError, match="--scenarios must be"):
            cases.parse(scenario)


def test_an_interrupted_measurement_goes_on_from_its_file(tmp_path, monkeypatch):
    made = []

    def launch(setup, case, source):
        made.append(case)
        if len(made) == 4:
            raise KeyboardInterrupt
        loading_s = 2.0 if case.scenario == "calm" else 17.0 if case.way == "waiting" else 2.0 + case.seed**2
        return Result(3.0 + loading_s, dict.fromkeys(cases.PHASES, 1.0) | {"loading": loading_s}, 0, 0.5, case.way)

    monkeypatch.setattr(slow_nodes, "launch", launch)
    monkeypatch.setattr(slow_nodes, "write_input", lambda *_: None)
    monkeypatch.setattr(slow_nodes, "ROOT", tmp_path)
    setup = Setup((), scenarios=("calm", "one:3"), results=tmp_path / "runs.jsonl")
    with pytest.raises(KeyboardInterrupt):
        list(slow_nodes.measure(setup))
    rows = list(slow_nodes.measure(setup))
    assert (len(made), len(set(made)), made[3]) == (21, 20, made[4])
    assert rows[1]["job / waiting"] == "0.45 (0.25 to 1.05)"
    medians = {row["case"]: row["median"] for row in rows[2:]}
    assert medians["one node 3x: loading / calm"] == "3.00"
    assert medians["one node 3x, slow rank 0: job / waiting"] == "1.05"
    assert "one node 3x" in (tmp_path / "runs.svg").read_text()
    assert list(slow_nodes.measure(Setup((), scenarios=(), results=setup.results))) == rows


@pytest.mark.parametrize(("end_s", "code", "is_saved"), [(1.0, 1, False), (30.0, 2, False), (30.0, 1, True)])
def test_only_a_job_that_has_waited_in_vain_counts_as_without_a_model(monkeypatch, tmp_path, end_s, code, is_saved):
    def saves_and_fails(command, *_):
        if is_saved:
            (run := Path(command[-5], "run")).mkdir()
            (run / "params.npy").touch()
        return end_s, code

    case, setup = CASE._replace(job="run", scenario="frozen", way="waiting"), Setup(("mpiexec",))
    monkeypatch.setattr("benchmarks.slow_jobs.launch.paced", lambda *_: (30.0, 1))
    assert slow_nodes.launch(setup, case, tmp_path) is cases.NO_MODEL
    monkeypatch.setattr("benchmarks.slow_jobs.launch.paced", saves_and_fails)
    with pytest.raises(RunError, match=f"exit code {code}"):
        slow_nodes.launch(setup, case, tmp_path)


def test_other_bits_or_another_loss_are_an_error():
    first = Result(1.0, {}, 0, 0.5, "a")
    for case, result in (({"seed": 1}, {"model": "b"}), ({"way": "waiting"}, {"loss": 0.50001})):
        with pytest.raises(RunError, match="The models differ"):
            cases.check_same_model({CASE: first, CASE._replace(**case): first._replace(**result)})


def test_gossip_may_have_other_bits_but_no_far_loss():
    case, first = CASE._replace(job="gossip"), Result(1.0, {}, 0, 0.5, "a")
    cases.check_same_model({case: first, case._replace(seed=1): first._replace(model="b", loss=0.5001)})
    with pytest.raises(RunError, match="The models differ"):
        cases.check_same_model({case: first, case._replace(way="waiting"): first._replace(loss=0.51)})


@pytest.mark.release
def test_gossip_is_measured_beside_both_exact_ways(mpiexec, tmp_path):
    rng = np.random.default_rng(0)
    x = rng.normal(size=(3000, 2))
    rows = np.column_stack([x, x[:, 0] > rng.logistic(size=3000)])
    np.savetxt(table := tmp_path / "rows.csv", rows, "%g", ",", header="a,b,label", comments="")
    setup = Setup(tuple(mpiexec), n_ranks=3, repeats=1, table=table, jobs=("gossip",), scenarios=("one:3",))
    (row,) = slow_nodes.measure(dataclasses.replace(setup, folder=tmp_path, results=tmp_path / "runs.jsonl"))
    assert {case.way for case in cases.read(tmp_path / "runs.jsonl")} == {"goco", "sum", "waiting"}
    assert float(row["lbfgs with copies"]) > 0.0


@pytest.mark.release
@pytest.mark.parametrize("job", ["run", "fit"])
def test_both_ways_of_a_small_job_are_measured(mpiexec, tmp_path, job):
    pytest.importorskip("polars")
    setup = Setup(tuple(mpiexec), n_ranks=3, repeats=1, n_rows=3000, jobs=(job,), scenarios=("one:3",))
    list(slow_nodes.measure(dataclasses.replace(setup, folder=tmp_path, results=tmp_path / "runs.jsonl")))
    own, waiting = cases.read(tmp_path / "runs.jsonl").values()
    assert waiting.n_standby == 0 < min(own.phases.values())
    if job == "fit":
        x, y = (np.load(tmp_path / f"dense-3000.{part}.npy") for part in "Xy")
        best = LogisticRegression(solver="newton-cholesky", tol=1e-12).fit(x, y)
        expected = log_loss(y, best.predict_proba(x)) + 0.5 * np.square(best.coef_).sum() / len(y)
        assert [own.loss, waiting.loss] == pytest.approx([expected] * 2, rel=1e-10)
