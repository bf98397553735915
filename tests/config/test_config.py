"""The experiment file: its keys, wrong values, and changes by --set."""

import json
import math
import re
from pathlib import Path

import msgspec
import networkx as nx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from goco_mpi.config import schema
from goco_mpi.config.data_source import BUILT_IN
from goco_mpi.config.keys import keys_of, value_of
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import RunConfig, parse_config, read_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core.methods import method_class, method_kinds
from goco_mpi.core.methods.goco import GocoOptions
from goco_mpi.errors import InputError

ROOT = Path(__file__).parents[2]
EXAMPLES = sorted((ROOT / "examples").glob("*.toml"))
INF, NAN = math.inf, math.nan


def nested(key, value):
    *tables, last = key.split(".")
    raw = {last: value}
    for table in reversed(tables):
        raw = {table: raw}
    return raw


def refusal(raw):
    """Return the error, of one line, with which an experiment is refused."""
    with pytest.raises(InputError) as refused:
        parse_config(raw)
    assert "\n" not in str(refused.value)
    return str(refused.value)


def test_an_empty_experiment_is_all_defaults():
    data = schema.DataConfig(partition="in_order")  # which depends on the method
    rounds = schema.ROUNDS_OF_FIT + schema.ROUNDS_OF_SCORE + schema.ROUNDS_OF_FIT
    assert parse_config({}) == schema.replace(RunConfig(), data=data, rounds=rounds, decided=("rounds",))


@pytest.mark.parametrize("path", EXAMPLES, ids=lambda path: path.stem)
def test_example_parses(path):
    assert isinstance(read_config(path), RunConfig)


def test_there_are_examples():
    assert "quickstart" in [path.stem for path in EXAMPLES]


def test_values_are_read_into_their_tables():
    raw = {
        "seed": 3,
        "rounds": 7,
        "data": {"source": "diabetes", "shards": 4},
        "topology": {"kind": "edges", "edges": [[0, 1], [1, 2]]},
        "inject": {"kind": "slow", "ranks": [1, 2], "factor": 4},
        "method": {"learning_rate": 0.5, "decay_rounds": 10},
    }
    config = parse_config(raw)
    assert (config.seed, config.rounds, config.data.source, config.data.shards) == (3, 7, "diabetes", 4)
    assert config.topology.edges == ((0, 1), (1, 2))
    assert config.inject.ranks == (1, 2)
    assert config.method == GocoOptions(kind="goco", learning_rate=0.5, decay_rounds=10.0, age_grows=True)


