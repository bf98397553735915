"""The keys of an experiment with a model of the user, and the checksum of its files."""

import own_models
import pytest

from goco_mpi import parse_config, read_config
from goco_mpi.config.scaling import scaled
from goco_mpi.config.schema import to_dict
from goco_mpi.errors import InputError


@pytest.fixture
def read(tmp_path):
    own_models.write(tmp_path)
    return lambda *keys: read_config(tmp_path / "e.toml", keys, quiet=True)


def test_own_model_has_goco_by_default(read, tmp_path):
    config = read()
    assert (config.method.kind, config.model.kind) == ("goco", f"{tmp_path / 'net.py'}:build")
    assert parse_config(to_dict(config)) == config


def test_goco_and_its_baselines_have_one_short_max_age(read):
    assert (read().method.max_age, read().method.age_grows, read("method.max_age=9").method.max_age) == (2, False, 9)
    for key in ("placement.replication=1", "method.kind=dgd", "method.kind=qg_momentum"):
        assert read(key).method.max_age == 2
    for key in ("method.late_messages=skip", "method.kind=push_pull", "method.kind=choco"):
        assert read(key).method.max_age == 30
    assert parse_config({"method": {"kind": "goco"}}).method.max_age == 30


@pytest.mark.parametrize("key", ["method.late_messages=use_older", "method.age_grows=false"])
def test_stating_a_default_keeps_the_short_max_age(read, key):
    assert read(key) == read()


def test_model_beside_the_experiment_comes_first(read, tmp_path, monkeypatch):
    (tmp_path / "other").mkdir()
    (tmp_path / "other/net.py").touch()
    monkeypatch.chdir(tmp_path / "other")
    assert read().model.kind == f"{tmp_path / 'net.py'}:build"


def test_reading_an_experiment_does_not_execute_its_model(read, tmp_path):
    (tmp_path / "net.py").write_text(f"open({str(tmp_path / 'executed')!r}, 'w')")
    assert read().model.checksum
    assert not (tmp_path / "executed").exists()


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        (["method.kind=lbfgs"], "'lbfgs' needs the exact gradients"),
        (["method.kind=goco_exact"], "'goco_exact' needs the exact gradients"),
        (["method.kind=allreduce", "method.solver=lbfgs"], "solver = 'lbfgs' needs the exact gradients"),
        (["model.l2=0.1"], "model.l2 needs a built-in model"),
        (["data.source=breast_cancer"], "data.source needs a built-in model"),
        (["data.test_fraction=0.5"], "data.test_fraction needs a built-in model"),
        (["method.preconditioned=true"], "method.preconditioned needs a built-in model"),
        (["record.optimum=true"], "record.optimum needs a built-in model"),
        (["model.kind=missing.py:build"], "'missing.py' of model.kind cannot be read"),
        (["model.kind=net:build"], "FILE.py:FUNCTION"),
        (["model.checksum=other"], "has changed"),
        (["model.arguments.width=inf"], "model.arguments"),
    ],
)
def test_key_that_an_own_model_cannot_follow_is_refused(read, keys, text):
    with pytest.raises(InputError, match=text):
        read(*keys)


def test_built_in_model_takes_no_arguments():
    with pytest.raises(InputError, match=r"model\.arguments and model\.checksum need"):
        parse_config({"model": {"arguments": {"width": 3}}})


@pytest.mark.parametrize(
    ("statement", "edited"),
    [
        ("", "net.py"),
        ("import layers", "layers.py"),
        ("def f():\n    from layers import Block", "layers.py"),
        ("from parts import block", "parts/block.py"),
        ("import parts.block", "parts/__init__.py"),
        ("import parts.block", "parts/inner.py"),
    ],
)
def test_checksum_follows_the_file_and_its_imports(read, tmp_path, statement, edited):
    (tmp_path / "parts").mkdir()
    files = {"net.py": statement, "parts/block.py": "from . import inner", "layers.py": "import net"}
    for name in ("parts/__init__.py", "parts/inner.py", "unrelated.py", *files):
        (tmp_path / name).write_text(files.get(name, ""))
    before = read().model.checksum
    (tmp_path / "unrelated.py").write_text("WIDTH = 2")
    assert read().model.checksum == before
    with (tmp_path / edited).open("a") as file:
        file.write("\nWIDTH = 2\n")
    assert read().model.checksum != before


def test_weak_scaling_keeps_the_rows_per_rank_and_round(read):
    assert scaled(read(), "weak", 4) == {"data.shards": 24}
    assert scaled(read(), "weak", 4, is_simulated=True) == {"data.shards": 24, "simulate.gradient_s": 0.0025}
