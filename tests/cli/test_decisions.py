"""An experiment of one line gets the decisions of ``goco init``, in each command."""

import json
import tomllib
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from sklearn.datasets import dump_svmlight_file
from sklearn.linear_model import LinearRegression, LogisticRegression, RidgeCV
from sklearn.metrics import log_loss, mean_squared_error

import goco_mpi
from goco_mpi.cli.main import main
from goco_mpi.data import first_look
from goco_mpi.data.decisions import decide

ONE_LINE = 'data = { source = "t.csv", target = "y" }\n'
N_ROWS = 600


@pytest.fixture
def goco(tmp_path, monkeypatch, capsys):
    """A function that runs a command beside ``one.toml``, and returns its output. ``init`` writes ``e.toml``."""
    monkeypatch.chdir(tmp_path)
    Path("one.toml").write_text(ONE_LINE)

    def run(command, code=0):
        assert main(command.split()) == code, capsys.readouterr()
        out, err = capsys.readouterr()
        if command.startswith("init"):
            Path("e.toml").write_text(out)
        return out + err

    return run


def customers(target="classes", seed=0):
    """Return a table with an identifier, a number in small units, an amount, and a row without a target."""
    rng = np.random.default_rng(seed)
    z, noise = rng.normal(size=(2, N_ROWS)), rng.logistic(size=N_ROWS)
    signal = 2.5 * z[0] + z[1]
    targets = {
        "classes": np.where(signal + noise > 0, "yes", "no"),
        "three classes": np.array(["low", "mid", "high"])[np.digitize(signal + noise, [-1, 1])],
        "few prices": 100 + 5 * np.digitize(signal + noise, np.linspace(-4, 4, 7)),
        "prices": (200 + 10 * signal + noise).round(),
    }
    table = pd.DataFrame(
        {
            "customer_id": [f"C{seed}{row:04d}" for row in range(N_ROWS)],
            "small": (0.02 + 0.003 * z[0]).round(6),
            "spent": [f"${value:,.2f}" for value in 5000 + 1000 * z[1]],
            "y": targets[target],
        }
    )
    table.loc[7, "y"] = None
    return table


def as_numbers(table):
    spent = table["spent"].str.replace("[$,]", "", regex=True).astype(float)
    return np.column_stack([(table["small"] - 0.02) / 0.003, (spent - 5000) / 1000])


def recorded(out):
    return json.loads(Path(out, "run.json").read_text())["config"]


def no_look(monkeypatch):
    monkeypatch.setattr(first_look, "look_at", lambda *_: pytest.fail("the rows were examined again"))


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("target", "kind"), [("classes", "logistic"), ("three classes", "softmax"), ("prices", "least_squares")]
)
def test_one_line_gives_the_model_of_init(goco, monkeypatch, target, kind):
    customers(target).to_csv("t.csv", index=False)
    goco("init t.csv --target y")
    text = goco("run one.toml")
    of_dict = goco_mpi.train(tomllib.loads(ONE_LINE))
    no_look(monkeypatch)
    of_init = goco_mpi.train("e.toml")

    assert f"model.kind = '{kind}', as" in text
    assert text.count("'customer_id' is left out") == text.count("These rows are left out") == 1
    config = recorded("runs/one")
    assert (config["model"]["kind"], config["data"]["ignore"]) == (kind, ["customer_id"])
    assert {"model.kind", "model.search", "data.ignore"} <= set(config["decided"])
    np.testing.assert_array_equal(of_dict.x, of_init.x)
    np.testing.assert_array_equal(np.load("runs/one/params.npy")[0], of_init.x)


def test_one_line_predicts_classes_as_well_as_scikit_learn(goco):
    (known := customers()).to_csv("t.csv", index=False)
    goco("run one.toml")
    known, new = known.dropna(), customers(seed=1).dropna()
    ours = goco_mpi.load_model("runs/one").predict_proba(new[["small", "spent"]])
    theirs = LogisticRegression().fit(as_numbers(known), known["y"]).predict_proba(as_numbers(new))
    assert log_loss(new["y"], ours) < 1.02 * log_loss(new["y"], theirs)


