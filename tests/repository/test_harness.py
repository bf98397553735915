"""The plugin in conftest.py: a failure on one rank is reported, and ends all ranks."""

import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

CONFTEST = Path(__file__).parents[1] / "conftest.py"
TIMEOUT_S = 300
"""What a hanging job is ended by; a failing one takes seconds."""

HEAD = """\
import pytest
from mpi4py import MPI

world = MPI.COMM_WORLD
"""


def pytest_on_two_ranks(mpiexec: list[str], directory: Path, body: str) -> subprocess.CompletedProcess[str]:
    shutil.copy(CONFTEST, directory)
    (directory / "test_inner.py").write_text(HEAD + body)
    (directory / "pytest.ini").write_text("[pytest]\naddopts = -p no:cacheprovider\n")
    return subprocess.run(
        [*mpiexec, "-n", "2", sys.executable, "-m", "pytest", "--only-mpi", "-q", "test_inner.py"],
        cwd=directory,
        env={**os.environ, "OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )


# In each, rank 0 waits for rank 1 and would do so for ever.
FAILURES = {
    "assertion": """
@pytest.mark.mpi(min_size=2)
def test_inner():
    assert world.rank == 0, "the reason"
    world.Barrier()
""",
    "import": """
if world.rank == 1:
    raise ValueError("the reason")
world.Barrier()
""",
    "fixture": """
@pytest.fixture
def broken():
    if world.rank == 1:
        raise ValueError("the reason")

@pytest.mark.mpi(min_size=2)
def test_inner(broken):
    world.Barrier()
""",
    "teardown": """
@pytest.fixture
def broken():
    yield
    if world.rank == 1:
        raise ValueError("the reason")
    world.Barrier()

@pytest.mark.mpi(min_size=2)
def test_inner(broken):
    pass
""",
    "session": """
from goco_mpi.mpi.session import Session

@pytest.mark.mpi(min_size=2)
def test_inner():
    with Session() as session:
        assert session.rank == 0, "the reason"
        session.comm.plain.Barrier()
""",
}


@pytest.mark.parametrize("where", FAILURES)
@pytest.mark.medium
@pytest.mark.variants(1)
def test_a_failure_on_one_rank_is_told_and_ends_all(mpiexec: list[str], tmp_path: Path, where: str) -> None:
    ended = pytest_on_two_ranks(mpiexec, tmp_path, FAILURES[where])
    assert ended.returncode != 0
    assert "rank 1/2 FAILED" in ended.stderr
    assert "test_inner.py" in ended.stderr
    assert "the reason" in ended.stderr
    assert "rank 0/2 FAILED" not in ended.stderr


PASSING = """
@pytest.mark.mpi(min_size=2)
def test_on_two():
    world.Barrier()

@pytest.mark.mpi
def test_on_any():
    pass

@pytest.mark.mpi(min_size=3)
def test_on_three():
    assert False

@pytest.mark.mpi
@pytest.mark.ranks(1, 3)
def test_on_one_or_three():
    assert False

def test_serial():
    assert False
"""


@pytest.mark.medium
def test_one_rank_reports_what_these_ranks_can_run(mpiexec: list[str], tmp_path: Path) -> None:
    ended = pytest_on_two_ranks(mpiexec, tmp_path, PASSING)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert ended.stdout.count("2 passed, 3 deselected") == 1
    assert "FAILED" not in ended.stdout + ended.stderr


@pytest.mark.medium
def test_keep_going_reports_every_failed_test(mpiexec: list[str], tmp_path: Path) -> None:
    body = "@pytest.mark.mpi\n@pytest.mark.parametrize('n', range(4))\ndef test_odd(n): assert n % 2 or world.rank"
    ended = pytest_on_two_ranks([str(CONFTEST.parent / "support" / "keep_going.sh"), *mpiexec], tmp_path, body)
    assert ended.returncode == 1
    assert ended.stdout.splitlines()[-2:] == [f"FAILED test_inner.py::test_odd[{n}]" for n in (0, 2)]


MARKED = """
from pytest import mark

@mark.parametrize("a", range(7))
@mark.parametrize("b", range(7))
def test_product(a, b): ...

@mark.variants(3)
@mark.parametrize("a", range(7))
def test_limited(a): ...

@mark.slow
@mark.parametrize("a", range(7))
def test_slow(a): ...

@mark.medium
def test_medium(): ...

@mark.release
def test_release(): ...
"""


@pytest.mark.medium
def test_suites_and_parts_run_every_variant_once(tmp_path: Path) -> None:
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "test_inner.py").write_text(MARKED)

    def chosen(which: str) -> list[str]:
        command = [sys.executable, "-m", "pytest", "-q", "--collect-only", f"--goco-combinations={which}"]
        return re.findall(r"::test_(.*)", subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT_S))

    ci = chosen("ci")
    # The first row and the first column of the product have every value.
    assert Counter(name.partition("[")[0] for name in ci) == {"product": 13, "limited": 3, "slow": 1, "medium": 1}
    assert "slow[0]" in ci
    quick = chosen("quick")
    assert [name.partition("[")[0] for name in quick] == ["product", "limited", "slow"]
    assert sorted(quick + chosen("medium")) == sorted(ci)
    every = [*ci, *chosen("0/2"), *chosen("3/2")]
    assert len(every) == len(set(every)) == 49 + 7 + 7 + 2


