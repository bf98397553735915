"""Tests under mpiexec: one rank reports, and a failure on any rank ends all of them.

pytest-mpi gives the markers; alone it hangs when one rank fails, since the others wait for it
in their next collective. Here a failing rank says so, prints its traceback and aborts the job.

Tests of many combinations are marked ``mpi(shared=True)``: 1, 2 and 3 ranks share them, and more ranks go through
all of them. Each of those three sizes gets every value of every parameter (a Latin square of them), as what few
ranks have to themselves, such as no neighbour or one, goes with a value and hardly with a combination of them.
"""

from __future__ import annotations

import gc
import math
import os
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
import zlib
from collections.abc import Callable
from fnmatch import fnmatchcase
from pathlib import Path

import pytest
from hypothesis import settings

# How long an example takes says how busy the machine is.
settings.register_profile("goco_mpi", deadline=None)
settings.load_profile("goco_mpi")

QUICK_START = Path(__file__).with_name("quick_start")
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(QUICK_START)]))
gc.set_threshold(50_000)  # as in the programs that the tests start

# These have no examples to run. The first have the same name in every directory, and the second needs PyTorch.
collect_ignore_glob = ["*conftest.py", "*seeded_loops.py"]

# Open MPI's own settings for more ranks than cores, as root in a container; others ignore them.
os.environ.setdefault("OMPI_MCA_mpi_yield_when_idle", "1")

SHARING = 3
"""So many ranks or fewer share the combinations of a test that is marked ``shared``."""
PAUSE_S = 2e-3
"""Between two looks for the others at the beginning of a test."""
SHORT_EXAMPLES = 10
"""Examples of each property test in the short suite."""
RUN_LIMIT_S = 300
"""What a hanging run of a few seconds is ended by."""


def pytest_addoption(parser: pytest.Parser) -> None:
    default = Path(sys.executable).with_name("mpiexec")
    parser.addoption(
        "--goco-mpiexec",
        default=str(default) if default.exists() else shutil.which("mpiexec") or "",
        help="the launcher that tests of the command line start ranks with",
    )
    parser.addoption("--goco-failures", type=Path, help="note failed tests in this file, and begin after its last")
    parser.addoption("--goco-large", action="store_true", help="also tests that take minutes")
    parser.addoption(
        "--goco-combinations",
        default="all",
        metavar="short|few|all|K/N",
        help="few: of each parametrized test, variants that have every value of every parameter at least once; "
        "short: of these, as many as short_suite.toml says; K/N: part K, from 0, of N parts of what short leaves out",
    )
    parser.addoption(
        "--goco-resumed",
        action="store_true",
        help="what is compared with the simulator is ended and resumed in the place of that",
    )


def _under_mpi(config: pytest.Config) -> bool:
    return bool(config.getoption("--only-mpi") or config.getoption("--with-mpi"))


def _world():
    from mpi4py import MPI

    return MPI.COMM_WORLD


@pytest.hookimpl(tryfirst=True)
def pytest_cmdline_main(config: pytest.Config) -> None:
    """Give every rank a temporary directory of its own: in a common one each would tidy up after the others."""
    if _under_mpi(config) and config.option.basetemp is None:
        config.option.basetemp = tempfile.mkdtemp(prefix="goco_mpi-tests-")
        config.add_cleanup(lambda: shutil.rmtree(config.option.basetemp, ignore_errors=True))


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    if not _under_mpi(config):
        return
    if config.getoption("--goco-resumed"):
        os.environ["GOCO_TESTS_RESUMED"] = "1"
    from goco_mpi.mpi.session import Session

    # A test that fails inside a session ends the job through this plugin, which says what failed.
    Session.abort = lambda self, message: None
    if _world().rank > 0:
        reporter = config.pluginmanager.get_plugin("terminalreporter")
        config.pluginmanager.unregister(reporter)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep what this run is for: MPI tests that this many ranks can run, or serial ones."""
    size = _world().size if _under_mpi(config) else 0

    def wanted(item: pytest.Item) -> bool:
        marker = item.get_closest_marker("mpi")
        if not size:
            return marker is None
        if marker is None or marker.kwargs.get("min_size", 1) > size:
            return False
        if not (config.getoption("--goco-large") or _quick(item, size)):
            return False
        return size > SHARING or not marker.kwargs.get("shared") or _turn(item) % SHARING == size % SHARING

    chosen = _combinations([item for item in items if wanted(item)], config.getoption("--goco-combinations"))
    if config.getoption("--goco-combinations") == "short":
        for item in chosen:
            _use_few_examples(getattr(item, "function", None))
    if (failures := config.getoption("--goco-failures")) and (failed := failures.read_text().splitlines()):
        chosen = chosen[[item.nodeid for item in chosen].index(failed[-1]) + 1 :]
    kept = set(chosen)
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = chosen


def pytest_collection_finish() -> None:
    """Keep the modules and the collected tests out of later searches for garbage."""
    gc.freeze()


def _combinations(items: list[pytest.Item], which: str) -> list[pytest.Item]:
    """Return the variants of parametrized tests that ``--goco-combinations`` asks for."""
    if which == "all":
        return items
    tests: dict[str, list[pytest.Item]] = {}
    for item in items:
        if not (item.get_closest_marker("exhaustive") or item.get_closest_marker("long")):
            tests.setdefault(item.nodeid.partition("[")[0], []).append(item)
    if which == "few":
        chosen = {item for variants in tests.values() for item in _covering(variants)}
    else:
        limits = tomllib.loads(Path(__file__).with_name("short_suite.toml").read_text())
        chosen = {item for test, variants in tests.items() for item in _limited(test, _covering(variants), limits)}
    if which in ("few", "short"):
        return [item for item in items if item in chosen]
    part, n_parts = map(int, which.split("/"))
    return [item for item in items if item not in chosen][part % n_parts :: n_parts]


def _covering(variants: list[pytest.Item]) -> list[pytest.Item]:
    """Return variants of one test that have every value of every parameter; of a slow test, the first."""
    kept, seen = [], set()
    for item in variants:
        # Values need not be hashable, and pytest's own indices count the variants, not the values.
        own = {(name, id(value)) for name, value in item.callspec.params.items()} if hasattr(item, "callspec") else None
        if not kept or not (item.get_closest_marker("slow") or (own <= seen and _is_product(item))):
            kept.append(item)
        seen |= own or set()
    return kept


def _is_product(item: pytest.Item) -> bool:
    """Return whether the variants are combinations of several lists. A single list has cases that were chosen."""
    return len(list(item.iter_markers("parametrize"))) > 1


def _limited(test: str, variants: list[pytest.Item], limits: dict[str, dict[str, float]]) -> list[pytest.Item]:
    """Return the variants of the short suite. A checksum chooses them, so that different tests get different values."""
    file, _, name = test.removeprefix("tests/").partition(".py::test_")
    counts = [1 if variants[0].get_closest_marker("mpi") else math.inf]
    for files, names in limits.items():
        if fnmatchcase(file, files):
            counts += [count for pattern, count in names.items() if fnmatchcase(name, pattern)]
    return sorted(variants, key=lambda item: zlib.crc32(item.nodeid.encode()))[: min(counts[-1], len(variants))]


def _use_few_examples(function: object) -> None:
    """Limit a property test to a few fixed examples. A profile would not override the test's own settings."""
    if own := getattr(function, "_hypothesis_internal_use_settings", None):
        n_examples = min(own.max_examples, SHORT_EXAMPLES)
        function._hypothesis_internal_use_settings = settings(own, max_examples=n_examples, derandomize=True)


