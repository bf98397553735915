"""The facts in a launcher's variables, and the number of threads of a rank."""

import os
import subprocess
import sys

import pytest

from goco_mpi.mpi.process import launcher
from goco_mpi.mpi.process.launcher import Launch, inspect, limit_threads

OPEN_MPI = {"OMPI_COMM_WORLD_SIZE": "8", "OMPI_COMM_WORLD_RANK": "3", "OMPI_COMM_WORLD_LOCAL_SIZE": "4"}
HYDRA = {"PMI_SIZE": "6", "PMI_RANK": "2", "MPI_LOCALNRANKS": "3"}
SRUN = {"SLURM_STEP_NUM_TASKS": "8", "SLURM_PROCID": "5", "SLURM_STEP_TASKS_PER_NODE": "4(x2)"}
BLAS = launcher._THREAD_VARIABLES


@pytest.mark.parametrize(
    ("environment", "expected"),
    [
        (OPEN_MPI, Launch("Open MPI mpiexec", 8, 3, 4)),
        (HYDRA, Launch("mpiexec (PMI)", 6, 2, 3)),
        (SRUN, Launch("srun", 8, 5, 4)),
        ({**SRUN, "SLURM_STEP_TASKS_PER_NODE": "16"}, Launch("srun", 8, 5, 16)),
        ({**SRUN, "SLURM_STEP_TASKS_PER_NODE": "3,2(x2),1"}, Launch("srun", 8, 5, 3)),
        ({}, Launch("none", None, 0, 1)),
        # A Slurm allocation without a step has no tasks.
        ({"SLURM_JOB_ID": "7", "SLURM_NTASKS": "8"}, Launch("none", None, 0, 1)),
    ],
    ids=["Open MPI", "Hydra", "srun", "srun one node", "srun uneven", "alone", "Slurm allocation"],
)
def test_launcher_variables_are_read(environment: dict[str, str], expected: Launch) -> None:
    assert inspect(environment) == expected


def test_mpiexec_takes_precedence_over_slurm() -> None:
    # The tasks of Slurm's step are then the proxies of mpiexec, one per node.
    proxies = {"SLURM_STEP_NUM_TASKS": "2", "SLURM_PROCID": "1", "SLURM_STEP_TASKS_PER_NODE": "1(x2)"}
    assert inspect({**proxies, **HYDRA}) == inspect(HYDRA)
    assert inspect({**proxies, **OPEN_MPI}) == inspect(OPEN_MPI)
    assert inspect({**HYDRA, **OPEN_MPI}) == inspect(OPEN_MPI)


def test_srun_with_pmi2_counts_the_ranks_of_a_node() -> None:
    # Slurm's pmi2 plugin sets PMI_SIZE and PMI_RANK, but not MPI_LOCALNRANKS as MPICH's mpiexec does.
    # If all ranks counted as those of one node, each would use too few cores.
    launch = inspect({**SRUN, "PMI_SIZE": "8", "PMI_RANK": "5"})
    assert launch == Launch("srun", 8, 5, 4)


def test_invalid_variables_are_ignored() -> None:
    launch = inspect({"PMI_SIZE": "many", "PMI_RANK": "", "MPI_LOCALNRANKS": "?"})
    assert (launch.rank, launch.n_local) == (0, 1)


