"""The compiled kernels are right whatever the compiler does, or they are missing and a job says why."""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from goco_mpi import Ridge
from goco_mpi.compute import kernel_check, kernels
from goco_mpi.data import missing_kernels

ROOT = Path(__file__).resolve().parents[2]
needs_compiler = pytest.mark.skipif(kernels.compiled is None or not shutil.which("cc"), reason="there is no compiler")
REPORT = """
from goco_mpi.data.missing_kernels import compiled_text, kernel_check, kernels
print(*map(kernel_check.reasons.get, (kernels.NAME, compiled_text.NAME)), float("5e-324") * 2 > 0, sep="\\n")
"""


def built(clone, script, flags=""):
    """Build a copy with a script as the compiler. Return why each extension is missing, and if subnormals work."""
    shutil.copytree(ROOT / "goco_mpi", clone / "goco_mpi", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("setup.py", "setup.cfg", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, clone)
    if script:
        (clone / "compiler").write_text(f"#!/bin/sh\n{script}\n")
        (clone / "compiler").chmod(0o755)
    variables = os.environ | {"CC": str(clone / "compiler"), "CFLAGS": flags}
    subprocess.run([sys.executable, "setup.py", "-q", "build_ext", "--inplace"], cwd=clone, env=variables, check=True)
    return subprocess.check_output([sys.executable, "-c", REPORT], cwd=clone, text=True).splitlines()


@pytest.mark.medium
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("", "there was no C compiler"),
        ("echo 'In file a.c:\na.h:7:3: error: unknown type\n1 error' >&2; exit 1", "a.h:7:3: error: unknown type"),
    ],
    ids=["no compiler", "error"],
)
def test_failed_build_replaces_old_kernels_by_its_reason(tmp_path, script, reason):
    assert [reason in line for line in built(tmp_path, script)[:2]] == [True, True]


# The last -O1 only shortens the build.
@needs_compiler
@pytest.mark.medium
def test_fast_math_in_cflags_changes_no_number(tmp_path):
    assert built(tmp_path, 'exec cc "$@" -O1', "-Ofast -funsafe-math-optimizations") == ["None", "None", "True"]


@needs_compiler
@pytest.mark.medium
def test_kernels_with_forced_fast_math_are_not_used(tmp_path):
    reason, _, has_subnormals = built(tmp_path, 'exec cc "$@" -O1 -ffast-math')
    assert "failed the comparison with numpy" in reason
    assert has_subnormals == "True"


@needs_compiler
@pytest.mark.parametrize("name", ["dense", "csr", "factor_product"])
def test_comparison_finds_an_error_in_the_tenth_digit(name):
    right = vars(kernels.compiled)
    wrong = SimpleNamespace(**right | {name: lambda *arguments: right[name](*arguments) * (1 + 1e-10)})
    assert kernel_check.first_difference(kernels.compiled, kernels.KINDS) is None
    assert "is off by 1e-10" in kernel_check.first_difference(wrong, kernels.KINDS)


@pytest.fixture
def lose_kernels(monkeypatch):
    monkeypatch.setattr(kernel_check, "reasons", {})
    missing_kernels.announce.cache_clear()
    yield lambda: kernel_check.reasons.update({kernels.NAME: "cc failed"})
    missing_kernels.announce.cache_clear()


def test_only_the_first_large_fit_announces_missing_kernels(lose_kernels, capsys):
    x, n_lines = np.random.default_rng(0).normal(size=(100_000, 10)), []
    lose_kernels()
    for rows in (x[:1000], x, x):
        Ridge().fit(rows, rows[:, 0])
        n_lines.append(capsys.readouterr().err.count("kernels are missing, so training is several times slower: cc"))
    assert n_lines == [0, 1, 0]