# Each: key, value, the rule that the message must state, the value as the message must show it.
WRONG = [
    ("seed", -1, "must be at least 0", "Got -1"),
    ("seed", 2**63, "must be at least 0 and at most 9223372036854775807", "Got 9223372036854775808"),
    ("seed", "x", "must be a whole number", "Got 'x'"),
    ("rounds", 0, "must be at least 1", "Got 0"),
    ("rounds", 10**400, "must be at least 1 and at most", "Got 1"),
    ("rounds", 5.5, "must be a whole number", "Got 5.5"),
    ("rounds", True, "must be a whole number", "Got True"),
    ("data", 3, "must be a table", "Got 3"),
    ("data.partition", "random", "must be one of iid, by_label, in_order, dirichlet", "Got 'random'"),
    ("data.partition", "dirichlet:0", "must have a number above 0", "Got 'dirichlet:0'"),
    ("data.partition", "dirichlet_equal:0", "must have a number above 0", "Got 'dirichlet_equal:0'"),
    ("data.partition", "dirichlet:much", "must have a number above 0", "Got 'dirichlet:much'"),
    ("data.partition", "column:", "must be one of", "Got 'column:'"),
    ("data.dtype", "float16", "must be one of float64, float32", "Got 'float16'"),
    ("data.shards", 0, "must be at least 1", "Got 0"),
    ("data.synthetic.n_samples", 0, "must be at least 1", "Got 0"),
    ("data.synthetic.n_features", -5, "must be at least 1", "Got -5"),
    ("data.synthetic.n_classes", 1, "must be at least 2", "Got 1"),
    ("data.synthetic.density", 0.0, "must be above 0 and at most 1", "Got 0"),
    ("data.synthetic.density", NAN, "must be above 0 and at most 1", "Got nan"),
    ("data.synthetic.condition_number", 0.5, "must be at least 1", "Got 0.5"),
    ("data.synthetic.noise", -1.0, "must be at least 0 and finite", "Got -1"),
    ("data.synthetic.noise", NAN, "must be at least 0 and finite", "Got nan"),
    ("data.synthetic.heterogeneity", INF, "must be at least 0 and finite", "Got inf"),
    ("data.test_fraction", 1.0, "must be at least 0 and below 1", "Got 1"),
    ("data.test_fraction", -0.1, "must be at least 0 and below 1", "Got -0.1"),
    ("data.test_fraction", NAN, "must be at least 0 and below 1", "Got nan"),
    ("data.standardize", 1, "must be true or false", "Got 1"),
    ("model.kind", "hinge", "must be one of auto, least_squares, logistic, softmax", "Got 'hinge'"),
    ("model.l2", -1e-3, "must be at least 0 and finite", "Got -0.001"),
    ("model.l2", "small", "must be a number", "Got 'small'"),
    ("topology.kind", "line", "must be one of ring,", "Got 'line'"),
    ("topology.edges", [[0, 1], ["a", 1]], "must be a whole number", "Got 'a'"),
    ("topology.edges", 3, "must be a list", "Got 3"),
    ("placement.kind", "striped", "must be one of pairwise_balanced,", "Got 'striped'"),
    ("placement.replication", 2.5, "must be a whole number", "Got 2.5"),
    ("method.kind", "sgd", "must be one of allreduce, ", "Got 'sgd'"),
    ("method.mixing_matrix", "max", "must be one of metropolis,", "Got 'max'"),
    ("method.late_gradients", "ignore", "must be one of drop, partial, reuse, wait", "Got 'ignore'"),
    ("method.late_messages", "sums", "must be one of use_older, skip, pairwise", "Got 'sums'"),
    ("method.late_messages", 3, "must be a text", "Got 3"),
    ("method.rates", "measured", "must be one of stated, counted, recent, live", "Got 'measured'"),
    ("method.weights", "recent", "must be one of mean_rate, own_rate, coverage, equal", "Got 'recent'"),
    ("method.batch_size", 0, "must be at least 1", "Got 0"),
    ("method.max_age", -1, "must be at least 0", "Got -1"),
    ("method.learning_rate", 0.0, "must be above 0 and finite", "Got 0"),
    ("method.learning_rate", INF, "must be above 0 and finite", "Got inf"),
    ("method.learning_rate", NAN, "must be above 0 and finite", "Got nan"),
    ("method.learning_rate", "big", "must be a number", "Got 'big'"),
    ("method.decay_rounds", -1.0, "must be above 0 and finite", "Got -1"),
    ("method.learning_rate_scale", 0.0, "must be above 0 and finite", "Got 0"),
    ("method.gradient_deadline_s", "soon", "must be a number", "Got 'soon'"),
    ("method.gradient_deadline_s", -1.0, "must be at least 0", "Got -1.0"),
    ("method.message_deadline_s", NAN, "must be at least 0", "Got nan"),
    ("method.message_deadline_s", [], "must be a number", "Got []"),
    ("stop.on_lost_shard", "hope", "must be one of stop, continue", "Got 'hope'"),
    ("stop.shutdown_s", INF, "must be above 0 and finite", "Got inf"),
    ("inject.kind", "lazy", "must be one of none, slow,", "Got 'lazy'"),
    ("inject.distribution", "normal", "must be one of exponential, pareto, constant", "Got 'normal'"),
    ("inject.factor", 0.5, "must be at least 1 and finite", "Got 0.5"),
    ("inject.factor", INF, "must be at least 1 and finite", "Got inf"),
    ("inject.factor", NAN, "must be at least 1 and finite", "Got nan"),
    ("inject.work_s", -1.0, "must be at least 0 and finite", "Got -1"),
    ("inject.delay_s", INF, "must be at least 0 and finite", "Got inf"),
    ("inject.ranks", ["a"], "must be a whole number", "Got 'a'"),
    ("inject.ranks", 3, "must be a list", "Got 3"),
    ("inject.probability", "often", "must be a number or a list", "Got 'often'"),
    ("inject.probability", [0.1, "a"], "must be a number", "Got 'a'"),
    ("inject.message_loss", [[0.1]], "must be a number", "Got [0.1]"),
    ("record.every", 0, "must be at least 1", "Got 0"),
    ("record.optimum", "yes", "must be true or false", "Got 'yes'"),
    ("checkpoint.every", 0, "must be at least 1", "Got 0"),
    ("checkpoint.every_s", INF, "must be above 0 and finite", "Got inf"),
]


