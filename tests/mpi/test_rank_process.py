"""A process behind a wrapper joins its job or fails with the cause. It only runs alone on evidence."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")

SIZE = "import os; from goco_mpi.mpi.session import Session; os.write(1, b'%d' % Session().size)"
FIT = """
import os
from goco_mpi import Ridge
rank = int(os.environ.get("PMI_RANK") or os.environ.get("PMIX_RANK", 0))
os.write(1, b"%d" % round(Ridge(distributed=True).fit([[0.0], [1.0]], [10.0 * rank] * 2).intercept_))
"""
ERASE_VARIABLES = """
import ctypes  # as setproctitle does, after it has copied them
os.environ.update(os.environ)
first, end = map(int, open("/proc/self/stat").read().split()[49:51])
ctypes.memset(first, 0, end - first)
"""


def python(program):
    return [sys.executable, "-c", program]


def wrapper(before="", options=""):
    return python(f"import os, subprocess, sys\n{before}\nsys.exit(subprocess.call(sys.argv[1:], {options}))")


@pytest.fixture
def run(mpiexec, tmp_path):
    def on_ranks(*words, n_ranks=2):
        command = [*mpiexec, "-n", str(n_ranks), *words]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)

    return on_ranks


@pytest.fixture
def uses_descriptor(run):
    return bool(run("sh", "-c", "echo $PMI_FD; sleep 0.5").stdout.strip())  # the output of a very short job can be lost


def test_a_wrapper_never_splits_the_job(run, uses_descriptor):
    ended = run(*wrapper(), *python(SIZE))
    checked = run(*wrapper(), sys.executable, "-m", "goco_mpi", "info", "--check")
    assert ended.stdout == ("" if uses_descriptor else "22")
    for one in (ended, checked) if uses_descriptor else ():
        assert one.returncode
        assert "A wrapper (process" in one.stderr
        assert "Traceback" not in one.stderr


def test_a_job_of_one_rank_needs_no_connection(run):
    assert run(*wrapper(), *python(SIZE), n_ranks=1).stdout == "1"


@pytest.mark.variants(1)
@pytest.mark.medium
@pytest.mark.parametrize(
    "words",
    [
        [*wrapper("from goco_mpi import Ridge", "close_fds=False"), *python(FIT)],
        python("import multiprocessing; multiprocessing.current_process().name = 'rank'" + FIT),
    ],
    ids=["import in the wrapper", "name of the process"],
)
def test_imports_and_names_are_no_evidence(run, words):
    ended = run(*words)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "55", "")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("before", "reason"),
    [
        ("from mpi4py import MPI", "it is the child of a rank"),
        (ERASE_VARIABLES + "from mpi4py import MPI", "it is the child of a rank"),
        ("os.environ['GOCO_ALONE'] = '1'", "GOCO_ALONE is 1"),
        (
            "os.environ.clear(); os.environ.update(PATH=os.defpath, HOME=os.getcwd())",
            "a wrapper has removed the variables",
        ),
    ],
    ids=["rank", "rank with a title", "stated", "no variables"],
)
def test_a_process_says_why_it_runs_alone(run, before, reason):
    ended = run(*wrapper(before), *python(f"import goco_mpi.mpi.process.polling; {SIZE}"))  # any module may come first
    assert (ended.returncode, ended.stdout) == (0, "11")
    assert ended.stderr.count(f"runs alone, as {reason}") == 2


@pytest.mark.medium
def test_divided_rows_need_the_variables_of_the_launcher(run):
    ended = run("env", "-i", *python(FIT))
    assert ended.returncode
    assert "but a wrapper has removed the variables" in ended.stderr


@pytest.mark.medium
def test_workers_of_joblib_leave_the_rank_its_place(run):
    ended = run(*python(f"import joblib; joblib.Parallel(2)([joblib.delayed(exec)({SIZE!r}, {{}})]); {SIZE}"))
    assert (ended.returncode, sorted(ended.stdout)) == (0, list("1122")), ended.stderr


@pytest.mark.medium
def test_a_group_needs_no_rank_outside_of_it(run):
    program = """
from mpi4py import MPI
group = MPI.COMM_WORLD.Split(MPI.COMM_WORLD.rank > 0)
if MPI.COMM_WORLD.rank > 0:
    from goco_mpi import Ridge
    from goco_mpi.mpi.membership import roll_call
    roll_call.ANSWER_LIMIT_S = float("inf")
    Ridge(comm=group).fit([[0.0], [1.0]], [0.0, 1.0])
"""
    ended = run(*python(program), n_ranks=3)
    assert (ended.returncode, ended.stderr) == (0, "")
