"""A sweep that 0.6.0 has begun keeps its members, and gives further ones the same objective."""

import shutil
from pathlib import Path

import pandas as pd
import pytest
from goco_command import goco
from released_files import unpack
from resumed_runs import resumed_in

from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.sweeps import stored_members
from goco_mpi.simulate.sweeps.sweep_file import read_sweep

pytestmark = pytest.mark.variants("all")


@pytest.fixture(autouse=True)
def among_the_files(tmp_path, monkeypatch):
    unpack(Path(__file__).with_name("files-sweeps-0.6.0.tar.xz"), tmp_path)
    monkeypatch.chdir(tmp_path)


def edit(name, old, new):
    text = Path(f"{name}.toml").read_text()
    assert old in text
    Path(f"{name}.toml").write_text(text.replace(old, new))


def members(name):
    return stored_members.as_stored(read_sweep(f"{name}.toml"), Path(name)).members


def names(name):
    return [member.identity for member in members(name)]


def names_in_table(name):
    return list(pd.read_csv(f"{name}/results.csv", dtype=str)["run"].unique())


def sweep(name, *options):
    return goco("sweep", f"{name}.toml", "--out", name, "--jobs=1", *options)


@pytest.mark.parametrize(
    ("name", "left_out"),
    [
        *[(name, "") for name in ("digits", "search", "rules", "timed")],
        *[("search", "edition = 3, "), ("timed", "edition = 2, "), ("rules", ", table_rules = 1")],
    ],
)
def test_each_member_finds_its_run_also_without_the_old_keys(name, left_out):
    edit(name, left_out, "")
    assert names(name) == names_in_table(name)


@pytest.mark.parametrize(
    ("name", "old", "new"),
    [
        ("digits", "rounds = 2", "rounds = 3"),
        ("digits", "ranks = 2", "ranks = 3"),
        ("digits", "ranks = 2", "ranks = 2\nmode = 'time'"),
        ("rules", "table_rules = 1", "table_rules = 7"),
        ("search", "edition = 3", "edition = 2"),
    ],
)
def test_a_changed_sweep_takes_no_run_and_has_the_defaults_of_today(name, old, new):
    edit(name, old, new)
    assert members(name) == read_sweep(f"{name}.toml").members


@pytest.mark.medium
@pytest.mark.parametrize("name", ["digits", "search", "rules"])
def test_a_repeated_member_has_the_objective_of_the_stored_ones(name, capsys):
    edit(name, "seed = [0", "seed = [5, 0")
    first = names_in_table(name)[0]
    before = read_run(Path(name, "runs", first))
    others = {path: path.read_bytes() for path in Path(name).rglob("run.json") if path.parent.name != first}
    Path(name, "runs", first, "history.csv").write_text("damaged")
    main(["sweep", f"{name}.toml", "--out", name, "--jobs=1"])
    assert capsys.readouterr().out.count("has runs of an earlier goco") == 1
    added, again, *_ = (read_run(Path(name, "runs", one)) for one in names_in_table(name))
    assert again.path == before.path
    assert again.run["result"]["loss"] == pytest.approx(before.run["result"]["loss"], rel=1e-6)
    assert added.run["config"] | {"seed": 0} == again.run["config"]
    assert {path: path.read_bytes() for path in others} == others
    assert names(name) == names_in_table(name)


def test_a_single_new_member_has_the_stored_objective():
    edit("search", "seed = [0, 1]", "seed = [0, 1, 2]")
    text = Path("search/experiments", sweep("search", "--member=2").strip()).with_suffix(".toml").read_text()
    assert "search = false" in text and "\nl2 = " not in text


def test_a_scaling_study_is_collected():
    assert "2 of 2 members are finished on 1, 2 ranks" in sweep("sizes", "--collect")
    assert main(["sweep", "sizes.toml", "--out=sizes"]) == 2


def test_the_jobs_of_an_array_keep_their_names():
    stored = {path.stem for path in Path("jobs/experiments").iterdir()}
    found = [sweep("jobs", f"--member={number}").strip() for number in range(4)]
    assert set(found[:3]) == stored and found[3] not in stored
    assert names("jobs") == found


def test_an_edited_experiment_file_is_kept(capsys):
    file = Path("jobs/experiments", f"{names('jobs')[2]}.toml")
    file.write_text(text := f"# mine\n{file.read_text()}")
    assert main(["sweep", "jobs.toml", "--out=jobs", "--member=2"]) == 2
    assert file.read_text() == text


@pytest.mark.medium
@pytest.mark.parametrize("has_files", [True, False])
def test_a_sweep_on_mpi_continues(has_files, mpiexec):
    finished, killed, *_ = (Path("jobs/runs", name) for name in names("jobs"))
    record = (finished / "run.json").read_bytes()
    if not has_files:
        shutil.rmtree("jobs/experiments")
    edit("jobs", '"lbfgs", "goco"', '"lbfgs"')
    assert "1 of 2 members are finished" in sweep("jobs", "--mpiexec", " ".join(mpiexec))
    assert resumed_in(killed) > 0
    assert (finished / "run.json").read_bytes() == record
    shutil.rmtree(finished)
    assert "1 of 2 members are finished" in sweep("jobs", "--collect")


def test_the_work_grows_with_the_members_and_not_with_their_pairs(monkeypatch):
    calls, key = [], stored_members._key
    monkeypatch.setattr(stored_members, "_key", lambda *arguments: calls.append(1) or key(*arguments))
    edit("rules", "seed = [0, 1]", f"seed = {list(range(10))}")
    assert len(members("rules")) == 20
    assert len(calls) <= 2 * 20 + 4


def test_a_member_may_have_a_model_of_the_user_and_no_data():
    Path("model.py").write_text("def build(): ...")
    Path("own.toml").write_text('base = { model.kind = "model.py:build", method.learning_rate = 0.1 }')
    shutil.copytree("digits", "own")
    (member,) = members("own")
    assert (member.config_error, member.config.data.source) == ("", "")
