"""An experiment file of an earlier release means an explicit experiment with today's keys."""

import tomllib

import pytest

from goco_mpi import InputError, parse_config, read_config
from goco_mpi.data.decisions import decide

SOURCE = {"data.source": "digits"}
EDITION_4 = {
    "model.kind": "softmax",
    "model.search": False,
    "data.ignore": [],
    "data.skip_unlabelled": False,
    "data.dtype": "float64",
    "data.max_categories": "auto",
}
EDITION_3 = EDITION_4 | {"method.tolerance": 1e-7}
BEFORE_3 = {"model.refit": False, "model.scaled_penalty": False, "data.max_categories": 65536}
EDITION_2 = EDITION_3 | BEFORE_3
GOSSIP = {"method.kind": "goco"}
REGRESSION = {"model.kind": "least_squares"}
COUNTS = {"model.kind": "poisson"}
SEARCH, OPEN_SEARCH = {"model.search": True}, {"model.search": "auto"}
SEARCHED = {"edition": 4, "model.searched_l2": 0.25}
GIVEN = {"model.refit": True, "method.tolerance": 1e-3, "data.ignore": ["id"], "data.max_categories": 9}

FILES = {  # the old keys, today's keys, and a part of the notice
    "edition 4": ({"edition": 4}, EDITION_4, ""),
    "edition 3": ({"edition": 3}, EDITION_3, ""),
    "edition 2": ({"edition": 2}, EDITION_2, "edition = 2 keeps the defaults"),
    "edition 1": ({"edition": 1}, EDITION_2, "edition = 1 keeps the defaults"),
    "gossip of 3": ({"edition": 3} | GOSSIP, EDITION_4 | GOSSIP, ""),
    "gossip of 2 by its graph": (
        {"edition": 2, "topology.kind": "ring"},
        EDITION_4 | BEFORE_3 | {"topology.kind": "ring"},
        "edition = 2",
    ),
    "given keys": ({"edition": 2} | GIVEN, EDITION_2 | GIVEN, "edition = 2"),
    "counts of 3": ({"edition": 3} | COUNTS, EDITION_3 | COUNTS, ""),
    "counts of 2": ({"edition": 2} | COUNTS, EDITION_2 | COUNTS | {"model.l2": 0.0}, "edition = 2"),
    "search for counts of 2": ({"edition": 2} | COUNTS | SEARCH, EDITION_2 | COUNTS | SEARCH, "edition = 2"),
    "automatic search of 4": ({"edition": 4} | OPEN_SEARCH, EDITION_4 | SEARCH, ""),
    "automatic search of 2": ({"edition": 2} | OPEN_SEARCH, EDITION_2 | OPEN_SEARCH, "edition = 2"),
    "blank l2 beside a search": (
        {"edition": 4, "model.l2": 0.0} | REGRESSION | OPEN_SEARCH,
        EDITION_4 | REGRESSION | SEARCH,
        "",
    ),
    "blank l2 alone": ({"edition": 4, "model.l2": 0.0} | REGRESSION, EDITION_4 | REGRESSION | {"model.l2": 0.0}, ""),
    "l2 = 0 beside a search": (
        {"edition": 4, "model.l2": 0} | REGRESSION | OPEN_SEARCH,
        EDITION_4 | REGRESSION | {"model.l2": 0.0},
        "",
    ),
    "l2 = 0.0 of a classifier": ({"edition": 4, "model.l2": 0.0} | OPEN_SEARCH, EDITION_4 | {"model.l2": 0.0}, ""),
    "searched_l2": (SEARCHED | GOSSIP, EDITION_4 | GOSSIP | {"model.l2": 0.25}, ""),
    "searched_l2 without an edition": ({"model.searched_l2": 0.25}, {"model.l2": 0.25}, ""),
    "searched_l2 and blank l2": (
        SEARCHED | REGRESSION | {"model.l2": 0.0},
        EDITION_4 | REGRESSION | {"model.l2": 0.25},
        "",
    ),
    "searched_l2 and l2": (SEARCHED | {"model.l2": 0.5}, EDITION_4 | {"model.l2": 0.5}, ""),
    "searched_l2 and l1": (SEARCHED | {"model.l1": 0.5}, EDITION_4 | {"model.l1": 0.5}, ""),
    "searched_l2 and a search": (SEARCHED | SEARCH, EDITION_4 | SEARCH, ""),
    "loose forms": ({"data.loose_forms": True}, {}, ""),
    "strict forms": ({"data.loose_forms": False}, {}, "data.loose_forms is ignored"),
    "check of a sample": ({"check.sample": True}, {}, ""),
    "check of all rows": ({"check.sample": False}, {}, ""),
    "path of rules 2": ({"path.penalty": "l2", "path.rules": 2}, {"path.penalty": "l2"}, ""),
    "path of rules 1": ({"path.penalty": "l2", "path.rules": 1}, {"path.penalty": "l2"}, "path.rules is ignored"),
    "table of rules 5": ({"data.table_rules": 5}, {}, "data.table_rules is ignored"),
    "table of rules 6": ({"data.table_rules": 6}, {"data.quotes": "unchecked"}, "data.quotes = 'unchecked'"),
}


