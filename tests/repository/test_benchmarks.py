"""The measuring tools of ``benchmarks/``."""

import dataclasses
import math
import mmap
import os
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import pytest
from scipy.special import expit
from sklearn.metrics import log_loss

from benchmarks import exchange, file_to_model, gradient, large_node, load, simulation, startup
from benchmarks.freezing import Freeze
from benchmarks.isolation import frozen_rank, seconds_lost, slow_rank
from benchmarks.measuring import Setup
from benchmarks.memory import Growth, beyond_data, growth
from benchmarks.recovery import recovery, rounds_to_trust
from goco_mpi.compute import threads
from goco_mpi.core.exchange.failure_detector import ROUNDS_TO_TRUST
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.data.tasks import in_order
from goco_mpi.errors import RunError
from goco_mpi.linear import objectives
from goco_mpi.record.events import NONE, Events
from goco_mpi.simulate.matrix import stacked_method
from goco_mpi.simulate.matrix_rounds import simulate

pytestmark = pytest.mark.medium


@pytest.fixture
def setup(mpiexec: list[str]) -> Setup:
    return Setup(tuple(mpiexec), n_ranks=4, repeats=1)


# --- starting ranks ---


def test_a_hanging_launcher_is_ended_by_sigterm(setup: Setup, tmp_path: Path) -> None:
    ended = tmp_path / "ended"
    code = (
        "import pathlib, signal, time\n"
        "def end(number, frame):\n"
        f"    pathlib.Path({str(ended)!r}).touch()\n"
        "    raise SystemExit\n"
        "signal.signal(signal.SIGTERM, end)\n"
        "time.sleep(600)"
    )
    with pytest.raises(RunError, match="did not end within 3 s"):
        dataclasses.replace(setup, limit_s=3.0).output([sys.executable, "-c", code])
    assert ended.exists()


@pytest.mark.release
@pytest.mark.slow
@pytest.mark.parametrize(
    ("function", "options", "least", "most"),
    [
        # Ranks that wait for the slow one have a tenth of the undisturbed rate.
        (slow_rank, {"rank": 3, "factor": 10.0, "rounds": 60, "repeats": 1}, 0.3, 3.0),
        # Ranks that wait for the frozen one lose 1.5 s; its free core may make up for some time.
        (frozen_rank, {"rank": 3, "frozen_s": 1.5, "repeats": 1}, -1.5, 0.75),
        (recovery, {"rank": 3, "frozen_s": 0.5, "repeats": 1}, 1, ROUNDS_TO_TRUST),
        (growth, {"rank": 1, "factor": 10.0, "first": 20, "rounds": 120}, 0.0, 20.0),
        # Each rank holds 48 MiB of rows: a second copy would be as much again.
        (beyond_data, {"n_samples": 25_000, "n_features": 500, "rounds": 3}, 10.0, 105.0),
    ],
)
def test_a_reduced_measurement_gives_a_plausible_figure(
    setup: Setup, function: Callable[..., object], options: dict[str, float], least: float, most: float
) -> None:
    (found,) = np.ravel(setup.call(function, **options))
    assert least <= found <= most


# --- comparing two checkouts ---


@pytest.mark.release
def test_the_other_checkout_runs_its_own_code(setup: Setup, tmp_path: Path) -> None:
    (tmp_path / "goco_mpi").mkdir()
    (tmp_path / "goco_mpi" / "__init__.py").write_text(
        "from mpi4py import MPI\n"
        "class Result:\n"
        "    wall_s, nit = 5.0, 2\n"
        "    stacked_params = () if MPI.COMM_WORLD.rank == 0 else None\n"
        "def minimize(*arguments, **options):\n"
        "    return Result\n"
    )
    rows = list(exchange.measure(dataclasses.replace(setup, n_ranks=2, against=tmp_path)))
    assert [row["doubles"] for row in rows] == ["1000", "100000"]
    assert {row["the other"] for row in rows} == {"2500000.0 us"}
    assert all(0.0 < float(row["this checkout"].split()[0]) < 1e5 for row in rows)


# --- loading ---


@pytest.mark.release
@pytest.mark.parametrize("kind", load.WRITERS)
def test_every_format_is_loaded_whole(kind: str) -> None:
    assert 0.0 < min(load.load(1, kind, n_rows=300, n_features=20)) < math.inf


# --- from the file to the model ---


def test_the_peak_is_that_of_the_measured_process(setup: Setup, tmp_path: Path) -> None:
    own = np.ones(300 << 17)  # a child would begin with this peak
    small, large = (
        file_to_model.measured(dataclasses.replace(setup, n_cores=1), tmp_path / "out", [sys.executable, "-c", code])
        for code in ("pass", "import os; b'x' * (100 << 20); print(len(os.sched_getaffinity(0)))")
    )
    assert small.mib < 100 < large.mib < own.nbytes / 2**20
    assert (tmp_path / "out").read_text() == "1\n"


@pytest.mark.release
@pytest.mark.parametrize("ending", ["csv", "parquet"])
def test_goco_is_scored_on_rows_that_it_has_not_seen(setup: Setup, tmp_path: Path, ending: str) -> None:
    polars = pytest.importorskip("polars")
    rng = np.random.default_rng(0)
    x = rng.standard_normal(2000)
    given = polars.DataFrame({"x": x, "late": np.where(2 * x + rng.logistic(size=2000) > 0, "yes", "no")})
    getattr(given, f"write_{ending}")(path := tmp_path / f"given.{ending}")
    job = file_to_model.Job(dataclasses.replace(setup, target="late"), Path(sys.executable), tmp_path / "job")
    job.write("given", str(path))
    train, new = (getattr(polars, f"read_{ending}")(file) for file in (job.train, job.new))
    assert (len(train), sorted([*train["x"], *new["x"]])) == (1778, sorted(x))
    assert list(job.goco()) == ["run"]
    best = log_loss(new["late"], expit(2 * new["x"].to_numpy()))
    assert job.log_loss("goco") == pytest.approx(best, abs=0.02)