COSTLY = """
from pytest import mark

def test_light(): ...

@mark.medium
@mark.every_quarter
def test_kept(): ...
""" + "".join(
    f"@mark.{marker}\n@mark.parametrize('a', range(2))\ndef test_{marker}_{number}(a): ...\n"
    for marker in ("medium", "cluster")
    for number in range(12)
)


@pytest.mark.medium
def test_quarters_run_costly_tests_once_and_check_their_ledgers(tmp_path):
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "test_inner.py").write_text(COSTLY)
    (tmp_path / "released").mkdir()
    (tmp_path / "released" / "test_old.py").write_text(
        "from pytest import mark\n@mark.parametrize('a', range(20))\ndef test_file(a): ..."
    )

    def passed(ledger, *options):
        (tmp_path / ledger).mkdir()
        command = [sys.executable, "-m", "pytest", "-rp", "--goco-combinations=ci", f"--goco-ledger={ledger}", *options]
        printed = subprocess.check_output(command, cwd=tmp_path, text=True, timeout=TIMEOUT_S)
        return Counter(re.findall(r"PASSED .*::test_(.*)", printed))

    def is_complete(ledger, *quarter):
        check = [sys.executable, CONFTEST.parent / "checks" / "never_run.py", tmp_path / ledger, *quarter]
        return subprocess.run(check, capture_output=True, timeout=TIMEOUT_S).returncode == 0

    quarters = [passed(quarter, f"--goco-quarter={quarter}") for quarter in "1234"]
    every = passed("all")
    assert len(every) == 2 + 48 + 20
    assert sum(quarters, Counter()) == every + Counter(light=3, kept=3)
    assert all(2 < len(names) < len(every) / 2 for names in quarters)
    assert all(is_complete(quarter, quarter) for quarter in "1234")
    assert is_complete("all")
    assert not is_complete("1", "2")
    assert not is_complete("1")
    assert not passed("none", "--goco-quarter=1", "-k", "no_such_test")
    assert not is_complete("none", "1")


@pytest.mark.medium
def test_mpi_tests_stay_out_of_a_serial_run(tmp_path: Path) -> None:
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "test_inner.py").write_text(HEAD + PASSING.replace("assert False", "assert True"))
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p no:cacheprovider\n")
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", f"--basetemp={tmp_path / 'inner'}", "test_inner.py"],
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "1 passed, 4 deselected" in ended.stdout


@pytest.mark.medium
def test_the_ledger_names_tests_that_have_not_run(tmp_path: Path) -> None:
    shutil.copy(CONFTEST, tmp_path)
    (tmp_path / "released").mkdir()
    (tmp_path / "released" / "test_old.py").write_text(
        "from pytest import mark\n@mark.slow\n@mark.parametrize('a', range(2))\ndef test_file(a): ..."
    )
    (tmp_path / "test_inner.py").write_text(f"{MARKED}\nimport pytest\ndef test_skipped(): pytest.skip()")
    (tmp_path / "test_module.py").write_text("import pytest\npytest.skip(allow_module_level=True)")

    def missing_after(which: str) -> set[str]:
        command = [sys.executable, "-m", "pytest", f"--goco-combinations={which}", f"--goco-ledger={tmp_path}"]
        subprocess.run(command, cwd=tmp_path, check=True, timeout=TIMEOUT_S)
        check = [sys.executable, CONFTEST.parent / "checks" / "never_run.py", tmp_path]
        ended = subprocess.run(check, capture_output=True, text=True, timeout=TIMEOUT_S)
        assert ended.returncode == 1
        return set(re.findall(r"NEVER RUN: .*test_(.*)", ended.stdout))

    assert missing_after("quick") == {"skipped", "module.py", "medium", "file[1]"}
    assert missing_after("medium") == {"skipped", "module.py"}