def text_of(keys):
    lines = [f"{key} = {str(value).lower() if isinstance(value, bool) else repr(value)}" for key, value in keys.items()]
    return "\n".join(lines)


@pytest.fixture
def read(tmp_path):
    """A function that reads an experiment on the digits from a file with some keys."""

    def config(keys, *settings):
        path = tmp_path / "e.toml"
        path.write_text(text_of(SOURCE | keys))
        return read_config(path, settings)

    return config


@pytest.mark.variants("all")
@pytest.mark.parametrize(("old", "explicit", "notice"), FILES.values(), ids=FILES)
def test_an_old_file_equals_an_explicit_one(read, capsys, old, explicit, notice):
    expected = read(explicit)
    assert capsys.readouterr().err == ""
    assert read(old) == expected
    lines = capsys.readouterr().err.splitlines()
    assert [notice in line for line in lines] == ([True] if notice else [])
    assert parse_config(tomllib.loads(text_of(SOURCE | old))) == expected


@pytest.mark.variants("all")
@pytest.mark.parametrize("edition", [1, 2, 3, 4])
def test_an_edition_leaves_nothing_to_the_run(read, edition):
    config = read({"edition": edition, "data.source": "unread.csv"})
    assert decide(config) == (config, [])


def test_old_tables_of_a_caller_stay_as_they_are():
    text = text_of(SOURCE | SEARCHED | {"data.loose_forms": True, "check.sample": True})
    parse_config(tables := tomllib.loads(text))
    assert tables == tomllib.loads(text)


def test_set_replaces_the_penalty_of_an_earlier_init(read):
    assert read(SEARCHED | REGRESSION, "model.l2=0.0").model.l2 == 0.0
    assert read(SEARCHED, "model.search=true") == read(EDITION_4 | SEARCH)


@pytest.mark.variants("all")
@pytest.mark.parametrize("setting", ["model.l1=0.01", "model.positive=true", "path.penalty=l1", "model.kind=logistic"])
def test_the_penalty_of_an_earlier_init_yields_to_another_model(read, setting):
    assert read(SEARCHED, setting) == read(EDITION_4, setting)


@pytest.mark.variants("all")
@pytest.mark.parametrize("edition", [0, 5, 2.5, "4", True, [4]], ids=repr)
def test_an_edition_that_no_release_had_is_refused(read, edition):
    with pytest.raises(InputError) as refused:
        read({"edition": edition})
    assert str(refused.value) == f"edition must be from 1 to 4. Got {edition!r}. Leave it out."


def test_another_key_of_the_old_table_check_is_refused(read):
    with pytest.raises(InputError, match="Unknown key 'check'"):
        read({"check.sample": True, "check.rows": 5})
