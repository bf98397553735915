"""The exit code of a run, its ``success`` and all readers of its model follow one verdict."""

import json
from pathlib import Path

import numpy as np
import pytest
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import log_loss

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.errors import InputError
from goco_mpi.record.result import read_result
from goco_mpi.record.run_directory import read_run

EXPERIMENT = """\
data = {source = "t.csv", target = "y", test_fraction = 0.0, shards = 4}
model = {kind = "logistic", l2 = 0.001, scaled_penalty = false}
"""
RANDOM = np.random.default_rng(0)
FEATURES = RANDOM.normal(size=(400, 2)).round(3)
TARGETS = (FEATURES @ [2.0, -1.0] + RANDOM.logistic(size=400) > 0).astype(int)
SLOW = "method.kind=dgd method.learning_rate=0.01"
BIASED = "rounds=200 method.kind=dgd method.learning_rate=0.1 method.late_gradients=drop data.partition=by_label "
BIASED += "inject.kind=bernoulli inject.probability=[0.9,0.0,0.0,0.0]"
# The keys of a simulation, its exit code, and a part of its message.
FAILURES = {
    "diverged": ("method.kind=dgd method.learning_rate=500.0", 1, "It has diverged"),
    "biased": (BIASED, 4, "may be biased"),
    "far gossip": (SLOW, 4, "not converged in its default of 200 rounds"),
    "far without an estimate": ("method.kind=allreduce method.learning_rate=0.01", 4, "--set rounds=2000"),
}
READERS = "predict runs/e t.csv", "score runs/e t.csv", "report runs/e --coefficients c.csv"


