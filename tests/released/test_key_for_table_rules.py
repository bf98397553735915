"""Files and calls with the key ``data.table_rules`` of 0.6.0 still run, and get one notice."""

import json
from pathlib import Path

import pytest
from goco_command import goco

import goco_mpi
from goco_mpi import InputError, Ridge, train
from goco_mpi.config.json_schema import json_schema
from goco_mpi.config.reading import parse_config, read_config
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

EXPERIMENT = 'rounds = 3\nmodel.kind = "least_squares"\ndata.source = "diabetes"\n'


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("zip,y\n" + "".join(f"{n % 7:05},{n % 5}\n" for n in range(99)))


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("keys", "quotes", "said"),
    [
        (["data.table_rules=1"], True, "is ignored"),
        (["data.table_rules=6"], "unchecked", "is read as data.quotes = 'unchecked'"),
        (["data.table_rules=6", "data.quotes=false"], False, "is ignored"),
    ],
)
def test_the_key_is_dropped_with_a_notice(keys, quotes, said, capsys):
    Path("e.toml").write_text(EXPERIMENT)
    data = read_config("e.toml", keys).data
    assert (data.quotes, data.reader_options) == (quotes, ())
    (notice,) = capsys.readouterr().err.splitlines()
    assert "data.table_rules" in notice and said in notice


def test_the_key_for_quotes_does_not_refuse_other_formats(capsys):
    Path("e.toml").write_text(EXPERIMENT + "data.table_rules = 6\n")
    train("e.toml", out="run", verbose=True)
    assert capsys.readouterr().err.count("data.table_rules") == 1
    assert "reader_options" not in goco("report", "run")


def test_a_fit_and_its_predictions_accept_the_key(capsys):
    assert len(Ridge(out="fit").fit({"source": "t.csv", "table_rules": 1}, "y").coef_) == 7
    assert goco("predict", "fit", "t.csv", "--set", "data.table_rules=6").count("\n") == 100
    assert capsys.readouterr().err.count("data.table_rules") == 2


def test_a_new_sweep_drops_the_key_with_one_notice():
    Path("sweep.toml").write_text(f"ranks = 2\ngrid.seed = [0, 1]\n[base]\n{EXPERIMENT}data.table_rules = 2\n")
    assert [member.config.data.reader_options for member in read_sweep("sweep.toml").members] == [(), ()]
    assert goco("sweep", "sweep.toml", "--jobs=1").count("data.table_rules") == 1


def test_users_are_not_offered_the_options_of_the_reader():
    with pytest.raises(InputError) as raised:
        parse_config({"data": {"reader_option": []}})
    keys_page = Path(goco_mpi.__file__).with_name("config").joinpath("keys.md").read_text()
    assert "reader_options" not in str(raised.value) + json.dumps(json_schema()) + keys_page


def test_a_wrong_value_of_quotes_names_all_right_ones():
    with pytest.raises(InputError, match=r"data\.quotes must be one of true, false, unchecked\. Got 'no'"):
        parse_config({"data": {"quotes": "no"}})
