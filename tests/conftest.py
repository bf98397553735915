"""Choose the tests of a run by their markers, run them under mpiexec, and give them common fixtures.

CI runs all tests but those marked ``release``. Of a parametrized test, it runs a few variants:

- of stacked parametrizations, those that bring a new value of some parameter;
- of these at most n, if the test is marked ``variants(n)``; `_most_variants` has the defaults;
- only the first, if the test is marked ``slow``.

These form the suites of ``--goco-combinations``:

- *quick*, that of ``make test``, has one variant of each test that is not marked ``medium``, and all its few variants
  in `CHEAP_FOLDERS`;
- *ci* has the few variants of all tests, and all variants of ``tests/released``;
- *medium* is *ci* without *quick*. On another number of ranks than 3, it has the tests that cannot run on 3 instead.

Costly tests take turns in CI: ``--goco-quarter`` leaves out those of the other quarters. `_quarters` has the rule.

With ``--goco-ledger``, a run notes what CI must run, and what has run.

Under mpiexec, rank 0 reports. A rank that fails prints its traceback and aborts the job, since the other ranks would
wait for it for ever.
"""

import gc
import os
import shutil
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest
from hypothesis import settings

# How long an example takes says how busy the machine is. The examples are seeded in every mode.
settings.register_profile("goco_mpi", deadline=None, derandomize=True)
settings.load_profile("goco_mpi")

QUICK_START = Path(__file__).parent / "support" / "quick_start"
os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [os.environ.get("PYTHONPATH"), str(QUICK_START)]))
gc.set_threshold(50_000)  # as in the programs that the tests start

# These have no examples to run. The first have the same name in every directory, and the second needs PyTorch.
# An import of the third would give all pages of the manual their full numbers of ranks and rounds, and one of
# the fourth would shorten the timeouts of all tests.
collect_ignore_glob = ["*conftest.py", "*seeded_loops.py", "*docs/outputs.py", "*short_timeouts.py"]

# Open MPI's own settings for more ranks than cores, as root in a container; others ignore them.
os.environ.setdefault("OMPI_MCA_mpi_yield_when_idle", "1")

