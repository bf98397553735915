"""Run directories: written completely or not at all, and read back."""

import errno
import json
import os
from dataclasses import replace
from importlib import metadata
from pathlib import Path

import numpy as np
import pytest

from goco_mpi import __version__
from goco_mpi.compute import kernels
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.errors import InputError, RunError
from goco_mpi.record import run_directory, software
from goco_mpi.record.outcome import Outcome, RankFailure
from goco_mpi.record.run_directory import check_output, read_run, write_run
from goco_mpi.record.verdict import verdict_of

SPENT = {"bytes_sent": 96.0, "shard_gradients": 8.5}
COLUMNS = ",".join(run_directory.HISTORY)
CONFIG = parse_config({"rounds": 4, "method": {"kind": "allreduce"}})


def outcome(loss=0.5, loss_optimum=None):
    return Outcome(
        history=[
            {"round": 0, "wall_s": 0.0, "loss": 2.0, "consensus_distance": 0.0, "test_score": None, **SPENT},
            {"round": 4, "wall_s": 1.5, "loss": loss, "consensus_distance": 0.125, "test_score": 0.75, **SPENT},
        ],
        ranks=[{"rank": 0, "host": "a", "rounds": 4}, {"rank": 1, "host": "b,c", "rounds": 3}],
        stacked_params=np.arange(6.0).reshape(2, 3),
        step_size=0.1,
        wall_s=1.5,
        loss_optimum=loss_optimum,
    )


def write(out, force=False, **options):
    return write_run(out, CONFIG, {"n_ranks": 2}, outcome(**options), force)


def contents(directory):
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def test_written_run_can_be_read(tmp_path):
    out = tmp_path / "runs" / "deep" / "first"
    result = write(out, loss_optimum=0.25)
    found = read_run(out)
    assert found.path == out
    assert found.run["result"] == result
    assert found.run["config"] == json.loads(json.dumps(to_dict(CONFIG)))
    assert found.run["environment"]["n_ranks"] == 2
    assert found.run["environment"]["goco_mpi"] == __version__
    assert tuple(found.history) == run_directory.HISTORY
    assert found.history["shard_gradients"].tolist() == [8.5, 8.5]
    assert found.history["loss"].tolist() == [2.0, 0.5]
    assert found.history["suboptimality"].tolist() == [1.0, pytest.approx(0.25 / 1.75)]
    assert np.isnan(found.history["test_score"][0])
    assert found.history["test_score"][1] == 0.75
    assert found.ranks == [{"rank": 0.0, "host": "a", "rounds": 4.0}, {"rank": 1.0, "host": "b,c", "rounds": 3.0}]
    np.testing.assert_array_equal(np.load(out / "params.npy"), np.arange(6.0).reshape(2, 3))


def test_result_contains_last_row_of_history(tmp_path):
    assert write(tmp_path / "run", loss_optimum=0.25) == {
        "loss": 0.5,
        "suboptimality": pytest.approx(1 / 7),
        "consensus_distance": 0.125,
        "test_score": 0.75,
        "loss_start": 2.0,
        "loss_optimum": 0.25,
        "error_relative_to": "start",
        "loss_reference": 2.0,
        "rounds": [4, 3],
        "wall_s": 1.5,
        "step_size": 0.1,
        "gradient_dissimilarity": None,
        "stopped_by": "rounds",
        "resumed_from": None,
        "events_sha256": None,
        "far_from_converged": True,
        "exit_code": 0,
        "problem": None,
    }


def test_suboptimality_needs_the_optimum(tmp_path):
    assert write(tmp_path / "run")["suboptimality"] is None
    assert np.isnan(read_run(tmp_path / "run").history["suboptimality"]).all()


def test_run_that_starts_at_the_optimum_is_recorded(tmp_path):
    assert write(tmp_path / "run", loss=2.5, loss_optimum=2.0)["suboptimality"] is None
    np.testing.assert_array_equal(read_run(tmp_path / "run").history["suboptimality"], [0.0, np.nan])


