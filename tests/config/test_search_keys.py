"""``goco init`` writes ``model.search`` for wide data, and a penalty or a method of a script replaces it."""

import json
import re
import tomllib
from dataclasses import replace
from pathlib import Path

import jsonschema
import numpy as np
import pandas as pd
import pytest
from sklearn.datasets import dump_svmlight_file

from goco_mpi import parse_config, train
from goco_mpi.cli.main import main
from goco_mpi.config.json_schema import json_schema
from goco_mpi.config.reading import is_replaced_by_name, read_config, recorded_config
from goco_mpi.config.schema import DataConfig, to_dict
from goco_mpi.data.first_look import look_at
from goco_mpi.record.run_directory import read_run

RNG, N_ROWS = np.random.default_rng(0), 300
SHOP, X = RNG.integers(80, size=N_ROWS), RNG.standard_normal(N_ROWS)
SCORE = X + 0.3 * RNG.standard_normal(80)[SHOP] + RNG.standard_normal(N_ROWS)
TARGETS = {"logistic": np.where(SCORE > 0.0, "yes", "no"), "least_squares": SCORE, "poisson": RNG.poisson(2.0, N_ROWS)}
LIMITS = ("method.kind=lbfgs", "rounds=5", "stop.target_loss=0.0", "stop.time_limit_s=9", "record.optimum=true")
"""They only replace the search before edition 3."""


@pytest.fixture
def init(tmp_path, monkeypatch, capsys):
    """A function that writes the experiment ``wide.toml`` for a kind of model, and returns its text."""
    monkeypatch.chdir(tmp_path)

    def written(kind="logistic", *options, n_shops=80):
        shops = [f"shop {shop % n_shops}" for shop in SHOP]
        pd.DataFrame({"shop": shops, "x": X, "y": TARGETS[kind]}).to_csv("wide.csv", index=False)
        capsys.readouterr()
        assert main(["init", "wide.csv", "--model", kind, *options]) == 0
        Path("wide.toml").write_text(text := capsys.readouterr().out)
        return text

    return written


def without_key(text):
    return re.sub(r"(?m)^search = .*\n", "", text)


@pytest.mark.medium
def test_init_only_adds_one_key_for_wide_tables(init):
    def keys(text):
        return [line.partition("#")[0] for line in text.splitlines() if not line.startswith("#")]

    narrow, wide = init("least_squares", n_shops=2), init("least_squares")
    assert keys(without_key(wide)) == keys(narrow) != keys(wide)
    assert read_config("wide.toml").searches
    jsonschema.validate(tomllib.loads(wide), json_schema())


@pytest.mark.parametrize("method", ["lbfgs", "goco_exact", "dgd"])
def test_init_with_another_method_writes_no_search(init, method):
    assert ("search" in tomllib.loads(init("logistic", "--method", method))["model"]) == (method == "lbfgs")


@pytest.mark.variants(2)
@pytest.mark.parametrize("method", ["goco", "dgd"])
@pytest.mark.parametrize("kind", ["logistic", "least_squares"])
def test_init_chooses_the_penalty_for_another_method(init, kind, method):
    """The effects of the shops have the variance 0.09, beside noise of 1: a weight of about 10 is best."""
    tables = tomllib.loads(init(kind, "--method", method))
    jsonschema.validate(tables, json_schema())
    config = read_config("wide.toml")
    assert config.model.l2 == tables["model"]["searched_l2"]
    assert 2.0 < config.model.l2 * N_ROWS < (300.0 if config.data.standardize else 50.0)
    assert recorded_config(to_dict(config)) == config
    assert ("searched_l2" in init(kind, "--method", method, n_shops=2)) == ("search =" in init(kind, n_shops=2))


@pytest.mark.parametrize("kind", ["logistic", "least_squares"])
def test_any_other_penalty_replaces_the_chosen_one(init, kind):
    text = init(kind, "--method", "goco")
    Path("plain.toml").write_text(plain := re.sub(r"(?m)^searched_l2 = .*\n", "", text))
    for settings in (["model.l2=0.0"], ["model.l2=0.5"], ["method.kind=lbfgs", "model.search=true"]):
        assert read_config("wide.toml", settings) == read_config("plain.toml", settings)
    for name, content in (("wide.toml", text), ("plain.toml", plain)):
        Path(name).write_text(re.sub(r"(?m)^(# )?l2 = .*$", "l2 = 0.5", content))
    assert read_config("wide.toml") == read_config("plain.toml")
    assert read_config("wide.toml").model.l2 == 0.5