@pytest.mark.parametrize(("key", "value", "rule", "shown"), WRONG, ids=[f"{w[0]}={w[1]!r:.20}" for w in WRONG])
def test_errors_have_key_rule_and_value(key, value, rule, shown):
    message = refusal(nested(key, value))
    assert message.startswith(key)
    assert rule in message
    assert shown in message


METHOD_VALUES = [
    ("goco", "momentum", 1.0, "must be at least 0 and below 1"),
    ("qg_momentum", "momentum", 1.0, "must be above 0 and below 1"),
    ("qg_momentum", "momentum", NAN, "must be above 0 and below 1"),
    ("choco", "compression", "zip", "must be one of quantize, top_k, random_k"),
    ("choco", "compression_ratio", 0.0, "must be above 0 and at most 1"),
    ("choco", "compression_bits", 3, "must be one of 2, 4, 8, 16"),
    ("choco", "consensus_step", 1.5, "must be above 0 and at most 1"),
    ("chebyshev", "gossip_rounds", 0, "must be at least 1"),
    ("allreduce", "solver", "newton", "must be one of descent, lbfgs"),
    ("push_pull", "late_gradients", "partial", "must be one of drop, reuse, wait"),
    ("exact_diffusion", "late_gradients", "partial", "must be one of drop, reuse, wait"),
]


@pytest.mark.parametrize(("kind", "key", "value", "rule"), METHOD_VALUES)
def test_wrong_options_of_a_method_are_refused(kind, key, value, rule):
    message = refusal({"method": {"kind": kind, key: value}})
    assert message.startswith(f"method.{key} {rule}")
    assert message.endswith(f"Got {value!r}.")


def test_an_edge_has_two_ranks():
    message = refusal(nested("topology.edges", [[0, 1, 2]]))
    assert message.startswith("topology.edges[0]")
    assert "2" in message.split("Got")[0].removeprefix("topology.edges[0]")


def test_heterogeneous_shards_must_not_be_mixed_again():
    data = {"source": "synthetic", "synthetic": {"heterogeneity": 1.0}}
    message = refusal({"data": data, "method": {"kind": "goco"}})
    assert "data.synthetic.heterogeneity" in message
    assert "'in_order'" in message
    parse_config({"data": {**data, "partition": "in_order"}})


@pytest.mark.parametrize(
    ("raw", "key", "near"),
    [
        ({"round": 5}, "'round' at the top level", "rounds"),
        ({"injekt": {}}, "'injekt' at the top level", "inject"),
        ({"data": {"shard": 3}}, "'data.shard' in [data]", "shards"),
        ({"data": {"synthetic": {"samples": 3}}}, "'data.synthetic.samples' in [data.synthetic]", "n_samples"),
        ({"method": {"wieghts": "equal"}}, "'method.wieghts' in [method]", "weights"),
    ],
)
def test_an_unknown_key_is_refused_with_similar_ones(raw, key, near):
    message = refusal(raw)
    assert key in message
    assert near in message.partition("Did you mean")[2]


def test_a_key_that_is_not_text_is_unknown():
    assert refusal({1: 2}).startswith("Unknown key '1' at the top level. Known keys: ")


def test_without_similar_keys_all_are_listed():
    message = refusal({"record": {"qqq": 1}})
    assert "Known keys: every, optimum" in message


PLAIN = st.one_of(
    st.none(), st.booleans(), st.integers(-3, 9), st.floats(), st.sampled_from(["auto", "inf", "wait", "ring", "a\nb"])
)
VALUES_OF_KEYS = st.one_of(PLAIN, st.lists(PLAIN, max_size=2), st.lists(st.lists(PLAIN, max_size=3), max_size=2))
ALL_KEYS = list(dict.fromkeys(key for kind in method_kinds() for key in keys_of(method_class(kind).options)))


@settings(max_examples=200, deadline=None)
@given(st.sampled_from(ALL_KEYS), VALUES_OF_KEYS)
def test_any_value_is_accepted_or_refused_naming_its_key(key, value):
    try:
        parse_config(nested(key, value))
    except InputError as error:
        assert "\n" not in str(error)
        table, _, name = key.rpartition(".")
        # A value may break a rule between two keys; the message then names the table's other one.
        assert key in str(error) or f"{table}." in str(error)
        assert len(str(error)) > len(name) + 10


