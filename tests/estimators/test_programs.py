"""Programs of users: a script of scikit-learn with another import, started with and without a launcher."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPT = """
from sklearn.datasets import load_breast_cancer
from sklearn.model_selection import train_test_split
from goco_mpi import LogisticRegression

X, y = load_breast_cancer(return_X_y=True)
X, X_test, y, y_test = train_test_split(X, y, random_state=0)
model = LogisticRegression().fit(X, y)
print(f"score {model.score(X_test, y_test):.4f}", flush=True)
"""
LIMIT_S = 60


def run(
    directory: Path, command: list[str], script: str, options: tuple[str, ...] = ()
) -> subprocess.CompletedProcess[str]:
    (directory / "train.py").write_text(script)
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    return subprocess.run(
        [*command, sys.executable, *options, "train.py"],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        timeout=LIMIT_S,
        check=False,
    )


@pytest.fixture
def score_of_scikit_learn(capsys: pytest.CaptureFixture[str]) -> str:
    """The line that the script prints with the import of scikit-learn."""
    original = SCRIPT.replace("from goco_mpi import", "from sklearn.linear_model import")
    exec(original.replace("LogisticRegression()", "LogisticRegression(solver='newton-cholesky')"), {})
    (line,) = capsys.readouterr().out.splitlines()
    return line


@pytest.mark.medium
def test_a_script_needs_only_another_import(tmp_path: Path, mpiexec: list[str], score_of_scikit_learn: str) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "3"], SCRIPT)
    assert found.returncode == 0, found.stderr
    assert found.stdout.count(score_of_scikit_learn) == 3


@pytest.mark.medium
def test_a_script_without_a_launcher_needs_no_mpi(tmp_path: Path, score_of_scikit_learn: str) -> None:
    found = run(tmp_path, [], SCRIPT + "import sys\nassert 'mpi4py' not in sys.modules\n")
    assert found.returncode == 0, found.stderr
    assert found.stdout.count(score_of_scikit_learn) == 1


@pytest.mark.medium
def test_a_split_without_random_state_is_refused(tmp_path: Path, mpiexec: list[str]) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "3"], SCRIPT.replace(", random_state=0", ""))
    assert found.returncode != 0
    assert "score" not in found.stdout
    assert "Split and shuffle with a fixed random_state" in found.stderr


@pytest.mark.medium
def test_a_rank_that_leaves_early_does_not_stop_the_others(tmp_path: Path, mpiexec: list[str]) -> None:
    leaving = SCRIPT.replace(
        "model = ", "from mpi4py import MPI\nif MPI.COMM_WORLD.rank == 2:\n    raise SystemExit(0)\nmodel = "
    )
    first = "LogisticRegression().fit(X, y)\n"
    found = run(tmp_path, [*mpiexec, "-n", "3"], leaving.replace("from mpi4py", first + "from mpi4py"))
    assert found.returncode == 0, found.stderr
    assert found.stdout.count("score") == 2


@pytest.mark.medium
def test_a_program_may_finalize_mpi_itself(tmp_path: Path, mpiexec: list[str]) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "3"], SCRIPT + "from mpi4py import MPI\nMPI.Finalize()\n")
    assert found.returncode == 0, found.stderr
    assert found.stdout.count("score") == 3


OWN_ROWS = """
import numpy as np
from mpi4py import MPI
from goco_mpi import LogisticRegression

rank = MPI.COMM_WORLD.rank
X, y = np.random.default_rng(rank).standard_normal((40, 3)), np.arange(40) % 2
LogisticRegression(distributed=True).fit(X, y)
{change}
LogisticRegression(C=C, distributed=True).fit(X, y)
print("fitted", flush=True)
"""


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("C = 1.0; X[5, 1] = np.nan if rank == 1 else 0.0", "contains NaN"),
        ("C = 1.0; X = X[:, : 3 - rank // 2]", "Rank 0 has 3 dense columns, rank 2 has 2 dense columns"),
        ("C = 1.0 + rank", "the same parameters and columns on every rank"),
        ("C = 1.0; assert rank < 2, 'gone'", "gone"),
    ],
    ids=["nan", "columns", "parameters", "exception"],
)
def test_an_error_on_one_rank_ends_the_job(tmp_path: Path, mpiexec: list[str], change: str, message: str) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "3"], OWN_ROWS.format(change=change))
    assert found.returncode != 0
    assert "fitted" not in found.stdout
    assert message in found.stderr


CHILD = """
import pickle, sys
from goco_mpi import Ridge, standby_sum