def test_the_chosen_penalty_of_counts_belongs_to_their_model(init):
    model = tomllib.loads(init("poisson", "--method", "goco"))["model"]
    assert read_config("wide.toml").model.l2 == model["l2"] == model["searched_l2"]
    assert read_config("wide.toml", ["model.kind=tweedie"]).model.l2 is None
    assert read_config("wide.toml", ["model.kind=tweedie", "model.l2=0.5"]).model.l2 == 0.5


@pytest.mark.parametrize(("settings", "is_named"), [([], True), (["--set", "model.l2=0"], False)])
def test_a_run_names_the_chosen_penalty(init, capsys, settings, is_named):
    init("least_squares", "--method", "goco")
    assert main(["simulate", "wide.toml", "--ranks", "2", "--out", "run", "--set", "rounds=2", *settings]) == 0
    assert ("as goco init has chosen" in "".join(capsys.readouterr())) == is_named


@pytest.mark.parametrize("method", ["goco", "lbfgs"])
def test_a_script_can_append_its_own_stop_table(init, method):
    Path("own.toml").write_text(init("least_squares", "--method", method, n_shops=2) + "\n[stop]\ntime_limit_s = 600")
    assert read_config("own.toml").stop.time_limit_s == 600


@pytest.mark.parametrize(("placement", "kept"), [("cyclic", None), ("uncoded", None), ("pairwise_balanced", 2)])
def test_set_drops_the_nodes_that_a_placement_ignores(init, placement, kept):
    Path("own.toml").write_text(init() + "\n[placement]\nranks_per_node = 2")
    config = read_config("own.toml", ["method.kind=goco", f"placement.kind={placement}"])
    assert config.placement.ranks_per_node == kept


def test_svmlight_files_are_wide_too(tmp_path):
    dump_svmlight_file(np.eye(80)[SHOP], SCORE > 0.0, source := str(tmp_path / "wide.svm"))
    found = look_at(DataConfig(source=source))
    assert found.needs_search
    # A sample of a large file: a few categories do not make it wide, and many that keep growing do.
    assert not replace(found, n_samples=100_000, n_features=5_000, left_out=0.99).needs_search
    assert replace(found, n_samples=100_000, n_features=100_000, left_out=0.99).needs_search
    images = replace(found, n_samples=60_000, n_features=784, left_out=0.0, model="softmax")
    assert [replace(images, labels=tuple("abcdefghij"[:n])).needs_search for n in (2, 10)] == [False, True]


@pytest.mark.parametrize("kind", ["logistic", "least_squares"])
@pytest.mark.parametrize(
    "setting",
    [
        *("model.l2=0.01", "model.l2=0.0", "model.l1=0.01", "model.l1=0", "model.positive=true", "method.kind=goco"),
        *("method.learning_rate=0.1", "topology.kind=ring", "path.penalty=l2", "path.penalty=l1"),
        *LIMITS,
    ],
)
def test_set_means_what_it_does_without_the_search(init, kind, setting):
    Path("plain.toml").write_text(without_key(init(kind)))
    assert read_config("wide.toml", [setting]).searches == (setting in LIMITS)
    settings = [setting, *["edition=2"] * (setting in LIMITS)]
    config, plain = (to_dict(read_config(name, settings)) for name in ("wide.toml", "plain.toml"))
    assert to_dict(recorded_config(config)) == config
    assert config["model"].pop("search") is not True and plain["model"].pop("search") is False
    assert config == plain


