"""Commands whose output is piped into a program that ends early, such as ``head``."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from goco_mpi.cli.main import main

SIMULATE = "simulate", "experiment.toml", "--ranks", "2"


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with a table, an experiment and its run."""
    path = tmp_path_factory.mktemp("pipes")
    (path / "rows.csv").write_text("x,y\n" + "".join(f"{row % 7 / 2},{row % 5 / 3}\n" for row in range(5000)))
    (path / "experiment.toml").write_text(f'data = {{ source = "{path / "rows.csv"}", target = "y" }}\n')
    assert main(["simulate", str(path / "experiment.toml"), "--ranks", "2", "--quiet", "--out", str(path / "run")]) == 0
    return path


def into_closed_pipe(folder: Path, *words: str, unbuffered: str = "", has_errors: bool = False) -> tuple[int, str]:
    """Return the exit code and the standard error of a command whose output has no reader."""
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        ended = subprocess.run(
            [sys.executable, "-m", "goco_mpi", *words],
            cwd=folder,
            env={**os.environ, "PYTHONUNBUFFERED": unbuffered},
            stdout=pipe,
            stderr=pipe if has_errors else subprocess.PIPE,
            text=True,
            timeout=120,
            check=False,
        )
    return ended.returncode, ended.stderr or ""


@pytest.mark.variants("all")
@pytest.mark.parametrize("unbuffered", ["", "1"], ids=["buffered", "unbuffered"])
@pytest.mark.parametrize(
    "command",
    ["info", "--help", "report run", "predict run rows.csv", "watch run"],
)
def test_a_closed_pipe_is_no_error(folder: Path, command: str, unbuffered: str) -> None:
    assert into_closed_pipe(folder, *command.split(), unbuffered=unbuffered) == (0, "")


def test_a_command_writes_its_files_without_a_reader(folder: Path) -> None:
    assert into_closed_pipe(folder, *SIMULATE, "--out", "second", unbuffered="1", has_errors=True) == (0, "")
    assert (folder / "second" / "run.json").exists()


def test_an_error_keeps_its_exit_code_without_a_reader(folder: Path) -> None:
    assert into_closed_pipe(folder, "report", "nothing", has_errors=True) == (2, "")


def test_predict_stops_reading_without_a_reader(folder: Path) -> None:
    (folder / "new").mkdir()
    (folder / "new" / "1.csv").write_text("x\n" + "0.5\n" * 5000)
    (folder / "new" / "2.csv").write_text("x\nno number\n")
    assert main(["predict", str(folder / "run"), str(folder / "new" / "*.csv")]) == 2
    assert into_closed_pipe(folder, "predict", "run", "new/*.csv") == (0, "")