FOLDER_VARIANTS = {
    "core": 2,
    "linear": 2,
    "compute": 2,
    "simulate": 2,
    "protocol": 4,
    "exact_sums": 4,
    "partial_means": 4,
}
"""Most variants of a test in CI, in the folders whose tests compute much or simulate many rounds."""
CHEAP_FOLDERS = "config", "docs"
"""Their variants are keys or pages, which take milliseconds and cannot stand for each other."""
USUAL_RANKS = 3
QUARTERS = 1, 2, 3, 4
PAUSE_S = 2e-3
"""Between two looks for the others at the beginning of a test."""
SHORT_EXAMPLES = 10
"""Examples of each property test in a suite."""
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
    parser.addoption("--goco-ledger", type=Path, help="note tests in this directory, for tests/checks/never_run.py")
    parser.addoption("--goco-quarter", type=int, choices=QUARTERS, help="of the costly tests, run only this quarter")
    parser.addoption("--goco-large", action="store_true", help="run job scripts with all schedulers and MPIs")
    parser.addoption(
        "--goco-combinations",
        default="all",
        metavar="all|quick|medium|ci|K/N",
        help="all tests, a suite of tests/conftest.py, or part K of N of the tests that CI does not run",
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
    from goco_mpi.mpi.session import Session

    def keep_open(session, *arguments):
        """MPI would give the messages of an unfinished collective call to the successor of a freed communicator."""
        session.members.presence.close = lambda: None

    # A test that fails inside a session ends the job through this plugin, which says what failed.
    Session.abort = keep_open
    if _world().rank > 0:
        reporter = config.pluginmanager.get_plugin("terminalreporter")
        config.pluginmanager.unregister(reporter)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep the tests that fit the number of ranks, ``--goco-combinations`` and ``--goco-quarter``."""
    n_ranks = _world().size if _under_mpi(config) else 0
    wanted = [item for item in items if isinstance(item, pytest.Function) and not item.get_closest_marker("release")]
    for quarter in QUARTERS:
        _note(config, f"wanted-{quarter}", {_ledger_name(item) for item in wanted if quarter in _quarters(item)})
    chosen = _choose(items, config.getoption("--goco-combinations"), n_ranks)
    if quarter := config.getoption("--goco-quarter"):
        chosen = [item for item in chosen if quarter in _quarters(item)]
    if (failures := config.getoption("--goco-failures")) and (failed := failures.read_text().splitlines()):
        chosen = chosen[[item.nodeid for item in chosen].index(failed[-1]) + 1 :]
    kept = set(chosen)
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = chosen


def pytest_collection_finish() -> None:
    """Keep the modules and the collected tests out of later searches for garbage."""
    gc.freeze()


def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    """Accept that a step of CI has no test in one of the quarters."""
    if session.config.getoption("--goco-quarter") and exitstatus == pytest.ExitCode.NO_TESTS_COLLECTED:
        session.exitstatus = pytest.ExitCode.OK


def _runs_on(item: pytest.Item, n_ranks: int) -> bool:
    """Return whether a test runs on this number of ranks, where 0 means without mpiexec."""
    mpi, ranks = item.get_closest_marker("mpi"), item.get_closest_marker("ranks")
    if mpi is None:
        return n_ranks == 0
    return n_ranks >= mpi.kwargs.get("min_size", 1) and (ranks is None or n_ranks in ranks.args)


def _choose(items: list[pytest.Item], which: str, n_ranks: int) -> list[pytest.Item]:
    """Return the tests that a value of ``--goco-combinations`` names on this number of ranks."""
    items = [item for item in items if _runs_on(item, n_ranks)]
    if which == "all":
        return items
    if which == "medium" and n_ranks not in (0, USUAL_RANKS):
        return [item for item in items if not _runs_on(item, USUAL_RANKS)]
    tests: dict[str, list[pytest.Item]] = {}
    for item in items:
        if not item.get_closest_marker("release"):
            tests.setdefault(_function_name(item), []).append(item)
    in_ci = set(filter(_is_of_released_files, items))
    quick: set[pytest.Item] = set()
    for few in map(_few_variants, tests.values()):
        light = [item for item in few if not item.get_closest_marker("medium")]
        in_ci.update(few)
        quick.update(light if few[0].path.parent.name in CHEAP_FOLDERS else light[:1])
    suites = {"quick": quick, "medium": in_ci - quick, "ci": in_ci}
    if which in suites:
        chosen = [item for item in items if item in suites[which]]
        for item in chosen:
            _use_few_examples(getattr(item, "function", None))
        return chosen
    part, n_parts = map(int, which.split("/"))
    return [item for item in items if item not in in_ci and _checksum(item) % n_parts == part % n_parts]


def _quarters(item: pytest.Item) -> tuple[int, ...]:
    """Return the quarters that have a test: one if it is costly, and otherwise all.

    The variants of a test stay together, so that each quarter can check its own ledger. Those of ``tests/released``
    have their own entries in the ledger.
    """
    is_marked = item.get_closest_marker("medium") or item.get_closest_marker("cluster")
    is_torch_on_ranks = item.path.parent.name == "torch_modules" and item.get_closest_marker("mpi")
    is_costly = is_marked or is_torch_on_ranks or _is_of_released_files(item)
    if not is_costly or item.get_closest_marker("every_quarter"):
        return QUARTERS
    name = _ledger_name(item).partition("::")[2]
    return (QUARTERS[zlib.crc32(name.encode()) % len(QUARTERS)],)


def _function_name(item: pytest.Item) -> str:
    return item.nodeid.partition("[")[0]


def _is_of_released_files(item: pytest.Item) -> bool:
    return item.path.parent.name == "released"


def _ledger_name(item: pytest.Item) -> str:
    """Return the name of a test, with its variant if CI must run each."""
    return item.nodeid if _is_of_released_files(item) else _function_name(item)


def _note(config: pytest.Config, kind: str, names: Iterable[str]) -> None:
    """Add names to this process's file in the ledger, if there is a ledger."""
    if ledger := config.getoption("--goco-ledger"):
        with (ledger / f"{os.getpid()}.{kind}").open("a") as file:
            file.writelines(f"{name}\n" for name in names)


def _few_variants(variants: list[pytest.Item]) -> list[pytest.Item]:
    """Return the variants of one test that CI runs."""
    first = variants[0]
    if first.get_closest_marker("slow"):
        return [first]
    if len(list(first.iter_markers("parametrize"))) > 1:
        first_with_value: dict[tuple[str, int], pytest.Item] = {}
        for item in variants:
            for name, value in item.callspec.params.items():
                first_with_value.setdefault((name, id(value)), item)  # values need not be hashable
        variants = list(dict.fromkeys(first_with_value.values()))
    # A checksum gives the order, so that different tests get different values.
    return sorted(variants, key=_checksum)[: _most_variants(first)]


def _checksum(item: pytest.Item) -> int:
    """Return a checksum of a test's name and variant. It leaves out the path, so that files can be moved."""
    return zlib.crc32(item.name.encode())


def _most_variants(item: pytest.Item) -> int | None:
    """Return how many variants of a test CI may run; None if there is no limit."""
    if marker := item.get_closest_marker("variants"):
        return None if marker.args == ("all",) else marker.args[0]
    return 1 if item.get_closest_marker("mpi") else FOLDER_VARIANTS.get(item.path.parent.name)


def _use_few_examples(function: object) -> None:
    """Limit a property test to a few fixed examples. A profile would not override the test's own settings."""
    if own := getattr(function, "_hypothesis_internal_use_settings", None):
        n_examples = min(own.max_examples, SHORT_EXAMPLES)
        function._hypothesis_internal_use_settings = settings(own, max_examples=n_examples)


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
        from goco_mpi.mpi.process.mpi_abort import abort_job

        abort_job(world)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]):
    report = (yield).get_result()
    if report.when == "call" and (not report.skipped or hasattr(report, "wasxfail")):
        _note(item.config, "ran", [_ledger_name(item)])
    if report.failed and _under_mpi(item.config):
        if failures := item.config.getoption("--goco-failures"):
            with failures.open("a") as file:
                file.write(f"{item.nodeid}\n")
        _end_all(item.config, f"{item.nodeid} ({report.when})", report.longreprtext)