def test_losses_are_written_without_rounding(tmp_path):
    write(tmp_path / "run", loss=1 / 3)
    assert read_run(tmp_path / "run").history["loss"][1] == 1 / 3


@pytest.mark.parametrize(
    ("method", "way_out"),
    [
        ({"kind": "allreduce"}, "The learning rate 0.1 is too large. Set method.learning_rate"),
        ({"kind": "allreduce", "solver": "lbfgs"}, "raise model.l2, or use another method.kind"),
        ({"kind": "gradient_coding"}, "raise model.l2, or use another method.kind"),
    ],
)
def test_advice_after_divergence_depends_on_the_method(method, way_out):
    placement = {"placement": {"kind": "cyclic"}} if method["kind"] == "gradient_coding" else {}
    config = parse_config({"method": method, **placement})
    result = {"loss": 0.75, "loss_start": 0.5, "step_size": 0.1, "stopped_by": "rounds"}
    problem = verdict_of(config, result).problem
    assert "did not converge: the loss went from 0.5 to 0.75." in problem
    assert way_out in problem
    assert verdict_of(config, {**result, "stopped_by": "signal"}).exit_code == 3


@pytest.mark.parametrize(("loss", "is_problem"), [(0.5 + 1e-15, False), (0.5 + 1e-6, True), (float("nan"), True)])
def test_a_run_without_a_step_has_not_diverged(loss, is_problem):
    result = {"loss": loss, "loss_start": 0.5, "step_size": 0.1, "stopped_by": "rounds"}
    assert (verdict_of(parse_config({"rounds": 2}), result).problem is not None) == is_problem


def test_run_directory_respects_umask(tmp_path):
    old = os.umask(0o027)
    try:
        write(tmp_path / "run")
    finally:
        os.umask(old)
    assert (tmp_path / "run").stat().st_mode & 0o777 == 0o750
    assert [path.name for path in tmp_path.iterdir()] == ["run"]
    assert set(contents(tmp_path / "run")) == {"run.json", "history.csv", "ranks.csv", "params.npy"}


def test_earlier_run_is_kept_without_force(tmp_path):
    write(tmp_path / "run")
    before = contents(tmp_path / "run")
    with pytest.raises(InputError, match=r"exists. Choose another --out, or replace it with --force .*force=True"):
        write(tmp_path / "run", loss=0.1)
    assert contents(tmp_path / "run") == before


def test_force_replaces_the_run_and_keeps_other_files(tmp_path):
    write(tmp_path / "run")
    (tmp_path / "run" / "notes.txt").touch()
    write(tmp_path / "run", force=True, loss=0.1)
    assert read_run(tmp_path / "run").run["result"]["loss"] == 0.1
    assert [path.name for path in tmp_path.iterdir()] == ["run"]
    assert "notes.txt" in contents(tmp_path / "run")


def test_force_does_not_replace_a_file(tmp_path):
    precious = tmp_path / "thesis"
    precious.write_text("years of work")
    with pytest.raises(InputError, match="exists, and is no directory"):
        write(precious, force=True)
    assert precious.read_text() == "years of work"


@pytest.mark.parametrize("force", [False, True])
def test_empty_directory_can_be_used(tmp_path, force):
    (tmp_path / "empty").mkdir()
    for name in ("empty", "free"):
        check_output(tmp_path / name, force)
        write(tmp_path / name, force)
        assert read_run(tmp_path / name).history["round"].tolist() == [0.0, 4.0]


def test_symbolic_link_is_kept(tmp_path):
    (tmp_path / "home").mkdir()
    (tmp_path / "scratch" / "empty").mkdir(parents=True)
    for name in ("empty", "nothing_yet"):
        link, place = tmp_path / "home" / name, tmp_path / "scratch" / name
        link.symlink_to(place)
        check_output(link, force=False)
        write(link)
        write(link, force=True, loss=0.25)
        assert link.is_symlink()
        assert read_run(place).run["result"]["loss"] == 0.25
    assert sorted(path.name for path in (tmp_path / "home").iterdir()) == ["empty", "nothing_yet"]
    assert sorted(path.name for path in (tmp_path / "scratch").iterdir()) == ["empty", "nothing_yet"]


