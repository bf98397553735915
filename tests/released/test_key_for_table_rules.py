"""Files and calls with the key ``data.table_rules`` of 0.6.0 still run, and get one notice."""

import json
import re
from pathlib import Path

import pytest
from goco_command import goco

import goco_mpi
from goco_mpi import InputError, Ridge, train
from goco_mpi.config.json_schema import json_schema
from goco_mpi.config.reading import parse_config, read_config
from goco_mpi.simulate.sweeps.sweep_directory import as_stored
from goco_mpi.simulate.sweeps.sweep_file import read_sweep
from goco_mpi.simulate.sweeps.sweep_member import checked_experiment_path, to_toml

EXPERIMENT = 'rounds = 3\nmodel.kind = "least_squares"\ndata.source = "diabetes"\n'
STORED_ON_MPI = {1: "b954f44a2360eecb", 6: "986925c0874ca277", 7: "35a4520cfd054add"}
"""The names that 0.6.0 gave to the member of a sweep on MPI, by its table rules."""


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


@pytest.mark.variants("all")
@pytest.mark.parametrize(("rules", "name"), [(2, "01d36836e0e6648e"), (6, "aa38ae952bfed8e4"), (7, "a59f12a026e15698")])
def test_a_sweep_with_the_key_knows_its_stored_member(rules, name):
    Path("sweep.toml").write_text(f"ranks = 2\n[base]\n{EXPERIMENT}data.table_rules = {rules}\n")
    (member,) = read_sweep(Path("sweep.toml")).members
    assert name in (member.identity, *member.earlier_identities)
    assert ("a59f12a026e15698" in (member.identity, *member.earlier_identities)) == (rules == 7)
    assert ("no_amounts" in member.config.data.reader_options) == (rules == 2)


def test_a_sweep_knows_its_member_after_the_upgrade_step_for_quotes():
    Path("sweep.toml").write_text(f"ranks = 2\n[base]\n{EXPERIMENT}data.quotes = 'unchecked'\n")
    (member,) = read_sweep(Path("sweep.toml")).members
    assert "aa38ae952bfed8e4" in member.earlier_identities


@pytest.mark.variants("all")
@pytest.mark.parametrize("rules", [1, 6, 7])
def test_a_sweep_on_mpi_knows_the_experiment_file_of_its_member(rules):
    Path("sweep.toml").write_text(f"mode = 'mpi'\nranks = 2\n[base]\n{EXPERIMENT}data.table_rules = {rules}\n")
    (member,) = read_sweep(Path("sweep.toml")).members
    text = re.sub("reader_options = .*", f"table_rules = {rules}", to_toml(member.config))
    Path("out/experiments").mkdir(parents=True)
    Path(f"out/experiments/{STORED_ON_MPI[rules]}.toml").write_text(text)
    Path(f"out/runs/{STORED_ON_MPI[rules]}.checkpoints").mkdir(parents=True)
    (member,) = as_stored(read_sweep(Path("sweep.toml")), Path("out")).members
    assert checked_experiment_path(Path("out"), member).stem == STORED_ON_MPI[rules]


def test_users_are_not_offered_the_options_of_the_reader():
    with pytest.raises(InputError) as raised:
        parse_config({"data": {"reader_option": []}})
    keys_page = Path(goco_mpi.__file__).with_name("config").joinpath("keys.md").read_text()
    assert "reader_options" not in str(raised.value) + json.dumps(json_schema()) + keys_page


def test_a_wrong_value_of_quotes_names_all_right_ones():
    with pytest.raises(InputError, match=r"data\.quotes must be one of true, false, unchecked\. Got 'no'"):
        parse_config({"data": {"quotes": "no"}})
