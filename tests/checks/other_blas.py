"""Fit on 2 ranks of 2 threads with the numpy of conda-forge, built with MKL and with OpenMP: make test-blas.

These libraries keep a number of threads for each thread that calls them. It needs micromamba.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

ROOT = Path(__file__).absolute().parents[2]
LIBRARIES = {"mkl": ["libblas=*=*mkl"], "openblas": ["libblas=*=*openblas", "libopenblas=*=*openmp*"]}
PACKAGES = ["python=3.14", "pip", "numpy", "scipy", "scikit-learn", "threadpoolctl"]
CHECK = """
import sys, numpy, threadpoolctl
found = [one for one in threadpoolctl.threadpool_info() if one["user_api"] == "blas"]
print(*(f"{one['internal_api']} {one['version']} with {one['threading_layer']} threads" for one in found))
assert {one["internal_api"] for one in found} == {sys.argv[1]} and found[0]["threading_layer"] != "pthreads"
"""


def check_library(name, prefix):
    def run(*words):
        subprocess.run([str(word) for word in words], check=True, env=os.environ | {"OMP_NUM_THREADS": "2"})

    python = prefix / "bin" / "python"
    run("micromamba", "create", "--quiet", "--yes", "-p", prefix, "-c", "conda-forge", *PACKAGES, *LIBRARIES[name])
    run(python, "-m", "pip", "install", "--quiet", f"{ROOT}[mpich,test]")
    run(python, "-c", CHECK, name)
    run(python, "-m", "pytest", "-q", ROOT / "tests/linear/test_threads_of_a_rank.py")
    fits = ROOT / "tests/soaks/mixed_fits.py", "--fits", 60, "--equal", "--ranks"
    run(prefix / "bin" / "mpiexec", "-n", 2, python, "-m", "mpi4py", *fits)


if __name__ == "__main__":
    if shutil.which("micromamba") is None:
        sys.exit("This test needs micromamba: https://mamba.readthedocs.io")
    for library in LIBRARIES:
        with tempfile.TemporaryDirectory() as directory:
            os.chdir(directory)
            check_library(library, Path(directory) / "env")