def no_space(*arguments, **options):
    raise OSError(errno.ENOSPC, "No space left on device")


def test_full_disk_leaves_no_files(tmp_path, monkeypatch):
    monkeypatch.setattr(np, "save", no_space)
    with pytest.raises(RunError, match=r"cannot be written: No space left on device. Choose another --out"):
        write(tmp_path / "run")
    assert list(tmp_path.iterdir()) == []


def test_full_disk_keeps_earlier_run(tmp_path, monkeypatch):
    write(tmp_path / "run")
    before = contents(tmp_path / "run")
    monkeypatch.setattr(np, "save", no_space)
    with pytest.raises(RunError, match="No space left on device"):
        write(tmp_path / "run", force=True)
    assert contents(tmp_path / "run") == before
    assert [path.name for path in tmp_path.iterdir()] == ["run"]


def test_failed_rename_restores_earlier_run(tmp_path, monkeypatch):
    out = tmp_path / "run"
    write(out)
    before = contents(out)
    rename = Path.rename
    failed = []

    def fail_to_take_the_place(self, target):
        if Path(target) == out / "ranks.csv" and not failed:
            failed.append(self)
            no_space()
        return rename(self, target)

    monkeypatch.setattr(Path, "rename", fail_to_take_the_place)
    with pytest.raises(RunError, match="cannot be written") as raised:
        write(out, force=True, loss=0.1)
    assert failed
    assert out.is_dir()
    kept = str(raised.value).split("complete result is in")[1].split("'")[1]
    assert {path.name: path.read_bytes() for path in out.iterdir() if path != Path(kept)} == before
    monkeypatch.undo()
    (tmp_path / "run.status").mkdir()
    write(out, force=True)  # the next job keeps it
    assert read_run(Path(kept)).run["result"]["loss"] == 0.1


def test_directory_that_cannot_be_renamed_is_filled(tmp_path, monkeypatch):
    rename = Path.rename
    monkeypatch.setattr(Path, "rename", lambda self, target: no_space() if self.is_dir() else rename(self, target))
    for loss in (0.2, 0.1):
        write(tmp_path / "run", force=True, loss=loss)
        assert read_run(tmp_path / "run").run["result"]["loss"] == loss
    assert [path.name for path in tmp_path.iterdir()] == ["run"]


def test_unreadable_directory_is_refused(tmp_path, monkeypatch):
    def forbidden(path):
        raise PermissionError(errno.EACCES, "Permission denied")

    (tmp_path / "of_another_user").mkdir()
    monkeypatch.setattr(Path, "iterdir", forbidden)
    with pytest.raises(InputError, match=r"of_another_user' cannot be used: Permission denied"):
        check_output(tmp_path / "of_another_user", force=True)


def test_file_as_parent_directory_is_refused(tmp_path):
    (tmp_path / "file").touch()
    with pytest.raises(InputError, match="cannot be written"):
        check_output(tmp_path / "file" / "run", force=False)


def test_missing_file_of_run_directory_is_named(tmp_path):
    with pytest.raises(InputError, match=r"is not a run directory: .*run.json: No such file"):
        read_run(tmp_path)
    write(tmp_path / "run")
    (tmp_path / "run" / "ranks.csv").unlink()
    with pytest.raises(InputError, match=r"is not a run directory: .*ranks.csv"):
        read_run(tmp_path / "run")
    (tmp_path / "file").touch()
    with pytest.raises(InputError, match="is not a run directory"):
        read_run(tmp_path / "file")


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("run.json", b""),
        ("run.json", b'{"schema_version": 1,'),
        ("run.json", b"[1]"),
        ("run.json", b"\xff\xfe\x00"),
        ("run.json", b'{"schema_version": 4}'),
        ("run.json", b'{"schema_version": 3, "config": {}, "environment": {}, "result": 5}'),
        ("history.csv", b""),
        ("history.csv", b"round,loss\n0,1\n"),
        ("history.csv", f"{COLUMNS}\n".encode()),
        ("history.csv", f"{COLUMNS}\n0,0,much,0,0,0,0,0\n".encode()),
        ("history.csv", f"{COLUMNS}\n0,0,1\n".encode()),
        ("history.csv", b"\xff\xfe\x00"),
    ],
)
def test_damaged_file_is_refused_in_one_line(tmp_path, name, content):
    write(tmp_path / "run")
    (tmp_path / "run" / name).write_bytes(content)
    with pytest.raises(InputError, match="run") as refused:
        read_run(tmp_path / "run")
    assert "\n" not in str(refused.value)


