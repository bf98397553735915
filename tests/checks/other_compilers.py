"""Build the kernels with the compilers of conda-forge, and print their errors and times: make test-compilers.

An error is the largest one against numpy, relative to the largest number of a result. A time is the least processor
time of a gradient, relative to that with the default compiler. It needs micromamba.
"""

import argparse
import importlib.util
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import scipy.sparse as sp

from goco_mpi.compute import kernel_check, kernels
from goco_mpi.linear import objectives
from goco_mpi.linear.objectives import WeightedRows

ROOT = Path(__file__).absolute().parents[2]
PACKAGES = {"gcc8": "gcc_impl_linux-64=8", "clang": "clang", "icx": "dpcpp_impl_linux-64"}
PROGRAMS = {"gcc8": "x86_64-conda-linux-gnu-gcc", "clang": "clang", "icx": "icx"}
BUILDS = [("default", ""), ("default", "-Ofast"), ("gcc8", ""), ("clang", ""), ("clang", "-ffast-math")]
BUILDS += [("icx", ""), ("icx", "-Ofast")]
CASES = {
    "dense": ("logistic", np.float64, (40_000, 100)),
    "float32": ("logistic", np.float32, (40_000, 100)),
    "10 classes": ("softmax", np.float64, (20_000, 100)),
    "sparse": ("logistic", np.float64, (100_000, 1000)),
    "wide sparse": ("logistic", np.float64, (100_000, 1 << 20)),
}
ENTRIES_PER_ROW = 30
MAX_ERROR, MAX_RATIO = 1e-12, 1.5
CHECK = """
from goco_mpi.data import missing_kernels
assert not missing_kernels.description(), missing_kernels.description()
assert float("5e-324") * 2 > 0, "subnormal numbers are flushed to zero"
"""
PYTEST = "import goco_mpi, pytest; raise SystemExit(pytest.main())"  # pytest would import the package beside the tests
TESTS = "compute/test_kernels.py", "linear/test_class_and_slot_kernels.py", "pieces/test_column_terms.py"
TESTS += "linear/test_table_tiles.py", "data/test_fuzzed_text.py", "data/test_plain_text.py"


def compiler(name, directory):
    if name == "default":
        return os.environ.get("CC", "cc")
    if not (program := directory / name / "bin" / PROGRAMS[name]).exists():
        if shutil.which("micromamba") is None:
            sys.exit("This test needs micromamba: https://mamba.readthedocs.io")
        create = ["micromamba", "create", "--quiet", "--yes", "-p", directory / name, "-c", "conda-forge"]
        subprocess.run([*create, PACKAGES[name]], check=True)
    return str(program)


def copy_package(clone):
    shutil.copytree(ROOT / "goco_mpi", clone / "goco_mpi", ignore=shutil.ignore_patterns("*.so", "__pycache__"))
    for name in ("setup.py", "setup.cfg", "README.md", "LICENSE"):
        shutil.copy(ROOT / name, clone)


def build(program, flags, clone, with_tests):
    """Build a copy of the package, check that it loads its kernels, and return them."""
    copy_package(clone)
    variables = os.environ | {"CC": program, "CFLAGS": f"{os.environ.get('CFLAGS', '')} {flags}"}
    commands = [["setup.py", "--quiet", "build_ext", "--inplace"], ["-c", CHECK]]
    if with_tests:
        commands.append(["-c", PYTEST, "-q", *(ROOT / "tests" / name for name in TESTS)])
    for words in commands:
        subprocess.run([sys.executable, *words], cwd=clone, env=variables, stdout=sys.stderr, check=True)
    spec = importlib.util.spec_from_file_location("_kernels", next(clone.rglob("compute/_kernels*.so")))
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def measure(case, modules, repeats):
    """Return the error and the seconds of each module. The modules take turns."""
    (kind, dtype, (n_rows, n_columns)), rng = CASES[case], np.random.default_rng(0)
    if "sparse" in case:
        columns = np.sort(rng.integers(n_columns, size=(n_rows, ENTRIES_PER_ROW), dtype=np.int32)).ravel()
        ends = np.arange(n_rows + 1, dtype=np.int32) * ENTRIES_PER_ROW
        x = sp.csr_array((rng.normal(size=len(columns)), columns, ends), shape=(n_rows, n_columns))
    else:
        x = rng.normal(size=(n_rows, n_columns)).astype(dtype)
    targets = rng.choice(np.arange(10.0) if kind == "softmax" else [-1.0, 1.0], n_rows)
    objective, weights = objectives.build(kind, n_columns, 0.0, 10 if kind == "softmax" else 2), rng.random(n_rows)
    params = 0.3 * rng.normal(size=objective.n_params)
    rows, results, seconds = {}, {}, dict.fromkeys([None, *modules], np.inf)
    for module in [None, *modules * repeats]:
        kernels.compiled, out = module, np.empty(objective.n_params)
        own = rows.setdefault(module, WeightedRows(x, targets, weights))
        began = time.process_time()
        loss = objective.loss_and_gradient(params, own, out)
        seconds[module], results[module] = min(seconds[module], time.process_time() - began), (np.array(loss), out)
    errors = [max(map(kernel_check.relative_error, results[module], results[None], strict=False)) for module in modules]
    return errors, [seconds[module] for module in modules]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--compilers", type=Path, metavar="DIR", help="install the compilers here, and keep them")
    parser.add_argument("--repeats", type=int, default=40)
    parser.add_argument("--tests", action="store_true", help="also run the tests of the kernels with each build")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        names, modules = [], []
        for number, (name, flags) in enumerate(BUILDS):
            program = compiler(name, (options.compilers or Path(directory)).absolute())
            version = re.search(r"\d+\.\d+\.\d+", subprocess.check_output([program, "--version"], text=True))[0]
            names.append(f"{name} ({version}) {flags}".strip())
            modules.append(build(program, flags, Path(directory, str(number)), options.tests))
        errors, seconds = np.array([measure(case, modules, options.repeats) for case in CASES]).transpose(1, 2, 0)
    ratios = seconds / seconds[0]
    print(f"| compiler, for {modules[0].PROCESSOR} | error | {' | '.join(CASES)} |\n{'|---' * (len(CASES) + 2)}|")
    for name, error, own in zip(names, errors.max(axis=1), ratios, strict=True):
        print(f"| {name} | {error:.0e} | {' | '.join(f'{ratio:.2f}' for ratio in own)} |")
    if not (errors.max() <= MAX_ERROR and ratios.max() <= MAX_RATIO):
        sys.exit(f"An error is above {MAX_ERROR:g}, or a time above {MAX_RATIO:g}.")


if __name__ == "__main__":
    main()
