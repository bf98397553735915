"""The MPI libraries of a site, each as the lines that loading its module would run."""

import functools
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import slurm

NAMES = ("MPICH", "Open MPI 4", "Open MPI 5", "Intel MPI")
INTEL = "impi_rt==2021.19.*"
# The emulated nodes share two cores, have no interconnect, and run jobs as root.
OPEN_MPI = (
    "export OMPI_ALLOW_RUN_AS_ROOT=1 OMPI_ALLOW_RUN_AS_ROOT_CONFIRM=1",
    "export OMPI_MCA_mpi_yield_when_idle=1 OMPI_MCA_pml=ob1 OMPI_MCA_btl=tcp,self",
)


class MissingError(Exception):
    """A library is not installed."""


@functools.cache
def module(name: str, directory: Path, other_python: str, may_install: bool) -> tuple[str, tuple[str, ...]]:
    """Return the interpreter for a library, and the lines of its module. ``directory`` receives its files."""
    if name == "Open MPI 4":
        return sys.executable, _debian_open_mpi(directory / "openmpi4", may_install)
    if name == "Intel MPI":
        return sys.executable, _intel_mpi(directory / "intel", may_install)
    for python in filter(None, (sys.executable, other_python)):
        if Path(python).with_name("mpiexec.hydra" if name == "MPICH" else "prterun").exists():
            return python, OPEN_MPI if name == "Open MPI 5" else ()
    raise MissingError(f"neither this environment nor that of GOCO_OTHER_PYTHON has {name}")


def _debian_open_mpi(directory: Path, may_install: bool) -> tuple[str, ...]:
    if may_install and not shutil.which("orterun"):
        slurm.install(["openmpi-bin"])
    if not shutil.which("orterun"):
        raise MissingError("no Open MPI 4: apt-get install openmpi-bin")
    directory.mkdir()
    for link, program in (("mpiexec", "orterun"), ("orted", "orted")):
        (directory / link).symlink_to(shutil.which(program))
    path = f'export PATH={shlex.quote(str(directory))}:"$PATH"'
    library = next(Path("/usr/lib").glob("*/libmpi.so.40"))
    return path, f"export MPI4PY_MPIABI=openmpi MPI4PY_LIBMPI={library}", *OPEN_MPI


def _intel_mpi(directory: Path, may_install: bool) -> tuple[str, ...]:
    if not may_install:
        raise MissingError("Intel MPI is only installed with GOCO_CLUSTER_REQUIRED=1")
    subprocess.run([sys.executable, "-m", "pip", "install", "-q", "--prefix", directory, INTEL], check=True)
    return (
        f"export I_MPI_ROOT={shlex.quote(str(directory))}",
        'export PATH="$I_MPI_ROOT/bin:$PATH" LD_LIBRARY_PATH="$I_MPI_ROOT/lib"',
        'export MPI4PY_MPIABI=mpich MPI4PY_LIBMPI="$I_MPI_ROOT/lib/libmpi.so.12"',
        'export FI_PROVIDER=tcp FI_PROVIDER_PATH="$I_MPI_ROOT/lib/libfabric"',
    )
