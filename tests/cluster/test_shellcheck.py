"""Check the scripts of the repository with shellcheck."""

import shutil
import subprocess
from collections.abc import Callable

import jobs
import pytest
import slurm

STANDINS = [jobs.REPOSITORY / "tests" / "cluster" / "standins" / name for name in ("ssh", "apptainer")]

pytestmark = pytest.mark.cluster


def test_shellcheck_finds_nothing(need: Callable[[str | None], None], required: bool) -> None:
    if required and not shutil.which("shellcheck"):
        slurm.install(["shellcheck"])
    need(None if shutil.which("shellcheck") else "no shellcheck: apt-get install shellcheck")
    scripts = sorted((jobs.REPOSITORY / "jobscripts").glob("**/*.sh"))
    ended = subprocess.run(["shellcheck", *scripts, *STANDINS], capture_output=True, text=True)
    assert ended.returncode == 0, ended.stdout