def write(tmp_path, text):
    path = tmp_path / "experiment.toml"
    path.write_text(text)
    return path


@pytest.mark.parametrize(
    ("override", "key", "value"),
    [
        ("rounds=9", "rounds", 9),
        ("method.kind=dgd", "method.kind", "dgd"),
        ('method.kind="dgd"', "method.kind", "dgd"),
        (" model.l2 = 0.5 ", "model.l2", 0.5),
        ("checkpoint.every=5", "checkpoint.every", 5),
        ("data.standardize=true", "data.standardize", True),
        ("method.gradient_deadline_s=inf", "method.gradient_deadline_s", INF),
        ("method.message_deadline_s=0.5", "method.message_deadline_s", 0.5),
        ("data.source=a=b.npz", "data.source", "a=b.npz"),
    ],
)
def test_override_replaces_the_value_of_the_file(tmp_path, override, key, value):
    path = write(tmp_path, "rounds = 3\n[method]\nkind = 'goco'\n")
    found = value_of(read_config(path, [override]), key)
    assert found == value
    assert type(found) is type(value)


def test_the_last_override_of_a_key_counts(tmp_path):
    assert read_config(write(tmp_path, ""), ["rounds=3", "rounds=4"]).rounds == 4


@pytest.mark.parametrize(
    ("override", "message"),
    [
        ("rounds", "--set takes key=value, such as method.kind=dgd. Got 'rounds'"),
        ("=3", "--set takes key=value"),
        ("rounds.x=3", "'rounds' is a value, not a table"),
        ("method=3", "method must be a table. Got 3"),
        ("roundz=3", "Did you mean rounds"),
        ("rounds=many", "rounds must be a whole number. Got 'many'"),
        ("rounds=", "rounds must be a whole number. Got ''"),
    ],
)
def test_a_wrong_override_is_refused(tmp_path, override, message):
    with pytest.raises(InputError) as refused:
        read_config(write(tmp_path, "rounds = 3\n"), [override])
    assert message in str(refused.value)
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize("content", [b"rounds = \n", b"[data\n", b"rounds = 1\nrounds = 2\n", b"\xff\xfe"])
def test_a_file_that_is_no_toml_is_refused_by_name(tmp_path, content):
    path = tmp_path / "experiment.toml"
    path.write_bytes(content)
    with pytest.raises(InputError, match="is not valid TOML") as refused:
        read_config(path)
    assert repr(str(path)) in str(refused.value)
    assert "\n" not in str(refused.value)


def test_an_empty_file_is_refused(tmp_path):
    (tmp_path / "x.toml").write_text("# nothing\n")
    with pytest.raises(InputError, match="goco init DATA writes one"):
        read_config(tmp_path / "x.toml")
    assert read_config(tmp_path / "x.toml", ["rounds=5"]).rounds == 5


def test_a_missing_file_and_a_directory_are_refused_by_name(tmp_path):
    for path in (tmp_path / "gone.toml", tmp_path):
        with pytest.raises(InputError, match="cannot be read") as refused:
            read_config(path)
        assert repr(str(path)) in str(refused.value)


def test_a_data_path_is_looked_up_beside_the_experiment_file(tmp_path, monkeypatch):
    home = tmp_path / "home"
    (home / "sub").mkdir(parents=True)
    (home / "sub" / "data.npy").touch()
    (home / "sub" / "targets.npy").touch()
    path = write(home, "[data]\nsource = 'sub/data.npy'\ntarget = 'sub/targets.npy'\n")
    elsewhere = tmp_path / "elsewhere"
    elsewhere.mkdir()
    monkeypatch.chdir(elsewhere)
    data = read_config(path).data
    assert (data.source, data.target) == (str(home / "sub/data.npy"), str(home / "sub/targets.npy"))


@pytest.mark.parametrize("name", BUILT_IN)
def test_file_named_like_a_bundled_set_does_not_shadow_it(tmp_path, monkeypatch, name):
    home = tmp_path / "home"
    (home / name).mkdir(parents=True)
    path = write(home, f"[data]\nsource = '{name}'\n")
    monkeypatch.chdir(tmp_path)
    assert read_config(path).data.source == name


