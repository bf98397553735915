"""A rank gets the cores that it was given, and no others, whatever OpenMP or the MPI library binds."""

import json
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from goco_mpi.mpi.process import launcher

CORES = sorted(os.sched_getaffinity(0))[:2] if hasattr(os, "sched_getaffinity") else []
needs_cores = pytest.mark.skipif(len(CORES) < 2, reason="needs Linux and two cores")
FIRST, SECOND = CORES if len(CORES) == 2 else (0, 1)
SPREAD = {"OMP_PROC_BIND": "spread", "OMP_PLACES": "threads"}
# Loading scikit-learn's OpenMP binds as importing scikit-learn does, in less time.
GOMP = next(Path(find_spec("sklearn").origin).parent.parent.glob("scikit_learn.libs/libgomp*"), "libgomp.so.1")
LOAD = f"import ctypes; ctypes.CDLL('{GOMP}')\n"
USE = "from goco_mpi.mpi.process import launcher; launcher.use_cores()\n"
OLD_GOMP = "from goco_mpi.mpi.process import binding; binding._OpenMp._reported_cores = lambda self: frozenset()\n"
REPORT = """
import json, os, threading
from goco_mpi.compute import threads
together = threading.Barrier(threads.count(), timeout=30)
def cores(task):
    together.wait()
    return sorted(os.sched_getaffinity(0))
print(json.dumps(threads.each(cores, range(threads.count()))))
"""


def output(program, variables, given=CORES):
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("OMP_", "PMI", "MV"))}
    kept = {name: value for name, value in kept.items() if not name.endswith("_NUM_THREADS")}
    command = [sys.executable, "-c", f"import os; os.sched_setaffinity(0, {given})\n{program}"]
    ended = subprocess.run(command, env=kept | variables, capture_output=True, text=True, timeout=60)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


def cores_of_threads(program, variables, given=CORES):
    return json.loads(output(program + REPORT, variables, given))


@pytest.mark.medium
@needs_cores
def test_fit_gets_all_cores_after_scikit_learn_has_bound():
    program = f"import os, sklearn, goco_mpi\nassert os.sched_getaffinity(0) == {{{FIRST}}}\n"
    assert cores_of_threads(program + "goco_mpi.Ridge().fit([[0], [1]], [0, 1])", SPREAD) == [CORES, CORES]


@needs_cores
def test_threads_get_exactly_the_given_cores():
    cases = [
        (LOAD + USE, {"OMP_PLACES": f"{{{SECOND}}}"}, CORES),
        (USE + LOAD + USE, SPREAD, CORES),
        (LOAD + USE, SPREAD, [SECOND]),
        (LOAD + USE, {"GOMP_CPU_AFFINITY": f"{FIRST} {SECOND}"}, [SECOND]),  # OpenMP itself leaves the given core
        (LOAD + OLD_GOMP + USE, SPREAD, CORES),
        (OLD_GOMP + LOAD + USE, {"GOMP_CPU_AFFINITY": f"{FIRST} {SECOND}"}, [SECOND]),
    ]
    for program, variables, given in cases:
        assert cores_of_threads(program, variables, given) == [given] * len(given), (program, variables)


@needs_cores
def test_cores_that_the_program_chooses_are_kept():
    program = LOAD + USE + f"os.sched_setaffinity(0, [{FIRST}])\n" + USE
    assert cores_of_threads(program, SPREAD) == [[FIRST]]


@pytest.mark.medium
@needs_cores
def test_check_reports_the_cores_of_a_fit(tmp_path):
    program = LOAD + f"from goco_mpi.cli.main import main; main(['info', '--check', '--out', '{tmp_path}/run'])"
    assert "2 per rank, on 2 of" in output(program, SPREAD | {"COLUMNS": "200"})


MVAPICH = f"""
import mpi4py
mpi4py.rc.initialize = False
from mpi4py import MPI
start = MPI.Init_thread
def init_thread(required):  # as MVAPICH2 does
    if os.environ.get("MV2_ENABLE_AFFINITY") != "0":
        os.sched_setaffinity(0, [{FIRST}])
        required = MPI.THREAD_SINGLE
    return start(required)
MPI.Init_thread, MPI.Get_library_version = init_thread, lambda: "MVAPICH2 Version      :\\t2.3.7"
"""


@needs_cores
@pytest.mark.parametrize(
    ("before", "variables", "is_advised"),
    [
        ("", {}, False),
        ("", {"MV2_ENABLE_AFFINITY": "1"}, True),
        ("import goco_mpi; MPI.Init_thread(MPI.THREAD_MULTIPLE)\n", {}, True),
    ],
    ids=["default", "asked to bind", "started by the program"],
)
def test_binding_of_mvapich_is_prevented_or_undone(before, variables, is_advised):
    session = "from goco_mpi.mpi.process.start import thread_advice; print(thread_advice('multiple'))\n"
    advice, cores = output(MVAPICH + before + session + REPORT, variables).splitlines()
    assert json.loads(cores) == [CORES, CORES]
    assert advice.endswith("Export MV2_ENABLE_AFFINITY=0.") if is_advised else not advice


def test_advice_names_the_cause_of_a_low_level(monkeypatch):
    monkeypatch.setattr(os, "environ", {"MV2_USE_BLOCKING": "1"})
    for library, provided, requested, words in [
        ("MVAPICH Version: 3.0", "single", "multiple", "MVP_ENABLE_AFFINITY=0"),
        ("MVAPICH2 Version : 2.3.7", "serialized", "multiple", "Unset MV2_USE_BLOCKING"),
        ("MVAPICH2 Version : 2.3.7", "funneled", "funneled", "MPI4PY_RC_THREAD_LEVEL=multiple"),
        ("MPICH Version: 5.0", "funneled", None, "The program has initialized"),
        ("Open MPI v4.1", "serialized", "multiple", "Open MPI v4.1 only provides the level serialized"),
    ]:
        assert words in launcher.thread_level_advice(library, provided, requested, "multiple")