@pytest.mark.parametrize("version", [1, run_directory.SCHEMA_VERSION + 1])
@pytest.mark.parametrize("missing", [None, "ranks.csv"])
def test_other_schema_version_is_refused(tmp_path, missing, version):
    out = tmp_path / "run"
    write(out)
    document = json.loads((out / "run.json").read_text())
    document["schema_version"] = version
    (out / "run.json").write_text(json.dumps(document))
    if missing:
        (out / missing).unlink()
    with pytest.raises(InputError, match=f"has schema version {version}, but this version of goco reads 4"):
        read_run(out)


def test_software_has_versions_and_revision():
    found = software.software()
    assert found["libraries"]["numpy"] == np.__version__
    assert set(found["libraries"]) == set(software.LIBRARIES)
    assert found["gradients"].startswith("numpy" if kernels.compiled is None else "compiled (")
    in_clone = (Path(software.__file__).resolve().parents[2] / ".git").exists()
    assert (found["git_revision"] is not None) == in_clone
    json.dumps(found, allow_nan=False)


def test_failed_ranks_are_recorded_separately(tmp_path):
    whole = outcome()
    with_failures = replace(
        whole,
        ranks=whole.ranks[1:],
        stacked_params=whole.stacked_params[1:],
        failures=[RankFailure(0, {1: 0}), RankFailure(2, {})],
        lost="shard 4 (9 of 90 rows)",
    )
    result = write_run(tmp_path / "run", CONFIG, {}, with_failures, False)
    assert result["failed_ranks"] == [
        {"rank": 0, "round": 0, "noticed": {"1": 0}},
        {"rank": 2, "round": None, "noticed": {}},
    ]
    assert result["lost"] == "shard 4 (9 of 90 rows)"
    table = (tmp_path / "run" / "ranks.csv").read_text().splitlines()
    assert table == ["rank,host,rounds,failed", "0,,,0", '1,"b,c",3,', "2,,,at the end"]
    assert [row["rank"] for row in read_run(tmp_path / "run").ranks] == [1.0]


@pytest.mark.parametrize(
    ("stopped_by", "said"),
    [
        ("lost_shard", "Ranks 0 and 2 failed, and with them the last replicas of shard 4 (9 of 90 rows) were lost."),
        ("disconnected", "Ranks 0 and 2 failed, and the remaining ranks are no connected graph"),
    ],
)
def test_run_stopped_by_failed_ranks_has_a_problem(stopped_by, said, tmp_path):
    stopped = replace(
        outcome(),
        stopped_by=stopped_by,
        failures=[RankFailure(0, {}), RankFailure(2, {})],
        lost="shard 4 (9 of 90 rows)",
    )
    result = write_run(tmp_path / "run", CONFIG, {}, stopped, False)
    assert (result["exit_code"], result["problem"].startswith(said)) == (1, True)
    result = write_run(tmp_path / "run", CONFIG, {}, replace(stopped, stopped_by="rounds"), True)
    assert (result["exit_code"], result["problem"]) == (0, None)


def test_library_versions_are_those_of_their_metadata() -> None:
    assert software.software()["libraries"] == {name: metadata.version(name) for name in software.LIBRARIES}