@pytest.mark.parametrize(
    ("kind", "pattern", "replacement"),
    [
        ("logistic", r"# l2 = ", "l2 = "),
        ("logistic", r"# l2 = .*", "l2 = 0.0"),
        ("logistic", r"(?m)^.*l2.*$", "l2 = 0.5"),
        ("least_squares", r"l2 = 0\.0", "l2 = 0.5"),
        ("least_squares", r"l2 = .*", "l2 = 0"),
        ("logistic", r"\Z", '[path]\npenalty = "l2"\n'),
        ("logistic", r"\Z", '[method]\nkind = "goco"\n'),
        ("poisson", r"l2 = 0\.0", "l2 = 0.5"),
    ],
)
def test_edited_text_means_what_it_does_without_the_search(init, kind, pattern, replacement):
    text = re.sub(pattern, replacement, init(kind))
    assert parse_config(tomllib.loads(text)) == parse_config(tomllib.loads(without_key(text)))


def test_checked_experiment_searches_until_it_gets_a_penalty(init):
    init()
    config = read_config("wide.toml", ["method.tolerance=1e-3", "seed=1"])
    tables = to_dict(config)
    assert config.searches and parse_config(tables) == config and config.method.tolerance == 1e-3
    tables["model"]["l2"] = 0.5
    assert train(tables, out="run").path is None
    assert read_config("wide.toml", ["rounds=500", "model.search=true"]).searches


def test_check_describes_the_search_or_why_there_is_none(init, capsys):
    init()
    assert main(["check", "wide.toml"]) == 0
    assert "l2 chosen on held-out training samples" in capsys.readouterr().out
    assert main(["check", "wide.toml", "--set", "rounds=5", "--set", "edition=2"]) == 0
    assert re.search(r"(?s)l2 = 0\.00\d.*model.search chooses no penalty", capsys.readouterr().out)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "table", ["[topology]", '[placement]\nkind = "pairwise_balanced"', "[inject]\nmessage_loss = 0.0"]
)
def test_an_automatic_tolerance_goes_with_tables_that_suggest_gossip(tmp_path, table):
    """The files of a sweep have all tables."""
    path = tmp_path / "member.toml"
    path.write_text(f'[data]\nsource = "diabetes"\n[method]\nkind = "lbfgs"\ntolerance = "auto"\n{table}\n')
    assert not is_replaced_by_name(path)


@pytest.mark.variants("all")
@pytest.mark.parametrize("change", ["method.kind=goco", "topology.kind=ring", "method.learning_rate=0.1"])
def test_an_automatic_tolerance_is_dropped_with_its_method(tmp_path, capsys, change):
    path = tmp_path / "e.toml"
    path.write_text('[data]\nsource = "diabetes"\n[method]\ntolerance = "auto"\n')
    assert read_config(path, ["method.kind=lbfgs", "rounds=5"]).method.tolerance == "auto"
    method = read_config(path, [change]).method
    assert (method.kind, method.tolerance) == ("goco", None)
    assert capsys.readouterr().err == "goco: not used with --set: method.tolerance.\n"


@pytest.mark.medium
@pytest.mark.parametrize("options", [[], ["--time"]])
def test_simulation_has_the_default_penalty(init, capsys, options):
    Path("plain.toml").write_text(without_key(init()))
    for name in ("plain", "wide"):
        assert main(["simulate", f"{name}.toml", "--ranks", "2", *options]) == 0
    assert capsys.readouterr().err.count("model.search needs goco run") == 1
    wide, plain = (read_run(Path("runs", name)).run for name in ("wide", "plain"))
    assert wide["config"] == plain["config"] and wide["result"]["loss"] == plain["result"]["loss"]


@pytest.mark.medium
def test_plan_is_that_without_the_search(init, capsys):
    Path("plain.toml").write_text(without_key(init()))
    plans = []
    for name in ("plain", "wide"):
        assert main(["plan", f"{name}.toml", "--ranks", "2", "--json"]) == 0
        plans.append(json.loads(capsys.readouterr().out))
    assert plans[0] == plans[1]


@pytest.mark.medium
def test_sweep_compares_one_objective(init):
    init()
    Path("sweep.toml").write_text('ranks = 2\nbase = "wide.toml"\n[grid]\nseed = [0]\n')
    assert main(["sweep", "sweep.toml", "--out", "swept"]) == 0
    (path,) = Path("swept").rglob("run.json")
    run = read_run(path.parent).run
    assert run["config"]["model"]["search"] is False and "path" not in run["result"]