def test_source_too_long_for_a_file_name_reaches_the_reader(tmp_path):
    path = write(tmp_path, f"[data]\nsource = '{'x' * 300}'\n")
    try:
        assert read_config(path).data.source == "x" * 300
    except InputError as error:
        assert "data.source" in str(error)


def test_uncoded_methods_have_one_copy_of_each_shard():
    for kind in ("dgd", "allreduce"):
        config = parse_config({"method": {"kind": kind}, "placement": {"replication": 1}})
        assert (config.placement.kind, config.placement.replication) == ("uncoded", 1)
        with pytest.raises(InputError, match=r"placement\.replication has no effect with method\.kind = '" + kind):
            parse_config({"method": {"kind": kind}, "placement": {"replication": 3}})
    config = parse_config({"placement": {"kind": "uncoded", "replication": 3}})
    assert config.placement.replication == 1


def test_methods_that_wait_have_no_deadlines():
    waiting = parse_config({"method": {"late_gradients": "wait", "gradient_deadline_s": 1.0}}).method
    assert (waiting.gradient_deadline_s, waiting.message_deadline_s) == (INF, INF)
    collective = parse_config({"method": {"kind": "allreduce"}}).method
    assert (collective.late_gradients, collective.gradient_deadline_s) == ("wait", INF)
    prompt = parse_config({"method": {"kind": "dgd", "gradient_deadline_s": 1.5}}).method
    assert (prompt.late_gradients, prompt.gradient_deadline_s, prompt.message_deadline_s) == ("drop", 1.5, None)


def test_an_option_of_other_methods_is_refused_with_their_names():
    message = refusal({"method": {"kind": "dgd", "momentum": 0.5}})
    assert message == (
        "method.momentum is no option of this method. These have it: allreduce, choco, goco, qg_momentum. Leave it "
        "out, or change method.kind."
    )
    assert refusal({"method": {"kind": "allreduce", "late_gradients": "drop"}}).startswith(
        "method.late_gradients is no"
    )


@pytest.mark.parametrize(
    ("raw", "message"),
    [
        ({"inject": {"probability": 0.5}}, "inject.probability goes with inject.kind = 'slow' or 'delays'"),
        (
            {"inject": {"kind": "bernoulli", "delay_s": 1.0}},
            "inject.delay_s goes with inject.kind = 'slow' or 'delays'",
        ),
        ({"topology": {"degree": 3}}, "topology.degree goes with topology.kind = 'random_regular'"),
        ({"data": {"synthetic": {"noise": 0.1}}}, "data.synthetic.noise goes with data.source = 'synthetic'"),
        (
            {"method": {"late_messages": "skip", "max_age": 3}},
            "method.max_age goes with method.late_messages = 'use_older'. Got method.late_messages = 'skip'",
        ),
    ],
)
def test_a_key_without_effect_is_refused(raw, message):
    found = refusal(raw)
    assert found.startswith(message)
    assert re.search(r"Set [\w.]+ .*, or leave [\w.]+ out\.$", found)


def test_set_drops_options_that_the_new_method_lacks(tmp_path, capsys):
    path = write(tmp_path, "[method]\nkind = 'qg_momentum'\nmomentum = 0.5\nmax_age = 7\nweights = 'equal'\n")
    config = read_config(path, ["method.kind=dgd"])
    assert config.method == method_class("dgd").options(kind="dgd", max_age=7)
    assert capsys.readouterr().err == "goco: not used with --set: method.momentum, method.weights.\n"
    read_config(path, ["method.kind=dgd"], quiet=True)
    assert capsys.readouterr().err == ""
    with pytest.raises(InputError, match=r"^method\.momentum is no option of this method"):
        read_config(path, ["method.kind=dgd", "method.momentum=0.5"])


def test_set_drops_keys_of_another_kind(tmp_path, capsys):
    path = write(tmp_path, "[method]\nkind = 'goco'\n[inject]\nkind = 'slow'\nranks = [1]\nprobability = 0.5\n")
    assert read_config(path, ["inject.kind=bernoulli"]).inject == schema.Injection(kind="bernoulli", probability=0.5)
    assert capsys.readouterr().err == "goco: not used with --set: inject.ranks.\n"


