"""Methods from outside the package. docs/adding-a-method.md has another one, in code blocks that tests run."""

import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import change_keys, parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core.methods import method_class
from goco_mpi.errors import InputError
from goco_mpi.simulate.simulated_rounds import Simulation

MODULE = """\
from goco_mpi.core.methods.base import Descent
from goco_mpi.core.methods.options import GossipOptions
from goco_mpi.simulate.matrix.matrix_goco import StackedGoco


class Bare(Descent):
    pass


class Own(Bare):
    matrix_form = StackedGoco


class Ending(Descent):
    def end_reason(self, state):
        return "no_progress"


class HalvedOptions(GossipOptions, frozen=True):
    times: int = 1


class Halved(Descent):
    options = HalvedOptions

    def __init__(self, factor=1.0):
        self.factor = factor

    @classmethod
    def from_options(cls, options, topology, seed):
        return cls(0.5**options.times)

    def send(self, state, gradient, step_size, round_, out):
        super().send(state, gradient, self.factor * step_size, round_, out)


class WordOptions(GossipOptions, frozen=True):
    tolerance: str = "none"


class OtherWordOptions(WordOptions, frozen=True):
    pass


class Word(Descent):
    options = WordOptions


class OtherWord(Descent):
    options = OtherWordOptions


NOTHING = 3
"""


@pytest.fixture
def own(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """Return the name of a module of methods that can be imported."""
    (tmp_path / "my_methods.py").write_text(MODULE)
    (tmp_path / "my_broken_methods.py").write_text("1 / 0\n")
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("my_methods", "my_broken_methods"):
        monkeypatch.delitem(sys.modules, name, raising=False)
    return "my_methods"


@pytest.mark.parametrize(
    ("kind", "words"),
    [
        ("my_methods:Ending", "defines end_reason, which the rounds do not call.*Observer"),
        ("nowhere_at_all:X", "cannot be imported: ModuleNotFoundError.*PYTHONPATH"),
        ("my_broken_methods:X", "cannot be imported: ZeroDivisionError"),
        ("my_methods:Missing", "cannot be imported: AttributeError"),
        ("my_methods:", "cannot be imported"),
        (":X", "cannot be imported"),
        ("my_methods:NOTHING", "must be a class derived.*Got 3"),
        ("goco_mpi.core.methods.allreduce:Allreduce", "with exchange = 'gossip'"),
        ("my_methods", "must be one of"),
    ],
)
def test_other_objects_are_refused_in_one_line(own: str, kind: str, words: str) -> None:
    with pytest.raises(InputError, match=words) as refused:
        parse_config({"method": {"kind": kind}})
    assert "\n" not in str(refused.value)


def simulate(method: dict) -> np.ndarray:
    """Return the parameters of four ranks after 20 rounds."""
    tables = {
        "rounds": 20,
        "data": {"source": "synthetic", "shards": 4, "synthetic": {"n_samples": 80, "n_features": 3}},
        "model": {"kind": "least_squares"},
        "placement": {"replication": 1},
    }
    return Simulation(parse_config({**tables, "method": method}), 4).run(lambda round_, x: True)


def test_a_method_is_simulated_with_and_without_a_matrix_form(own: str) -> None:
    config = parse_config({"method": {"kind": f"{own}:Own"}})
    assert isinstance(lay_out(config, 4).method, method_class(f"{own}:Own"))
    assert parse_config(to_dict(config)) == config
    expected = simulate({"kind": "dgd", "preconditioned": False})
    assert (simulate({"kind": f"{own}:Own"}) == expected).all()
    np.testing.assert_allclose(simulate({"kind": f"{own}:Bare"}), expected, rtol=1e-12, atol=1e-14)
    assert np.abs(expected).max() > 1e-2


def test_a_method_has_its_own_options(own: str) -> None:
    found = simulate({"kind": f"{own}:Halved", "times": 2, "learning_rate": 0.2})
    expected = simulate({"kind": "dgd", "learning_rate": 0.05})
    np.testing.assert_allclose(found, expected, rtol=1e-12, atol=1e-14)
    with pytest.raises(InputError, match=r"^method\.times must be a whole number\. Got 'two'\.$"):
        parse_config({"method": {"kind": f"{own}:Halved", "times": "two"}})
    with pytest.raises(InputError, match=r"'method\.time' in \[method\]\. Did you mean times"):
        parse_config({"method": {"kind": f"{own}:Halved", "time": 2}})
    with pytest.raises(
        InputError, match=r"^method\.momentum is no option of this method\. These have it: allreduce, choco, goco"
    ):
        parse_config({"method": {"kind": f"{own}:Own", "momentum": 0.5}})


@pytest.mark.medium
def test_a_method_is_simulated_in_time_and_planned(
    own: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "e.toml").write_text(
        'rounds = 20\n[data]\nsource = "synthetic"\nshards = 4\n[data.synthetic]\nn_samples = 80\nn_features = 3\n'
        f'[model]\nkind = "least_squares"\n[method]\nkind = "{own}:Own"\n'
    )
    assert main(["simulate", "e.toml", "--ranks", "4", "--time", "--quiet"]) == 0
    assert main(["plan", "e.toml", "--ranks", "4"]) == 0
    assert "settings:" in capsys.readouterr().out


@pytest.mark.medium
def test_open_files_of_a_method_are_written_at_exit(tmp_path: Path) -> None:
    (tmp_path / "logged.py").write_text(f"{MODULE}\nlog = open('log.txt', 'w')\nlog.write('imported')\n")
    (tmp_path / "e.toml").write_text('rounds = 2\n[data]\nsource = "digits"\n[method]\nkind = "logged:Halved"\n')
    command = [Path(sys.executable).with_name("goco"), "run", "e.toml"]
    subprocess.run(command, cwd=tmp_path, env={**os.environ, "PYTHONPATH": str(tmp_path)}, check=True, timeout=120)
    assert (tmp_path / "log.txt").read_text() == "imported"


def test_an_own_tolerance_called_auto_stays_when_the_method_changes(own):
    tables = {"method": {"kind": f"{own}:Word", "tolerance": "auto"}}
    assert change_keys(tables, {"method.kind": f"{own}:OtherWord"}) == []
    assert parse_config(tables).method.tolerance == "auto"
