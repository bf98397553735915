"""The launcher of ``--mpiexec``."""

import sys
from pathlib import Path

import pytest

from goco_mpi.cli.main import main
from goco_mpi.cli.sweep import launcher_words


@pytest.mark.parametrize("given", ["'", "", " "])
def test_invalid_command_prints_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], given: str
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("sweep.toml").write_text('ranks = 2\nbase = {data.source = "synthetic"}\ngrid = {"seed" = [0]}\n')
    assert main(["sweep", "sweep.toml", "--mpiexec", given]) == 2
    said = capsys.readouterr().err
    assert said.startswith("goco: --mpiexec must be a command")
    assert said.count("\n") == 1


def test_launcher_next_to_python_is_the_default(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tmp_path / "with a space"
    directory.mkdir()
    monkeypatch.setattr(sys, "executable", str(directory / "python"))
    assert launcher_words(None) == ["mpiexec"]
    (directory / "mpiexec").touch()
    assert launcher_words(None) == [str(directory / "mpiexec")]