rows = [[0.0], [1.0], [2.0]], [0.0, 2.0, 4.0]
for model in pickle.load(open("models.pickle", "rb")):
    print(model.predict([[4.0]]).round(6), model.fit(*rows).coef_.round(6))
assert "mpi4py" not in sys.modules
try:
    Ridge(distributed=True).fit(*rows)
except ValueError as error:
    print(error)
with standby_sum(lambda piece: piece, [1, 2]) as total:
    print("sum", total())
"""
PARENT = f"""
import os, pickle, subprocess, sys
from mpi4py import MPI
from goco_mpi import InputError, Ridge, standby_sum

rows, world = ([[0.0], [1.0], [2.0]], [0.0, 2.0, 4.0]), MPI.COMM_WORLD
models = [Ridge(alpha=2.0, comm=comm).fit(*rows) for comm in (MPI.COMM_SELF, world, world.Split(0, -world.rank))]
if world.rank == 0:
    with open("models.pickle", "wb") as file:
        pickle.dump(models, file)
    subprocess.run([sys.executable, "-c", {CHILD!r}], close_fds=False, check=True)
    if os.fork() == 0:
        try:
            standby_sum(float, [1]).__enter__()
        except InputError as error:
            print(error, Ridge(alpha=2.0).fit(*rows).coef_.round(6), flush=True)
        os._exit(0)
    os.wait()
"""


@pytest.mark.medium
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_the_children_of_a_rank_run_alone(tmp_path: Path, mpiexec: list[str]) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "2"], PARENT)
    assert found.returncode == 0, found.stderr
    *models, refusal, total, fork = found.stdout.splitlines()
    assert models == ["[5.] [1.]"] * 3
    assert "a fit in a child process cannot reach" in refusal
    assert total.startswith("sum")
    assert "3." in total
    assert fork.startswith("This process is a fork of a rank")
    assert fork.endswith("[1.]")
    assert found.stderr.count("runs alone") == 2  # once in each child


POOL = """
from mpi4py.futures import MPICommExecutor
from goco_mpi import Ridge, standby_sum

def slope(alpha, distributed=False):
    return Ridge(alpha, distributed=distributed).fit([[0.0], [1.0], [2.0]], [0.0, 2.0, 4.0]).coef_.round(6).item()

def add():
    standby_sum(float, [1]).__enter__()

if __name__ == "__main__":
    with MPICommExecutor() as pool:
        if pool is not None:
            print(slope(0.0), *pool.map(slope, [2.0, 6.0]))
            print(pool.submit(slope, 1.0, True).exception(), pool.submit(add).exception(), sep="\\n")
"""


@pytest.mark.medium
@pytest.mark.variants(1)
@pytest.mark.parametrize("options", [("-m", "mpi4py.futures"), ()], ids=["job", "block"])
def test_the_processes_of_a_pool_fit_alone(tmp_path: Path, mpiexec: list[str], options: tuple[str, ...]) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "2"], POOL, options)
    assert (found.returncode, found.stderr) == (0, "")
    slopes, *refusals = found.stdout.splitlines()
    assert slopes == "2.0 1.0 0.5"
    assert ["comm=get_comm_workers()" in text for text in refusals] == [True, True]


SPAWNED = """
from mpi4py import MPI
from mpi4py.futures import MPIPoolExecutor
from goco_mpi import Ridge

def mean(target):
    return Ridge(distributed=True).fit([[0.0], [1.0]], [target] * 2).intercept_.round(6)

if __name__ == "__main__":
    with MPIPoolExecutor(2) as pool:
        print(*pool.map(mean, [0.0, 10.0]))
"""


@pytest.mark.medium
def test_spawned_workers_fit_their_rows_together(tmp_path: Path, mpiexec: list[str]) -> None:
    found = run(tmp_path, [*mpiexec, "-n", "1"], SPAWNED)
    assert found.stdout == "5.0 5.0\n", found.stderr