@pytest.mark.parametrize("kind", method_kinds())
def test_every_method_runs_with_its_defaults(kind):
    placement = {"kind": "cyclic"} if kind == "gradient_coding" else {}
    # Ranks that are slow on purpose have known completion rates, so that the method is not wrapped in another.
    config = parse_config({"method": {"kind": kind}, "placement": placement, "inject": {"kind": "slow"}})
    layout = lay_out(config, 4)
    assert isinstance(layout.method, method_class(kind))
    has_copies = layout.method.coded or kind in ("lbfgs", "goco_exact")
    assert layout.placement.replication.tolist() == [2 if has_copies else 1] * (4 if kind == "goco_exact" else 16)
    assert layout.stragglers.paired_links == (config.method.late_messages == "pairwise")


@pytest.mark.parametrize(
    ("method", "why"),
    [
        ({"late_messages": "pairwise"}, "method.late_messages = 'pairwise' waits for all messages: with a deadline"),
        ({"kind": "exact_diffusion"}, "method.kind = 'exact_diffusion' waits for all messages: with a deadline"),
    ],
)
def test_pairwise_averages_have_no_message_deadline(method, why):
    message = refusal({"method": {**method, "message_deadline_s": 0.5}})
    assert message.startswith(why)
    assert message.endswith("Got method.message_deadline_s = 0.5. Leave it out.")
    config = parse_config({"method": method})
    # Gradients may still be late.
    assert (config.method.gradient_deadline_s, config.method.message_deadline_s) == (None, INF)
    assert lay_out(config, 4).stragglers.paired_links


def test_momentum_does_not_go_with_an_estimated_gradient_norm():
    message = refusal({"method": {"kind": "qg_momentum"}, "stop": {"gradient_norm": 0.1}})
    assert message.startswith("stop.gradient_norm does not go with method.kind = 'qg_momentum'")
    assert message.endswith("Use stop.target_loss.")


ROUND_TRIPS = [
    {"method": {"batch_size": 3}},
    {"method": {"kind": "qg_momentum", "momentum": 0.5}},
    {},
    {"method": {"kind": "dgd"}},
    {"method": {"kind": "allreduce"}},
    {"method": {"kind": "push_pull"}},
    {"method": {"kind": "push_sum"}},
    {"method": {"kind": "exact_diffusion"}},
    {"data": {"source": "synthetic", "partition": "dirichlet:0.1", "synthetic": {"n_samples": 300}}},
    {"method": {"kind": "choco", "compression": "quantize", "compression_bits": 4, "consensus_step": 0.25}},
    {"method": {"kind": "gradient_coding"}, "placement": {"kind": "cyclic"}},
    {"method": {"kind": "sgc"}},
    {"method": {"late_gradients": "wait"}},
    {"method": {"gradient_deadline_s": 0.5, "message_deadline_s": INF}},
    {
        "topology": {"kind": "edges", "edges": [[0, 1]]},
        "inject": {"kind": "slow", "ranks": [0], "probability": [0.1, 0.5], "message_loss": [0, 0.9]},
    },
]


@pytest.mark.parametrize("raw", ROUND_TRIPS)
def test_config_as_tables_is_strict_json(raw):
    config = parse_config(raw)
    tables = json.loads(json.dumps(to_dict(config), allow_nan=False))
    assert set(tables) == set(RunConfig.__struct_fields__)
    if "message_deadline_s" in tables["method"]:
        assert (tables["method"]["message_deadline_s"] == "inf") == (config.method.message_deadline_s == INF)


@pytest.mark.parametrize("raw", ROUND_TRIPS)
def test_recorded_tables_parse_to_the_same_config(raw):
    config = parse_config(raw)
    assert parse_config(json.loads(json.dumps(to_dict(config)))) == config


def test_replace_does_not_change_the_original():
    table = schema.ModelConfig()
    changed = schema.replace(table, l2=2.0)
    assert (changed.l2, table.l2) == (2.0, None)
    with pytest.raises(AttributeError):
        table.l2 = 1.0


@pytest.mark.parametrize(
    ("method", "inject", "rates"),
    [
        ({"kind": "goco"}, {}, "recent"),
        ({"kind": "goco"}, {"kind": "slow"}, "stated"),
        ({"kind": "goco"}, {"kind": "delays", "work_s": 0.01}, "recent"),
        ({"late_gradients": "partial"}, {}, "recent"),
        ({"late_gradients": "reuse"}, {}, "live"),
        ({"late_gradients": "wait"}, {}, "stated"),
        ({"weights": "equal"}, {}, "stated"),
        ({"kind": "push_pull"}, {}, "stated"),
        ({"kind": "dgd"}, {}, "stated"),
        ({"rates": "counted"}, {"kind": "slow"}, "counted"),
    ],
)
def test_rates_are_observed_unless_they_are_injected(method, inject, rates):
    assert parse_config({"method": method, "inject": inject}).method.rates == rates