@pytest.fixture(autouse=True)
def _files(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    np.savetxt("t.csv", np.column_stack([FEATURES, TARGETS]), "%g", ",", header="a,b,y", comments="")
    Path("e.toml").write_text(EXPERIMENT)


def simulate(keys, *words):
    return main(["simulate", "e.toml", "--ranks", "4", *(f"--set={key}" for key in keys.split()), *words])


def assert_refused(reason, capsys):
    capsys.readouterr()
    for words in READERS:
        assert main(words.split()) == 2
        printed, said = capsys.readouterr()
        assert (printed, said.count("\n"), reason in said, "--allow-failed" in said) == ("", 1, True, True)
    assert not Path("c.csv").exists()
    with pytest.raises(InputError, match="allow_failed=True"):
        goco_mpi.load_model("runs/e")
    assert [main([*words.split(), "--allow-failed"]) for words in READERS] == [0, 0, 0]
    with pytest.warns(UserWarning, match=reason):
        goco_mpi.load_model("runs/e", allow_failed=True)
    assert main(["report", "runs/e"]) == 0


@pytest.mark.parametrize("name", FAILURES)
def test_the_model_of_a_failed_run_is_refused(name, capsys):
    keys, code, reason = FAILURES[name]
    assert simulate(keys) == code
    assert "".join(capsys.readouterr()).count(reason) == 1
    assert (simulate(keys, "--resume"), read_result(Path("runs/e")).success) == (code, False)
    assert_refused(reason, capsys)


@pytest.mark.medium
def test_a_stopped_run_is_refused_until_it_is_resumed(capsys):
    def stop(round_, _):
        Path("runs/e.stop").touch()

    keys = ["inject.kind=delays", "inject.work_s=0.01", "method.kind=dgd", "method.learning_rate=1.0"]
    result = goco_mpi.train("e.toml", overrides=[*keys, "rounds=100000"], out="runs/e", callback=stop)
    assert (result.success, result.exit_code) == (False, 3)
    assert_refused("by the stop file", capsys)
    assert goco_mpi.train("e.toml", overrides=[*keys, f"rounds={result.nit + 5}"], out="runs/e", resume=True).success
    assert main(READERS[0].split()) == 0


@pytest.mark.medium
def test_a_failed_run_keeps_its_code_until_it_gets_more_rounds(capsys):
    words = ["run", "e.toml", "--resume", *(f"--set={key}" for key in SLOW.split())]
    for _ in range(2):  # as the jobs of a chain do
        assert main(words) == 4
        assert capsys.readouterr().err.count("--resume --set rounds=2000") == 1
    assert main([*words, "--set=rounds=2000"]) == 0
    assert read_run(Path("runs/e")).run["result"]["resumed_from"]["rounds"] == [200]


@pytest.mark.parametrize(
    ("keys", "words"),
    [(f"{SLOW} rounds=200", ()), ("rounds=2", ()), (f"{SLOW} stop.time_limit_s=0.05", ("--time",))],
    ids=["gossip", "solver", "time"],
)
def test_a_limit_of_the_user_is_a_success(keys, words):
    assert simulate(keys, *words) == 0
    assert read_result(Path("runs/e")).success
    assert [main(words.split()) for words in READERS] == [0, 0, 0]


@pytest.mark.filterwarnings("ignore:The run has not converged")
@pytest.mark.parametrize("kind", ["dgd", "allreduce"])
def test_default_rounds_pass_only_near_the_optimum(kind):
    def loss(model):
        probabilities = 1.0 / (1.0 + np.exp(-FEATURES @ model.coef_[0] - model.intercept_[0]))
        return log_loss(TARGETS, probabilities) + 0.0005 * np.sum(model.coef_**2)

    best, codes = loss(LogisticRegression(C=2.5, tol=1e-10).fit(FEATURES, TARGETS)), set()
    for rate in 0.03, 0.1, 0.15, 0.2, 0.3, 0.6:
        codes.add(code := simulate(f"method.kind={kind} method.learning_rate={rate}", "--force"))
        excess = loss(goco_mpi.load_model("runs/e", allow_failed=True)) / best - 1.0
        assert excess < 0.005 if code == 0 else excess > 1e-4, (rate, code, excess)
    assert codes == {0, 4}


def test_gossip_near_the_optimum_passes_without_advice(capsys):
    assert simulate("method.kind=dgd method.learning_rate=0.25 method.tolerance=0.001") == 0
    result = read_run(Path("runs/e")).run["result"]
    assert (result["converged"], "warning" in result, "--resume" in capsys.readouterr().out) == (False, False, False)


def test_a_record_without_an_exit_code_is_judged_by_its_facts(capsys):
    simulate(BIASED)
    run = json.loads(Path("runs/e/run.json").read_text())
    del run["result"]["exit_code"]
    run["result"]["problem"] = None
    Path("runs/e/run.json").write_text(json.dumps(run))
    assert_refused("may be biased", capsys)


@pytest.mark.medium
def test_minimize_has_no_success_before_its_goal():
    class Quartic:
        def loss(self, x, shard):
            return float(np.sum((x - shard) ** 4))

        def gradient(self, x, shard, out):
            out[:] = 4.0 * (x - shard) ** 3

    def success(**tables):
        return goco_mpi.minimize(Quartic(), np.zeros(1), shards=[1.0, 2.0], **tables).success

    slow = {"learning_rate": 1e-4}
    assert [success(), success(rounds=2), success(method=slow), success(method=slow, rounds=200)] == [
        True,
        False,
        False,
        True,
    ]


SEPARABLE = """
import numpy as np


class Model:
    def __init__(self, seed):
        self.targets, self.x0 = np.ones(32), np.zeros(1)

    def loss(self, x, rows, weights):
        return weights.sum() * np.logaddexp(0.0, -x[0])

    def gradient(self, x, rows, weights, out, seed):
        return -weights.sum() / (1.0 + np.exp(x))
"""


@pytest.mark.parametrize(("rate", "code"), [(0.2, 0), (0.01, 4)])
def test_an_own_loss_that_only_tends_to_zero_need_not_reach_it(tmp_path, monkeypatch, rate, code):
    monkeypatch.chdir(tmp_path)
    Path("model.py").write_text(SEPARABLE)
    Path("e.toml").write_text(f'model.kind = "model.py:Model"\nmethod.learning_rate = {rate}\n')
    assert main(["simulate", "e.toml", "--ranks", "2"]) == code