@pytest.hookimpl(hookwrapper=True)
def pytest_make_collect_report(collector: pytest.Collector):
    report = (yield).get_result()
    if isinstance(collector, pytest.Module) and collector.path.name.startswith("test_"):
        # The tests of a skipped module are unknown, so some step must import it.
        _note(collector.config, "ran" if report.passed else "wanted-always", [collector.nodeid])
    if report.failed and _under_mpi(collector.config):
        _end_all(collector.config, f"import of {collector.nodeid}", str(report.longrepr))


@pytest.fixture(scope="session")
def mpiexec(request: pytest.FixtureRequest) -> list[str]:
    """The launcher as the beginning of a command line."""
    launcher = request.config.getoption("--goco-mpiexec")
    assert launcher, "no mpiexec: install an MPI, or name one with --goco-mpiexec"
    return launcher.split()


@pytest.fixture
def session() -> Iterator:
    """A session that does not abort the job if a test fails.

    As a context manager it would do so before pytest has reported the failure.
    """
    from goco_mpi.mpi.session import Session

    session = Session()
    yield session
    session.close()


@pytest.fixture(scope="module")
def run_experiment(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Path]:
    """Return a function that runs a module's EXPERIMENT with some settings on its N_RANKS, and returns the record."""
    from goco_mpi.errors import POOR_RESULT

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
        assert done.stdout == ""
        if done.returncode == POOR_RESULT:  # on a busy machine, gossip that does not wait may leave out a rank
            assert "The result may be biased" in done.stderr
        else:
            assert (done.returncode, done.stderr) == (0, "")
        return directory / name

    return run