@pytest.mark.parametrize(
    ("method", "why"),
    [
        ({"weights": "equal"}, "has no effect with method.weights = 'equal'"),
        ({"late_gradients": "wait"}, "has no effect with method.late_gradients = 'wait'"),
        ({"late_gradients": "reuse"}, "previous gradient is used in every round"),
    ],
)
def test_observed_rates_without_effect_are_refused(method, why):
    with pytest.raises(InputError, match=rf"method.rates = 'recent' .*{why}"):
        parse_config({"method": {**method, "rates": "recent"}})


@pytest.mark.parametrize("kind", ["exact_diffusion", "chebyshev"])
def test_methods_in_step_are_saved_by_rounds(kind: str) -> None:
    config = parse_config({"method": {"kind": kind}, "checkpoint": {"every": 60, "every_s": 60.0}})
    assert (config.checkpoint.every, config.checkpoint.every_s) == (60, None)


@pytest.mark.parametrize(("kind", "periods"), [("chebyshev", (10, None)), ("goco", (None, 60)), ("lbfgs", (None, 60))])
def test_any_method_takes_a_period_in_seconds(kind: str, periods: tuple[int | None, ...]) -> None:
    found = parse_config({"method": {"kind": kind}, "checkpoint": {"every_s": 60}}).checkpoint
    assert (found.every, found.every_s) == periods


@pytest.mark.parametrize("kind", method_kinds())
def test_options_have_docstrings_and_valid_defaults(kind: str) -> None:
    options = method_class(kind).options
    assert options.__doc__
    assert msgspec.convert(msgspec.to_builtins(options(kind=kind)), options) == options(kind=kind)


def test_numpy_values_count_as_those_of_python():
    def tables(whole, number, truth, text, sequence):
        return {
            "rounds": whole(5),
            "method": {"kind": text("goco"), "learning_rate": number(0.5), "average": truth(True)},
            "topology": {"kind": "edges", "edges": sequence([(whole(0), whole(1)), (1, 2)])},
            "inject": {text("kind"): "slow", "ranks": sequence([whole(1)]), "probability": sequence([0.0, 0.5])},
        }

    expected = parse_config(tables(int, float, bool, str, list))
    assert parse_config(tables(np.int64, np.float64, np.bool_, np.str_, np.array)) == expected
    assert parse_config(tables(np.uint8, np.longdouble, np.array, np.str_, tuple)) == expected
    assert parse_config(tables(np.array, np.float32, bool, str, list)) == expected
    assert schema.to_dict(schema.replace(expected, rounds=np.int32(5))) == schema.to_dict(expected)


def test_wrong_numpy_values_get_a_short_message():
    assert refusal({"rounds": np.float64(2.5)}) == "rounds must be a whole number. Got 2.5."
    assert len(refusal({"data": {"source": np.zeros((1000, 50))}})) < 400


def test_edges_without_their_kind_are_advised_to_set_it():
    assert "Set topology.kind = 'edges'" in refusal({"topology": {"edges": [[0, 1]]}})


def test_edges_of_a_networkx_graph_are_accepted():
    topology = {"kind": "edges", "edges": nx.path_graph(3).edges}
    assert parse_config({"topology": topology}).topology.edges == ((0, 1), (1, 2))


@pytest.mark.parametrize(
    ("kind", "copies", "n_ranks", "factor"),
    [("goco", None, 4, 2), ("goco", None, 1, 1), ("sgc", 3, 4, 3), ("dgd", None, 4, 1), ("goco_exact", 2, 4, 1)],
)
@pytest.mark.parametrize("per_copy", [False, True])
def test_padding_per_copy_grows_with_the_computed_copies(kind, copies, n_ranks, factor, per_copy):
    inject = {"kind": "slow", "work_s": 0.5, "per_copy": per_copy}
    config = parse_config({"method": {"kind": kind}, "placement": {"replication": copies}, "inject": inject})
    assert lay_out(config, n_ranks).stragglers.duration_s(0, 0) == 0.5 * (factor if per_copy else 1)