def test_whole_prices_are_numbers(goco):
    (known := customers("prices")).to_csv("t.csv", index=False)
    goco("run one.toml")
    known = known.dropna()
    theirs = LinearRegression().fit(as_numbers(known), known["y"]).predict(as_numbers(known))
    np.testing.assert_allclose(goco_mpi.load_model("runs/one").predict(known[["small", "spent"]]), theirs, rtol=1e-6)


@pytest.mark.variants("all")
@pytest.mark.parametrize("command", ["run", "simulate", "check", "plan", "jobscript slurm --nodes 2"])
def test_missing_source_is_refused(goco, command):
    Path("empty.toml").write_text("")
    assert "data.source is missing" in goco(f"{command} empty.toml --set rounds=5", code=2)
    assert not list(Path().glob("runs/*"))


def test_train_refuses_a_missing_source():
    with pytest.raises(goco_mpi.InputError, match=r"data\.source is missing"):
        goco_mpi.train({"rounds": 5})


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("key", "value"),
    [("model.kind", "softmax"), ("model.search", False), ("data.ignore", []), ("data.dtype", "float32")],
)
def test_a_key_overrules_its_decision(goco, key, value):
    customers().to_csv("t.csv", index=False)
    goco(f"run one.toml --set {key}={json.dumps(value)}")
    table, name = key.split(".")
    assert recorded("runs/one")[table][name] == value
    assert key not in recorded("runs/one")["decided"]


def test_rows_without_a_target_can_be_refused(goco):
    customers().to_csv("t.csv", index=False)
    assert "has 1 missing value" in goco("run one.toml --set data.skip_unlabelled=false", code=2)


def test_each_command_has_the_columns_of_the_run(goco):
    customers().to_csv("t.csv", index=False)
    assert f"{N_ROWS - 1} samples, 2 features, 2 labels" in goco("check one.toml")
    assert f"{N_ROWS - 1} rows of 2 features" in goco("shard t.csv store --target y --shards 4")
    goco("simulate one.toml --ranks 2")
    assert list(goco_mpi.load_model("runs/one").feature_names_in_) == ["small", "spent"]


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("command", "method"),
    [
        ("run one.toml --set method.kind=goco --set rounds=150", "goco"),
        ("run one.toml --set rounds=150", "goco"),
        ("simulate one.toml --ranks 2", "allreduce"),  # which only fits the training rows
    ],
)
def test_single_fit_gets_the_penalty_of_init(goco, command, method):
    customers().to_csv("t.csv", index=False)
    goco(f"init t.csv --target y --method {method} --set data.standardize=false")
    chosen = tomllib.loads(Path("e.toml").read_text())["model"]["l2"]
    assert f"model.l2 = {chosen}, as" in goco(command)
    model = recorded("runs/one")["model"]
    assert (model["l2"], model["search"]) == (chosen, False)


@pytest.mark.variants("all")
@pytest.mark.parametrize("tables", [{"data": {"source": "synthetic_classification"}}, {"stop": {"target_loss": 0.5}}])
def test_known_objective_keeps_its_penalty(tables):
    model = decide(goco_mpi.parse_config({"data": {"source": "breast_cancer"}, **tables})).config.model
    assert (model.kind, model.search, model.l2) == ("logistic", False, None)


def test_default_rounds_have_room_for_a_decided_search():
    decided = decide(goco_mpi.parse_config({"data": {"source": "breast_cancer"}})).config
    asked = goco_mpi.parse_config({"model": {"search": True}})
    assert decided.searches
    assert decided.rounds == asked.rounds > goco_mpi.parse_config({}).rounds


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "command",
    ["run one.toml", "run one.toml --set method.kind=goco --set method.preconditioned=false", "simulate one.toml"],
)
def test_resumed_run_keeps_its_decisions(goco, monkeypatch, command):
    customers().to_csv("t.csv", index=False)
    goco(f"{command} --set rounds=3")
    first = recorded("runs/one")
    no_look(monkeypatch)
    goco(f"{command} --set rounds=40 --resume")
    last = recorded("runs/one")
    assert last["rounds"] == 40
    assert (last["model"], last["data"], last["decided"]) == (first["model"], first["data"], first["decided"])


