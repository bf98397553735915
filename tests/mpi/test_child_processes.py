"""Models, fits and loops may start processes. These find the model's code, obey signals and leave the job alone."""

import os
import pickle
import subprocess
import sys

import pytest
from own_models import goco

MODEL = """
import concurrent.futures, multiprocessing, os, pickle, signal, sys, time, warnings
import numpy as np
warnings.simplefilter("ignore", DeprecationWarning)
SLOPE = {slope}

class Part:
    def __init__(self, number):
        self.value = SLOPE * number

def part(number):
    import random
    random.Random(number)
    return Part(number)

def pools():
    for method in multiprocessing.get_all_start_methods():
        context = multiprocessing.get_context(method)
        with context.Pool(1) as pool:
            assert pool.map_async(part, [3]).get(30)[0].value == 3 * SLOPE
        with concurrent.futures.ProcessPoolExecutor(1, context) as pool:
            assert pool.submit(part, 5).result().value == 5 * SLOPE

def signals():
    for _ in range(10):
        (child := multiprocessing.get_context("fork").Process(target=time.sleep, args=[20], daemon=True)).start()
        os.kill(child.pid, signal.SIGUSR1)  # a warning of the scheduler
        os.kill(child.pid, signal.SIGTERM)
        child.join()
        assert child.exitcode == -signal.SIGTERM

def cache():
    with open("cache.pickle", "rb") as file:
        assert type(pickle.load(file)) is Part

class Model:
    def __init__(self, seed):
        {statement}
        self.x0, self.targets = np.zeros(1), np.full(40, float(SLOPE))
    def loss(self, x, rows, weights):
        return weights @ (x - self.targets[rows]) ** 2 / 2
    def gradient(self, x, rows, weights, out, seed):
        out[:] = weights @ (x - self.targets[rows])
"""
EXPERIMENT = 'rounds = 10\nmodel.kind = "{}:Model"\nmethod = {{learning_rate = 0.5, batch_size = 4}}\n'


def write(directory, statement, file="net.py", slope=2, top_level=""):
    directory.mkdir(exist_ok=True)
    (directory / file).write_text(MODEL.format(statement=statement, slope=slope) + top_level)
    (directory / "e.toml").write_text(EXPERIMENT.format(file))


@pytest.mark.medium
@pytest.mark.variants(3)
@pytest.mark.parametrize(
    ("command", "file"), [("run", "my-net.v2.py"), ("check", "test.py"), ("simulate", "numpy.py"), ("run", "model.py")]
)
def test_pools_of_every_start_method_find_the_model(mpiexec, tmp_path, command, file):
    write(tmp_path / "model", "pools()", file)
    goco(tmp_path, command, "model/e.toml", launcher=[*mpiexec, "-n", "2"] if command == "run" else ())


@pytest.mark.medium
def test_a_file_named_like_a_standard_module_hides_nothing(tmp_path):
    write(tmp_path, "pools()", "random.py")
    program = "from goco_mpi.cli.main import main; raise SystemExit(main())"
    assert subprocess.run([sys.executable, "-P", "-c", program, "check", "e.toml"], cwd=tmp_path).returncode == 0


@pytest.mark.medium
def test_members_with_equal_file_names_get_their_own_workers(tmp_path):
    for slope in (2, 3):
        write(tmp_path / f"m{slope}", "pools()", slope=slope)
    grid = 'grid.model.kind = ["m2/net.py:Model", "m3/net.py:Model"]'
    (tmp_path / "s.toml").write_text(f'base = "m2/e.toml"\nranks = 2\n{grid}')
    goco(tmp_path, "sweep", "s.toml", "--jobs=1")


@pytest.mark.medium
def test_a_pool_at_the_top_level_gets_one_line(tmp_path):
    write(tmp_path, "pass", top_level='with multiprocessing.get_context("spawn").Pool(1) as p:\n    p.map(part, [1])')
    assert "Its top level starts processes" in goco(tmp_path, "check", "e.toml", code=2)


@pytest.mark.medium
def test_forked_children_obey_signals_and_old_pickles_load(tmp_path):
    write(tmp_path, "signals(), cache()")
    (tmp_path / "cache.pickle").write_bytes(b"cgoco_model\nPart\n" + pickle.EMPTY_TUPLE + pickle.NEWOBJ + pickle.STOP)
    goco(tmp_path, "run", "e.toml")


PROGRAM = """
import os, sys, warnings, numpy as np, goco_mpi
from pathlib import Path
from goco_mpi.protocol.observer import Observer
warnings.simplefilter("ignore", DeprecationWarning)

def fork(*arguments):
    for end, code in ((lambda: sys.exit(3), 3), (sys.exit, 0), (lambda: 1 / 0, 1)):
        if (pid := os.fork()) == 0:
            end()
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == code
    return 1.0

class Forking(Observer):
    start = fork

goco_mpi.train("e.toml", out="run", observers=[Forking()])
with goco_mpi.standby_sum(fork, [0, 1]) as total:
    fork()
    assert total() == 2
with goco_mpi.partial_mean(np.zeros(2), out="loop") as means:
    fork()
    means.average(np.ones(2))
for _ in range(2):
    assert abs(goco_mpi.Ridge(alpha=1e-9).fit(np.arange(20.0)[:, None], np.arange(20.0)).coef_[0] - 1) < 1e-3
    fork()
"""


@pytest.mark.medium
@pytest.mark.parametrize("n_ranks", [0, 2])
def test_the_end_of_a_forked_child_leaves_the_job_alone(mpiexec, tmp_path, n_ranks):
    write(tmp_path, "os.waitpid(pid, 0) if (pid := os.fork()) else None")  # this child returns
    command = [*([*mpiexec, "-n", str(n_ranks)] if n_ranks else []), sys.executable, "-c", PROGRAM]
    variables = os.environ | {"OMP_NUM_THREADS": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert "unexpected error" not in done.stderr
    assert sorted(path.name for path in tmp_path.iterdir()) == ["e.toml", "loop", "net.py", "run", "run.checkpoints"]
