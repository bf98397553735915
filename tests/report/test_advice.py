"""Advice names the keys that the experiment has, and commands that a shell accepts."""

import re
import shlex

import pytest

from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run

EXPERIMENT = """\
rounds = 200
data = {source = "synthetic", shards = 8, synthetic = {n_samples = 100, n_features = 4}}
model = {kind = "least_squares", l2 = 0.1}
record = {optimum = true, every = 1}
"""


@pytest.fixture
def simulate(tmp_path):
    def run(*settings, out="run"):
        (tmp_path / "a.toml").write_text(EXPERIMENT)
        words = [word for setting in settings for word in ("--set", setting)]
        return main(["simulate", str(tmp_path / "a.toml"), "--time", "--ranks", "4", f"--out={tmp_path / out}", *words])

    return run


@pytest.mark.parametrize("rounds", [3, 200], ids=["rises", "diverges"])
@pytest.mark.parametrize(
    ("settings", "advice"),
    [
        (
            ["method.preconditioned=false", "method.learning_rate_scale=1000"],
            "Set method.learning_rate_scale = 1 or less. ",
        ),
        (
            ["method.learning_rate=100", "method.learning_rate_scale=3"],
            "Set method.learning_rate = 10 or less, or leave",
        ),
    ],
)
def test_divergence_advises_on_keys_that_are_set(simulate, capsys, rounds, settings, advice):
    assert simulate(f"rounds={rounds}", *settings) == 1
    said = capsys.readouterr().err
    assert ("diverged" if rounds == 200 else "did not converge") in said
    assert advice in said


@pytest.mark.parametrize("name", ["my run", "it's `a` $b"])
def test_the_command_to_predict_quotes_its_path(simulate, tmp_path, capsys, name):
    assert simulate(out=name) == 0
    file = tmp_path / name / "run.json"
    file.write_text(file.read_text().replace('"simulated": true', '"simulated": false'))
    assert main(["report", str(file.parent)]) == 0
    (command,) = re.findall(r"with (goco predict .*)\.", capsys.readouterr().out)
    assert shlex.split(command) == ["goco", "predict", str(file.parent), "DATA"]


def test_ranks_that_were_mostly_delayed_are_reported(simulate, tmp_path):
    inject = ["inject.kind=delays", "inject.probability=[0.9, 0, 0, 0]", "inject.work_s=0.01", "inject.delay_s=0.2"]
    inject += ["data.partition=in_order", "data.synthetic.heterogeneity=1.0"]  # with similar shards, it does no harm
    plain = "rounds=100", "method.kind=goco", "method.preconditioned=false"
    assert simulate(*plain, "method.rates=stated", *inject) == 4
    assert "set method.rates = 'recent'" in read_run(tmp_path / "run").bias
    assert simulate(*plain, *inject, out="observed") == 0
    assert not read_run(tmp_path / "observed").bias