@pytest.fixture
def environment(monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """Replace the environment by an empty one, as before numpy is imported."""
    empty: dict[str, str] = {}
    monkeypatch.setattr(launcher.os, "environ", empty)
    monkeypatch.delitem(sys.modules, "numpy", raising=False)
    monkeypatch.setattr(launcher, "usable_cores", lambda: 16)
    monkeypatch.setattr(launcher, "node_cores", lambda: 16)
    monkeypatch.setattr(launcher.threads, "_n_threads", 1)
    monkeypatch.setattr(launcher, "_own_variables", {})
    monkeypatch.setattr(launcher, "_counted_ranks", None)
    return empty


def blas(environment: dict[str, str]) -> dict[str, str]:
    """Return the environment without the variables of pytest."""
    return {name: value for name, value in environment.items() if name in BLAS}


@pytest.mark.parametrize(("n_local", "threads"), [(1, 16), (3, 5), (4, 4), (16, 1), (64, 1)])
def test_ranks_share_the_cores_of_their_node(environment: dict[str, str], n_local: int, threads: int) -> None:
    assert limit_threads(Launch("none", n_local, 0, n_local)) == threads == launcher.threads.count()
    assert blas(environment) == dict.fromkeys(BLAS, str(threads))


def test_a_bound_rank_gets_no_more_threads_than_its_cores(
    environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(launcher, "usable_cores", lambda: 2)
    assert limit_threads(Launch("none", 4, 0, 4)) == 2


@pytest.mark.parametrize("variable", BLAS)
def test_the_users_number_of_threads_is_kept(environment: dict[str, str], variable: str) -> None:
    environment[variable] = "7"
    assert limit_threads(Launch("none", 4, 0, 4)) == 7
    assert blas(environment) == dict.fromkeys([variable] if variable == "OMP_NUM_THREADS" else BLAS, "7")


def test_a_list_for_nested_regions_is_a_valid_setting(environment: dict[str, str]) -> None:
    environment["OMP_NUM_THREADS"] = "3,2"
    assert limit_threads(Launch("none", 4, 0, 4)) == 3
    assert blas(environment) == {"OMP_NUM_THREADS": "3,2"}


@pytest.mark.parametrize("value", ["", "0", "many"])
def test_invalid_numbers_of_threads_are_replaced(environment: dict[str, str], value: str) -> None:
    environment["OMP_NUM_THREADS"] = value
    assert limit_threads(Launch("none", 4, 0, 4)) == 4
    assert blas(environment) == dict.fromkeys(BLAS, "4")


def test_the_environment_is_unchanged_once_numpy_is_imported(
    environment: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "numpy", os)  # any module, as only its name matters
    limited: list[int] = []
    monkeypatch.setattr("threadpoolctl.threadpool_limits", lambda limits, user_api: limited.append(limits))
    assert [limit_threads(Launch("none", 4, 0, 4))] == limited
    assert blas(environment) == {}


@pytest.mark.parametrize(
    ("variables", "expected"),
    [
        ({"PMI_SIZE": "64"}, 8),
        ({"PMIX_RANK": "3"}, 8),
        ({"PALS_RANKID": "3"}, 8),
        ({"PMI_SIZE": "64", "OMP_NUM_THREADS": "3"}, 3),
        ({"PMI_SIZE": "64", "MPI_LOCALNRANKS": "4"}, 4),
    ],
)
def test_mpi_counts_ranks_that_the_launcher_does_not_report(
    environment: dict[str, str], variables: dict[str, str], expected: int
) -> None:
    launch = inspect(variables)
    environment.update(variables)
    limit_threads(launch)
    launcher.count_ranks(launch, 2)
    assert launcher.threads.count() == launcher.rank_threads(launch) == expected
    assert environment["OMP_NUM_THREADS"] == str(expected)


def test_cores_are_positive() -> None:
    assert 1 <= launcher.usable_cores() <= launcher.node_cores()


@pytest.mark.variants(1)
@pytest.mark.parametrize("first", ["", "import numpy\n"])
def test_blas_uses_the_limit(mpiexec: list[str], first: str) -> None:
    # In a new process, as the way to set the limit depends on whether numpy is imported.
    program = first + (
        "from goco_mpi.mpi.process.start import THREADS\n"
        "from goco_mpi.mpi.session import Session\n"
        "Session().close()\n"
        "import numpy, os, threadpoolctl\n"
        "pools = {p['num_threads'] for p in threadpoolctl.threadpool_info() if p['user_api'] == 'blas'}\n"
        # One write per rank, as the output of several could be mixed.
        "os.write(1, (' '.join(map(str, [THREADS, *pools])) + chr(10)).encode())\n"
    )
    environment = {name: value for name, value in os.environ.items() if name not in BLAS}
    ran = subprocess.run(
        [*mpiexec, "-n", "2", sys.executable, "-c", program],
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    expected = max(1, min(launcher.usable_cores(), launcher.node_cores() // 2))
    lines = ran.stdout.splitlines()
    assert len(lines) == 2
    for line in lines:
        threads, *pools = line.split()
        assert threads == str(expected)
        assert set(pools) <= {str(expected)}  # empty if threadpoolctl does not know numpy's BLAS