def _quick(item: pytest.Item, size: int) -> bool:
    """Return whether a test is among the quick ones of those that are otherwise for --goco-large."""
    marker = item.get_closest_marker("quick")
    if marker is None:
        return True
    name = item.callspec.params.get("name") if hasattr(item, "callspec") else None
    return size in marker.kwargs["sizes"] and (name is None or name in marker.kwargs["names"])


def _turn(item: pytest.Item) -> int:
    """Return the sum of the places of a test's values among those of their parameters."""
    places = 0
    for mark in item.iter_markers("parametrize"):
        names, values = mark.args
        several = names.split(",") if isinstance(names, str) else list(names)
        value = tuple(item.callspec.params[name.strip()] for name in several)
        places += list(values).index(value if len(several) > 1 else value[0])
    return places


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Begin a test together: whoever waits for rank 0, which compares and replays, leaves it the cores."""
    if _under_mpi(item.config):
        request = _world().Ibarrier()
        while not request.Test():
            time.sleep(PAUSE_S)


def _end_all(config: pytest.Config, what: str, trace: str) -> None:
    world = _world()
    print(f"\nrank {world.rank}/{world.size} FAILED {what}\n{trace}", file=sys.__stderr__, flush=True)
    if world.size > 1:
        from goco_mpi.mpi.session import ABORT_FLUSH_S

        time.sleep(ABORT_FLUSH_S)  # or the abort overtakes what was printed
        world.Abort(1)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]):
    report = (yield).get_result()
    if report.failed and _under_mpi(item.config):
        if failures := item.config.getoption("--goco-failures"):
            with failures.open("a") as file:
                file.write(f"{item.nodeid}\n")
        _end_all(item.config, f"{item.nodeid} ({report.when})", report.longreprtext)


@pytest.hookimpl(hookwrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    report = (yield).get_result()
    if report.failed and _under_mpi(collector.config):
        _end_all(collector.config, f"import of {collector.nodeid}", str(report.longrepr))


@pytest.fixture(scope="session")
def mpiexec(request: pytest.FixtureRequest) -> list[str]:
    """The launcher as the beginning of a command line."""
    launcher = request.config.getoption("--goco-mpiexec")
    assert launcher, "no mpiexec: install an MPI, or name one with --goco-mpiexec"
    return launcher.split()


@pytest.fixture(scope="module")
def run_experiment(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Path]:
    """Return a function that runs a module's EXPERIMENT with some settings on its N_RANKS, and returns the record."""
    directory = tmp_path_factory.mktemp("runs")
    (directory / "experiment.toml").write_text(request.module.EXPERIMENT)
    launcher = [*request.config.getoption("--goco-mpiexec").split(), "-n", str(request.module.N_RANKS)]

    def run(name: str, *settings: str, resume: bool = False) -> Path:
        command = [sys.executable, "-m", "goco_mpi", "run", "experiment.toml", "--out", name, "--quiet"]
        words = [word for setting in settings for word in ("--set", setting)]
        done = subprocess.run(
            [*launcher, *command, *words, *(["--resume"] if resume else [])],
            cwd=directory,
            env={**os.environ, "OMP_NUM_THREADS": "1"},
            capture_output=True,
            text=True,
            timeout=RUN_LIMIT_S,
        )
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
        return directory / name

    return run
