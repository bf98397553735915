"""From data to a first experiment: ``goco init``, ``goco check`` and ``goco schema``."""

import json
import tomllib
from pathlib import Path

import jsonschema
import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.config.json_schema import json_schema
from goco_mpi.config.reading import parse_config
from goco_mpi.core.methods import method_kinds

ROWS = np.random.default_rng(0).standard_normal((60, 2))
TABLES = {
    "words": ("a,b,kind\n", ["x", "y", "z"] * 20, ("kind", "softmax")),
    "two numbers": ("Target,a,b\n", [3, 5] * 30, ("Target", "logistic")),
    "quantities": ("a,price,b\n", ROWS[:, 0], ("b", "least_squares")),
    "counts": ("a,b,count\n", range(60), ("count", "least_squares")),
}


@pytest.mark.parametrize("name", TABLES)
def test_init_writes_an_experiment_that_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], name: str
) -> None:
    monkeypatch.chdir(tmp_path)
    header, values, (target, kind) = TABLES[name]
    others = iter(100 * ROWS.T)
    columns = [values if column == target else next(others) for column in header.strip().split(",")]
    lines = [",".join(map(str, line)) for line in zip(*columns, strict=True)]
    Path("data.csv").write_text(header + "\n".join(lines) + "\n")
    assert main(["init", "data.csv"]) == 0
    written = capsys.readouterr().out
    config = parse_config(tomllib.loads(written))
    assert (config.data.target, config.model.kind) == (target, kind)
    Path("data.toml").write_text(written)
    assert main(["check", "data.toml", "--ranks", "3"]) == 0
    assert "data.toml is ready for 3 ranks" in capsys.readouterr().out
    assert main(["run", "data.toml"]) == 0
    assert "converged after" in capsys.readouterr().out


@pytest.mark.medium
def test_check_says_how_many_ranks_can_fail(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("many.toml").write_text(
        '[data]\nsource = "synthetic_regression"\n[data.synthetic]\nn_samples = 9999\n[model]\nkind = "least_squares"\n'
    )
    odds = ((2, 2, "one rank", "0.01 %"), (1024, 3, "several", "0.72 %"))  # 1 % of 1 %; 7168 triples of ranks
    for n_ranks, copies, late, chance in odds:
        assert main(["check", "many.toml", "--ranks", str(n_ranks)]) == 0
        printed = capsys.readouterr().out
        assert f"each on {copies} ranks, as {late}" in printed
        assert f"any {copies - 1} rank" in printed
        assert printed.count(f"if each fails with 1 % probability, the run loses a shard with {chance}") == 1


def test_check_names_injected_slowness_and_idle_ranks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("x.toml").write_text('[data]\nsource = "digits"\nshards = 2\n[inject]\nkind = "slow"\nranks = [1, 2]\n')
    assert main(["check", "x.toml", "--ranks", "8"]) == 0
    out = capsys.readouterr().out
    assert "[inject] makes ranks 1, 2 10 times slower" in out
    assert "4 of 8 ranks have no data" in out
    assert main(["check", "x.toml", "--set", "rounds=0"]) == 2


def test_schema_describes_all_keys_of_all_methods(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["schema"]) == 0
    schema = json.loads(capsys.readouterr().out)
    assert schema == json.loads(json.dumps(json_schema()))
    variants = schema["$defs"]["MethodOptions"]["anyOf"]
    assert [variant["title"] for variant in variants] == [*method_kinds(), "module:CLASS"]
    for table in [schema, *schema["$defs"].values(), *variants]:
        for name, key in table.get("properties", {}).items():
            assert name == "kind" or "$ref" in key or key["description"]


@pytest.mark.medium
def test_schema_accepts_an_experiment_and_refuses_a_wrong_one() -> None:
    schema = json_schema()
    jsonschema.Draft202012Validator.check_schema(schema)
    checked = jsonschema.Draft202012Validator(schema)
    good = {"rounds": 5, "data": {"source": "digits"}, "method": {"kind": "goco", "max_age": 3}}
    for method in (good["method"], {"learning_rate": 0.1}, {"kind": "mine:Method", "option": 1}):
        checked.validate({**good, "method": method})
    for bad in ({"round": 5}, {"method": {"kind": "lbfgs", "max_age": 3}}, {"data": {"test_fraction": 2}}):
        assert not checked.is_valid(bad)


def test_init_warns_of_columns_that_identify_rows(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "data.csv").write_text("id,paid,customer_id,PassengerId,y\n1,2,3,4,0\n2,5,4,5,1\n")
    assert main(["init", str(tmp_path / "data.csv")]) == 0
    warned = [line.split("'")[1] for line in capsys.readouterr().err.splitlines()]
    assert warned == ["id", "customer_id", "PassengerId"]