def test_finished_search_stays_finished_without_its_data(goco):
    customers().to_csv("t.csv", index=False)
    goco("run one.toml")
    Path("t.csv").unlink()
    assert "is finished" in goco("run one.toml --resume --set rounds=500")


@pytest.mark.variants("all")
@pytest.mark.parametrize("setting", ["model.l2=0.5", "data.ignore=[]", "model.kind=softmax"])
@pytest.mark.parametrize("is_in_first", [False, True])
def test_resume_refuses_an_added_or_removed_key(goco, setting, is_in_first):
    customers().to_csv("t.csv", index=False)
    goco("run one.toml" + f" --set {setting}" * is_in_first)
    text = goco("run one.toml --resume" + f" --set {setting}" * (not is_in_first), code=2)
    assert f"{setting.partition('=')[0]} was" in text


def test_refused_sample_of_large_files_leaves_the_verdict_to_all_rows(goco, monkeypatch):
    def refusing_samples(*arguments, sample=False, **named):
        assert sample, "one process would read all rows"
        raise goco_mpi.InputError("The sample has a doubt.")

    customers().dropna().to_csv("t.csv", index=False)
    monkeypatch.setattr(first_look, "open_source", refusing_samples)
    monkeypatch.setattr(first_look, "MAX_REREAD_BYTES", 1000)
    assert "doubt. That is from a sample. To let the run judge all rows, set model.kind." in goco("run one.toml", 2)
    assert "a sample of the rows was refused" in goco("run one.toml --set model.kind=logistic")
    assert recorded("runs/one")["model"]["search"] is True


@pytest.mark.variants("all")
@pytest.mark.parametrize(("n_features", "searches"), [(3, False), (100, True)])
def test_wide_svmlight_file_gets_a_search(tmp_path, n_features, searches):
    rows = np.random.default_rng(0).normal(size=(300, n_features))
    dump_svmlight_file(rows, rows[:, 0] + 0.5, source := str(tmp_path / "t.svm"))
    assert decide(goco_mpi.parse_config({"data": {"source": source}})).config.searches == searches


def test_trial_chooses_a_penalty_near_that_of_scikit_learn(goco):
    """Ten of the 200 features matter, so that the best penalty is far from none."""
    rng = np.random.default_rng(0)
    x = rng.normal(size=(2300, 200))
    table = pd.DataFrame(x).add_prefix("x").assign(y=0.3 * x[:, :10].sum(axis=1) + rng.normal(size=len(x)))
    table[:300].to_csv("t.csv", index=False)
    goco("simulate one.toml --ranks 2 --set data.test_fraction=0")
    new = table[300:].drop(columns="y")
    ours, theirs = goco_mpi.load_model("runs/one"), RidgeCV(np.logspace(0, 4, 41)).fit(x[:300], table["y"][:300])
    errors = [mean_squared_error(table["y"][300:], one) for one in (ours.predict(new), theirs.predict(x[300:]))]
    assert errors[0] < 1.05 * errors[1]


@pytest.mark.variants("all")
@pytest.mark.parametrize(("n_rows", "setting"), [(N_ROWS, "model.search=false"), (20, "model.search=true")])
def test_resume_refuses_another_choice_than_that_of_the_trial(goco, n_rows, setting):
    customers("classes" if n_rows == N_ROWS else "prices")[:n_rows].to_csv("t.csv", index=False)
    goco("simulate one.toml --ranks 2 --set data.shards=2")
    assert "model.l2 was" in goco(f"simulate one.toml --ranks 2 --set data.shards=2 --resume --set {setting}", code=2)


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("name", "keys", "kind"),
    [("price", "", "least_squares"), ("claims", "", "poisson"), ("y", "--set data.exposure=small", "poisson")],
)
def test_a_store_gets_the_model_of_its_table(goco, name, keys, kind):
    customers("few prices").rename(columns={"y": name}).to_csv("t.csv", index=False)
    goco(f"shard t.csv store --target {name} --shards 2 {keys}")
    assert decide(goco_mpi.parse_config({"data": {"source": "store"}})).config.model.kind == kind


def test_a_store_takes_a_target_that_suggests_no_model(goco):
    customers().drop(columns="y").to_csv("t.csv", index=False)
    assert f"{N_ROWS} rows of 2 features" in goco("shard t.csv store --target customer_id --shards 2")
