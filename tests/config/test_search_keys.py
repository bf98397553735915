"""``model.search`` in an experiment that has not been decided: what replaces it, and which rounds it gets."""

import pytest

from goco_mpi import parse_config, read_config
from goco_mpi.config.schema import to_dict


@pytest.fixture
def read(tmp_path):
    """A function that reads a regression with some further lines, and changes its keys."""

    def config(lines, *settings):
        path = tmp_path / "e.toml"
        path.write_text(f'data.source = "diabetes"\nmodel.kind = "least_squares"\n{lines}\n')
        return read_config(path, settings)

    return config


def test_the_search_is_left_to_the_run(read):
    config = read("")
    assert (config.model.search, config.model.l2, config.searches) == ("auto", None, False)


@pytest.mark.variants("all")
@pytest.mark.parametrize("search", ["true", '"auto"'])
@pytest.mark.parametrize(
    "penalty", ["model.l2 = 0.5", "model.l2 = 0.0", "model.l1 = 0.5", "model.positive = true", 'path.penalty = "l2"']
)
def test_a_penalty_replaces_the_search(read, search, penalty):
    expected = read(f"model.search = false\n{penalty}")
    assert read(f"model.search = {search}\n{penalty}") == read(f"model.search = {search}", penalty) == expected


@pytest.mark.variants("all")
@pytest.mark.parametrize("setting", ["rounds=5", "stop.time_limit_s=9", "record.optimum=true", "method.kind=lbfgs"])
def test_a_limit_keeps_a_search_that_is_asked_for(read, setting):
    assert read("model.search = true", setting).searches


def test_gossip_keeps_the_key_but_does_not_search_in_its_rounds(read):
    config = read("model.search = true", "method.kind=goco")
    assert (config.model.search, config.searches, config.rounds) == (True, False, 1000)


def test_set_says_that_its_penalty_replaces_the_search(read, capsys):
    assert read("model.search = true", "model.l2=0.5").model.l2 == 0.5
    assert capsys.readouterr().err == "goco: --set gives a fixed penalty, so the run does not search for one.\n"


def test_a_search_of_set_replaces_the_penalty_of_the_file(read, capsys):
    assert read("model.l2 = 0.5", "model.search=true") == read("model.search = true")
    assert capsys.readouterr().err == "goco: not used with --set: model.l2.\n"


def test_only_default_rounds_follow_a_decision_to_search(read):
    search = {"model.search": True}
    assert read("").with_keys(search).rounds == read("model.search = true").rounds > read("").rounds
    assert read("rounds = 430").with_keys(search).rounds == read("").rounds == 430


def test_tables_of_an_experiment_search_until_they_get_a_penalty(read):
    tables = to_dict(config := read("model.search = true"))
    assert config.searches and parse_config(tables) == config
    tables["model"]["l2"] = 0.5
    assert not parse_config(tables).searches


@pytest.mark.variants("all")
@pytest.mark.parametrize("change", ["method.kind=goco", "topology.kind=ring", "method.learning_rate=0.1"])
def test_an_automatic_tolerance_is_dropped_with_its_method(read, capsys, change):
    line = 'method.tolerance = "auto"'
    assert read(line, "method.kind=lbfgs", "rounds=5").method.tolerance == "auto"
    method = read(line, change).method
    assert (method.kind, method.tolerance) == ("goco", None if method.learning_rate else 0.03)
    assert capsys.readouterr().err == "goco: not used with --set: method.tolerance.\n"


@pytest.mark.parametrize(("placement", "kept"), [("cyclic", None), ("uncoded", None), ("pairwise_balanced", 2)])
def test_set_drops_the_nodes_that_a_placement_ignores(read, placement, kept):
    config = read("placement.ranks_per_node = 2", "method.kind=goco", f"placement.kind={placement}")
    assert config.placement.ranks_per_node == kept
