"""The archives of files that releases wrote. ``README.md`` lists their contents."""

import contextlib
import copy
import io
import json
import tarfile
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from stored_fits import frame

from goco_mpi import load_model
from goco_mpi.cli.main import main
from goco_mpi.record.run_directory import read_run


def contents_of(archive):
    with tarfile.open(archive) as packed:
        return {entry.name: packed.extractfile(entry).read() for entry in packed}


def write(contents, directory):
    for name, content in contents.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(content)


def unpack(archive, directory):
    write(contents_of(archive), directory)


class Release:
    def __init__(self, name, other_runs, later_states=()):
        self.name, self.contents = name, {}
        for part in (name, *later_states):
            self.contents |= contents_of(Path(__file__).with_name(f"files-{part}.tar.xz"))
        self.expected = json.loads(self.contents["expected.json"])
        self.runs = [*self.expected["runs"], *other_runs]
        self.checkpoints = sorted(
            {name.partition(".")[0] for name in self.contents if ".checkpoints/" in name and "@" in name}
        )
        self.fit_directories = sorted({name.split("/")[1] for name in self.contents if name.startswith("fits/")})

    def has(self, directory):
        return any(name.startswith(f"{directory}/") for name in self.contents)

    def method_of(self, run):
        return json.loads(self.contents[f"{run}/run.json"])["config"]["method"]["kind"]

    def result_of(self, run):
        return json.loads(self.contents[f"{run}/run.json"])["result"]

    def unpack(self, directory):
        write(self.contents, directory)
        return directory


FIRST = Release("0.1.0", ["stopped", "resumed", "warm"])
WITH_TABLES = Release("3e35bb6", ["resumed"], later_states=["state-3", "state-4", "state-5", "state-6"])
WITH_PATHS = Release("0.2.0", ["stopped", "resumed", "warm"])
UNFINISHED = [f"{run}-unfinished" for run in ("default", "first_edition", "search", "exact", "goco")]
WITH_EDITIONS = Release("0.3.0", ["stopped", "resumed", "warm", *UNFINISHED])
WITH_REFIT = Release("0.4.0", ["stopped", "resumed", "warm", *UNFINISHED])
WITH_DEALS = Release("0.5.0", ["stopped", "resumed", "warm", "dealt", *UNFINISHED])
WITH_OWN_MODELS = Release("0.6.0", ["stopped", "resumed", "warm", "dealt"])


def is_biased(run: Path | str) -> bool:
    """Return whether the release itself has found a bias in a run. Only then does its model need the flag."""
    return bool(read_run(Path(run)).run["result"].get("biased"))


def flag_for(run: Path | str) -> list[str]:
    return ["--allow-failed"] if is_biased(run) else []


def stored_model(run: Path | str) -> Any:
    with warnings.catch_warnings():
        warnings.filterwarnings("ignore", "The result may be biased")
        return load_model(run, allow_failed=is_biased(run))


def check_predictions(release, run, capsys):
    expected, model = release.expected["runs"][run], stored_model(run)
    np.testing.assert_allclose(model.coef_, expected["coef"], rtol=1e-12)
    np.testing.assert_allclose(model.intercept_, expected["intercept"], rtol=1e-12)
    assert main(["predict", run, expected["data"], *flag_for(run)]) == 0
    now, before = capsys.readouterr().out.splitlines(), expected["printed"].splitlines()
    if hasattr(model, "classes_"):
        assert now == before
    else:
        assert now[0] == before[0]
        np.testing.assert_allclose(np.array(now[1:], float), np.array(before[1:], float), atol=1e-11)


def assert_same(found, expected, accuracy):
    assert found.keys() == expected.keys()
    for name, values in expected.items():
        if np.asarray(values).dtype.kind == "f":
            np.testing.assert_allclose(found[name], values, rtol=accuracy, atol=accuracy / 100, err_msg=name)
        else:
            assert found[name] == values, name


def assert_same_outputs(model, coefficients, intercept, accuracy):
    """A pair gives effects to its columns, which it did not in 0.4.0. No training row may show that."""
    earlier, rows = copy.copy(model), frame()
    earlier.coef_, earlier.intercept_ = np.array(coefficients), np.array(intercept)
    call = "predict_proba" if hasattr(model, "classes_") else "predict"
    np.testing.assert_allclose(getattr(model, call)(rows), getattr(earlier, call)(rows), rtol=accuracy)


def check_replay(run: Path | str, *options: str) -> bool:
    """Check that a run replays, or that one message refuses it. Return whether it has replayed."""
    with contextlib.redirect_stdout(io.StringIO()) as printed, contextlib.redirect_stderr(io.StringIO()) as said:
        code = main(["replay", str(run), *options])
    if code == 0:
        assert "within" in printed.getvalue()
        return True
    (message,), version = said.getvalue().splitlines(), read_run(Path(run)).run["environment"]["goco_mpi"]
    assert code == 2, message
    assert f"is from goco {version}. Replay it" in message or "a checkpoint of another version" in message
    return False


def assert_similar_loss(found: Path | str, losses: Any) -> None:
    """Check that a continued run lacks at most 5 % of the decrease in the ``losses`` of the whole run.

    A method may begin again at the mean of the stored parameters, and then lacks its momentum. Without old messages,
    it may also be faster.
    """
    first, *_, last = losses
    assert read_run(Path(found)).history["loss"][-1] <= last + 0.05 * (first - last)


def assert_similar_outputs(found: Path | str, stored: Path | str, data: str) -> None:
    """Check that the outputs of two models differ by at most a quarter of their deviation, in the root mean square."""

    def outputs(run: Path | str) -> Any:
        model, rows = stored_model(run), pd.read_csv(data, dtype={"zip": str})  # goco predict would need all ranks
        rows = rows if hasattr(model, "encoding_") else rows[model.feature_names_in_]
        return model.predict_proba(rows) if hasattr(model, "classes_") else model.predict(rows)

    now, before = outputs(found), outputs(stored)
    assert np.sqrt(np.mean((now - before) ** 2)) <= 0.25 * np.sqrt(before.var(axis=0).mean())


def assert_same_model(release, out, run):
    """Check a continued run. An exact method must find the same optimum, and all others a model that is as good."""
    data, tolerance = release.expected["runs"][run]["data"], 1e-4
    if release.method_of(run) not in ("lbfgs", "goco_exact"):
        assert_similar_loss(out, pd.read_csv(io.BytesIO(release.contents[f"{run}/history.csv"]))["loss"])
        assert_similar_outputs(out, run, data)
        return
    if path := release.result_of(run).get("path"):
        chosen = read_run(Path(out)).run["result"]["path"]["chosen"]
        if chosen != pytest.approx(path["chosen"], rel=1e-6):  # a search that had not chosen has begun again
            assert_similar_outputs(out, run, data)
            return
    model, expected = load_model(out), release.expected["runs"][run]
    if hasattr(model, "encoding_") and model.encoding_.pairs:
        assert_same_outputs(model, expected["coef"], expected["intercept"], tolerance)
        return
    np.testing.assert_allclose(model.coef_, expected["coef"], rtol=tolerance, atol=tolerance / 100)
    found, old = np.ravel(model.intercept_), np.ravel(expected["intercept"])
    if len(old) > 1:  # the same number added to all classes gives the same model
        found, old = found - found.mean(), old - old.mean()
    np.testing.assert_allclose(found, old, rtol=tolerance, atol=tolerance)