def test_tasks_count_as_serial_only_with_the_lock() -> None:
    def program() -> None:
        threads.each(time.sleep, [0.05] * 4)
        list(in_order([partial(time.sleep, 0.05)] * 2))
        threads.each(sum, [range(10**6)] * 4)

    found = large_node.project(program)
    assert list(found.tasks_s) == ["sleep", "reading", "sum"]
    assert found.locked_s["sum"] > found.locked_s["sleep"] + found.locked_s["reading"]
    assert 0.0 <= found.serial_s < found.alone_s - 0.29  # no sleep is shorter than it was asked to be


# --- what others are compared with ---


@pytest.mark.parametrize("kind", ["least_squares", "logistic"])
@pytest.mark.parametrize("ones", [False, True])
def test_two_products_give_the_same_gradient(kind: str, ones: bool) -> None:
    rows, params = gradient.like_a9a(500, ones), np.linspace(-1.0, 1.0, gradient.A9A_FEATURES)
    found = objectives.build(kind, len(params), gradient.L2, 2).gradient(params, rows)
    np.testing.assert_allclose(gradient.products(kind, rows, params), found, rtol=1e-12, atol=1e-14)


def test_the_bare_arithmetic_ends_where_the_simulator_does() -> None:
    network = simulation.Network(16, 6)
    nobody_late = StragglerModel(Injection(), 16)
    step = stacked_method(network.local_objectives, network.mixing_matrix, nobody_late)
    found = simulate(step, network.local_objectives, lambda t: simulation.STEP, nobody_late, network.rounds)
    network.bare_s()
    np.testing.assert_allclose(network.bare_params, found, rtol=0, atol=1e-12)


# --- what is made of a run's events ---


@pytest.mark.parametrize(
    ("ends", "without_gradient", "lost_s"),
    [
        (range(1, 21), (), 0.0),  # one round per second, ten of them in the window
        ([1, 2, 3, 4, 5, 16, 17], (), 10.0),
        (range(1, 21), (6, 7, 8, 9), 4.0),
    ],
)
def test_lost_time_is_the_window_without_usual_rounds(
    ends: list[int], without_gradient: tuple[int, ...], lost_s: float
) -> None:
    times = np.repeat(np.array(ends, dtype=float)[:, None], 3, axis=1)
    points = [NONE if end in without_gradient else step for step, end in enumerate(ends)]
    events = Events(np.array([*enumerate([*points, NONE])], dtype=np.int32), degree=0)
    assert seconds_lost(times, events, (5.5, 15.5)) == pytest.approx(lost_s)


@pytest.mark.parametrize(
    ("rounds", "expected"),
    [  # i: in time and a suspect, T: in time and trusted, x: late and trusted, .: late and a suspect
        ("...iiTTT", 3),
        ("iiT", 3),
        ("..i.ii..iiT", 3),  # a late round in between: it had not caught up
        ("..T", 1),  # trusted for its pace in that very round
        (".iiiiiiT.", 7),  # too long
        (".iiiiii....", 6),  # too long, and never trusted
        ("..iiTT..iiiiT", 5),  # the longest of several recoveries
        ("...xTTT", None),  # on trial and then in time: it was waited for already
        (".ii.", None),
        ("", None),
    ],
)
def test_rounds_to_trust_count_from_catching_up(rounds: str, expected: int | None) -> None:
    in_time = [mark in "iT" for mark in rounds]
    suspect = [mark in "i." for mark in rounds]
    assert rounds_to_trust(in_time, suspect) == expected


@pytest.mark.release
def test_ranks_read_about_twice_the_bytes_of_bare_mpi4py(setup: Setup) -> None:
    # The first run may compile modules, and then opens them twice.
    run = min(startup.needs_of_run(setup) for _ in range(2))
    bare = min(startup.needs(setup, startup.BARE) for _ in range(2))
    assert run[1] <= startup.MAX_RATIO * bare[1]


def test_growth_is_the_peak_above_the_first_round_that_counts() -> None:
    def touched(n_bytes: int) -> np.ndarray:
        pages = np.frombuffer(mmap.mmap(-1, n_bytes))  # malloc could reuse memory of earlier tests
        pages.fill(1.0)
        return pages

    watch = Growth(first=2)
    early = touched(64 << 20)  # before the first round that counts
    watch(1, None)
    watch(2, None)
    late = touched(64 << 20)
    watch(3, None)
    del late
    watch(4, None)
    assert early.size
    assert 48.0 < watch.mib < 96.0


def test_a_frozen_process_continues_when_the_run_fails() -> None:
    with subprocess.Popen([sys.executable, "-c", "import time; time.sleep(600)"]) as process:
        try:
            with pytest.raises(RunError), Freeze(process.pid, 0.0, lasts_s=60.0) as freeze:
                freeze.start()
                freeze.start()
                assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
                raise RunError("meanwhile")
            until = time.monotonic() + 20.0
            while not (seen := os.waitpid(process.pid, os.WCONTINUED | os.WNOHANG))[0] and time.monotonic() < until:
                time.sleep(0.01)
            assert seen[0] and os.WIFCONTINUED(seen[1])
            assert freeze.window is not None
            assert freeze.window[1] - freeze.window[0] < 30.0
        finally:
            process.kill()
