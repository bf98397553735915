"""Build what is published, install it where nothing is, and train with it on 4 ranks, outside the repository.

    python tests/checks/wheel.py [--git]

As a user would: source distribution, the wheel built from it, an empty virtual environment. No compiler and no MPI
launcher are on its PATH. First the wheel alone is installed and trains a model in one process, then its extra ``mpich``
for several ranks. Needs an index that pip can ask, for the dependencies.

With ``--git``, pip installs the last commit from a git URL instead, and compiles the kernels.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
import zipfile
from pathlib import Path
from urllib.parse import quote

from goco_mpi import __version__

ROOT = Path(__file__).resolve().parents[2]
IN_WHEEL = (
    "goco_mpi/py.typed",
    "goco_mpi/cluster/batch_script/slurm.py",
    "goco_mpi/cli/run.py",
    "goco_mpi/config/keys.md",
    "goco_mpi/report/templates/page.html",
    "/licenses/LICENSE",
)
IN_SOURCE = ("setup.py", "README.md", "LICENSE", "goco_mpi/compute/_kernels.c")
EXPERIMENT = """\
rounds = 60
[data]
source = "breast_cancer"
shards = 8
standardize = true
[model]
kind = "logistic"
search = false
[inject]
kind = "slow"
ranks = [1]
work_s = 1e-3
"""
ONE_PROCESS = """\
from sklearn.datasets import load_breast_cancer
from sklearn.preprocessing import scale

from goco_mpi import LogisticRegression

X, y = load_breast_cancer(return_X_y=True)
print("score", round(LogisticRegression().fit(scale(X), y).score(scale(X), y), 2))
"""
CONSUMER = """\
import goco_mpi

result: goco_mpi.Result = goco_mpi.train({"rounds": 1})
loss: float = result.fun
"""


def run(*words: object, cwd: Path, expect: str = "", env: dict[str, str] | None = None) -> str:
    """Run a command, end if it fails or does not say what is expected, and return what it printed."""
    done = subprocess.run([str(word) for word in words], cwd=cwd, capture_output=True, text=True, env=env)
    printed = done.stdout + done.stderr
    if done.returncode or expect not in printed:
        sys.exit(f"wheel: {' '.join(map(str, words))}\n{printed}")
    return printed


def build(place: Path) -> tuple[Path, Path]:
    """Build source distribution and wheel of a copy of the repository, and return them."""
    clone, dist = place / "clone", place / "dist"
    unwanted = shutil.ignore_patterns(".*", "build", "dist", "runs", "site", "*.egg-info", "__pycache__", "*.so")
    shutil.copytree(ROOT, clone, ignore=unwanted)
    run(sys.executable, "-m", "build", "--outdir", dist, clone, cwd=place)
    (source,), (wheel,) = dist.glob("*.tar.gz"), dist.glob("*.whl")
    return source, wheel


def check(source: Path, wheel: Path) -> None:
    """Look at both: what is in them, and what an index would say to them."""
    run(sys.executable, "-m", "twine", "check", "--strict", source, wheel, cwd=wheel.parent)
    run(sys.executable, "-m", "check_wheel_contents", wheel, cwd=wheel.parent)
    with zipfile.ZipFile(wheel) as whole, tarfile.open(source) as archive:
        in_wheel, in_source = whole.namelist(), archive.getnames()
    for wanted, names in ((IN_WHEEL, in_wheel), (IN_SOURCE, in_source)):
        missing = [name for name in wanted if not any(there.endswith(name) for there in names)]
        if missing:
            sys.exit(f"wheel: {missing} is not in what was built.")
    if strange := [name for name in in_wheel if not name.startswith(("goco_mpi/", "goco_mpi-"))]:
        sys.exit(f"wheel: {strange} is in the wheel.")


def bare(commands: Path) -> dict[str, str]:
    """Return the environment variables of a user who has neither a compiler nor an MPI."""
    unwanted = ("CC", "CXX", "LD_LIBRARY_PATH", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE")
    env = {name: value for name, value in os.environ.items() if name not in unwanted} | {"PATH": str(commands)}
    if found := [name for name in ("cc", "gcc", "clang", "mpicc", "mpiexec") if shutil.which(name, path=env["PATH"])]:
        sys.exit(f"wheel: {found} would be found.")
    return env


def use(url: str, place: Path) -> None:
    """Install a wheel or a git URL in an empty environment, and do with it what users do."""
    run(sys.executable, "-m", "venv", place / "venv", cwd=place)
    commands = place / "venv" / "bin"
    pip = [commands / "python", "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    env = bare(commands)
    pip_env = env | {"PATH": os.environ["PATH"]} if url.startswith("git+") else env  # git and a compiler
    run(*pip, f"goco-mpi @ {url}", cwd=place, env=pip_env)
    kernels = "import goco_mpi.compute._kernels as kernels; print(kernels.__file__)"
    run(commands / "python", "-c", kernels, cwd=place, env=env, expect="site-packages")
    (place / "one_process.py").write_text(ONE_PROCESS)
    run(commands / "python", "one_process.py", cwd=place, env=env, expect="score 0.99")
    run(*pip, f"goco-mpi[mpich] @ {url}", cwd=place, env=pip_env)
    (place / "experiment.toml").write_text(EXPERIMENT)
    two_ranks = [commands / "mpiexec", "-n", "2", "goco", "run", "experiment.toml", "--out", "runs/two", "--ranks", "2"]
    run(*two_ranks, cwd=place, env=env, expect="record in runs/two")
    run(commands / "goco", "--version", cwd=place, expect=f"goco {__version__}")
    launch = [commands / "mpiexec", "-n", "4", commands / "goco"]
    print(run(*launch, "run", "experiment.toml", "--quiet", cwd=place), end="")
    run(*launch, "bench", cwd=place, expect="goco / raw MPI")
    run(commands / "goco", "replay", "runs/experiment", cwd=place, expect="), within ")
    run(commands / "goco", "jobscript", "slurm", "experiment.toml", "--nodes", "4", cwd=place, expect="#SBATCH")
    print(run(commands / "goco", "report", "runs/experiment", cwd=place), end="")
    (place / "consumer.py").write_text(CONSUMER)
    types = ["--strict", "--python-executable", commands / "python", "consumer.py"]
    run(sys.executable, "-m", "mypy", *types, cwd=place, expect="no issues")
    (place / "consumer.py").write_text(CONSUMER.replace("loss: float", "loss: str"))
    wrong = subprocess.run([sys.executable, "-m", "mypy", *types], cwd=place, capture_output=True, text=True)
    if "Incompatible types" not in wrong.stdout:
        sys.exit(f"wheel: its types are not seen.\n{wrong.stdout}")


def main() -> None:
    """Build, check and use."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--git", action="store_true", help="install from a git URL instead of a wheel")
    from_git = parser.parse_args().git
    begun = time.perf_counter()
    with tempfile.TemporaryDirectory() as directory:
        place = Path(directory)
        if from_git:
            use(f"git+file://localhost{quote(str(ROOT))}", place)
        else:
            source, wheel = build(place)
            check(source, wheel)
            print(f"{source.name}, {wheel.name}: built and checked in {time.perf_counter() - begun:.0f} s")
            use(wheel.as_uri(), place)
    print(f"installed in an empty environment and used on 4 ranks; all in {time.perf_counter() - begun:.0f} s")


if __name__ == "__main__":
    main()
