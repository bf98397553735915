"""Install the last commit from a git URL, and test it with the system's Open MPI.

It needs ``mpiexec.openmpi`` (Debian: openmpi-bin). The tests run outside the repository, on the installed package.
"""

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from urllib.parse import quote

ROOT = Path(__file__).resolve().parents[2]
# Open MPI 4 as root in a container, with more ranks than cores.
VARIABLES = {
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "OMPI_MCA_rmaps_base_oversubscribe": "1",
    "OMPI_MCA_mpi_yield_when_idle": "1",
    "OMPI_MCA_btl_vader_single_copy_mechanism": "none",
    "OMP_NUM_THREADS": "1",
}
ON_RANKS = "api estimators exchange large_messages late_loading loading partial_means piece_sums session shared_tasks"
ON_RANKS += " timely_ranks"


def install(place, with_torch):
    subprocess.run([sys.executable, "-m", "venv", place / "venv"], check=True)
    pip = [place / "venv/bin/pip", "--quiet", "--disable-pip-version-check"]
    extras = "test,report,torch" if with_torch else "test,report"
    subprocess.run([*pip, "--quiet", "uninstall", "--yes", "goco-mpi"], check=True)
    subprocess.run(
        [*pip, "install", "--no-compile", f"goco-mpi[{extras}] @ git+file://localhost{quote(str(ROOT))}"],
        check=True,
    )
    shutil.rmtree(place / "clone", ignore_errors=True)
    subprocess.run(["git", "clone", "--quiet", ROOT, place / "clone"], check=True)
    shutil.rmtree(place / "clone/goco_mpi")


def checks(python, mpiexec):
    """Return the commands by name."""
    pytest = [python, "-m", "pytest", "-q", "--tb=short", "--goco-combinations=ci", f"--goco-mpiexec={mpiexec}"]
    on_ranks = [mpiexec, "-n", "3", *pytest, "--only-mpi"]
    files = [file.relative_to(ROOT) for name in ON_RANKS.split() for file in ROOT.glob(f"tests/*/test_{name}.py")]
    return {
        "ranks": [*on_ranks, *files],
        "torch": [*on_ranks, "tests/torch_modules"],
        **{
            case: [mpiexec, "-n", "2", python, "tests/checks/above_2gib.py", case]
            for case in ("piece", "file", "tensor")
        },
    }


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    names = ["install", *checks("", "")]
    parser.add_argument("steps", nargs="*", default=names[:2], help=f"of {', '.join(names)} (default: the first two)")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="directory for the environment, to use it again")
    options = parser.parse_args()
    if not set(options.steps) <= set(names):
        parser.error(f"the steps are {', '.join(names)}")
    mpiexec = shutil.which("mpiexec.openmpi") or sys.exit("There is no mpiexec.openmpi: apt-get install openmpi-bin")
    with tempfile.TemporaryDirectory() as directory:
        place = (options.keep or Path(directory)).resolve()
        if "install" in options.steps:
            install(place, bool({"torch", "tensor"} & set(options.steps)))
        environment = {**os.environ, **VARIABLES, "PATH": f"{place}/venv/bin:{os.defpath}"}
        failed = [
            name
            for name, command in checks(place / "venv/bin/python", mpiexec).items()
            if name in options.steps and subprocess.run(command, cwd=place / "clone", env=environment).returncode
        ]
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)


if __name__ == "__main__":
    main()
