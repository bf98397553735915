"""The timing of the nodes, with scripted clocks."""

import itertools
import threading
from types import SimpleNamespace

import pytest

from goco_mpi.compute import threads
from goco_mpi.data import node_speeds
from goco_mpi.data.readers import estimated_size, keys_of_source, locate
from goco_mpi.pieces.ranks import Ranks


class BesideSteadyRank(Ranks):
    def gather(self, part):
        return [part, [1.0, 1.0]]


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("seconds", "slowness"),
    [
        pytest.param([1.2], 1.0, id="similar, and timed once"),
        pytest.param([9, 1, 9, 1, 1], 1.0, id="two stalls"),
        pytest.param([3, 9, 3, 4, 3], 3.0, id="slow"),
        pytest.param([1.6] * 20 + [1], 1.0, id="a busy neighbour"),
        pytest.param([1.5] * 40, 1.5, id="mildly slow"),
    ],
)
def test_a_difference_must_last(monkeypatch, seconds, slowness):
    remaining = iter(seconds)
    monkeypatch.setattr(node_speeds, "_timings", lambda _, __, n: [(next(remaining),) * 2 for _ in range(n)])
    _, (own, other) = node_speeds._times_of_all(BesideSteadyRank(), 0.01)
    assert own / other == slowness


@pytest.mark.variants("all")
@pytest.mark.parametrize(("seconds", "slowness"), [([1.5, 1.5], 1.0), ([9, 1], 1.0), ([3, 9, 3, 4, 3, 3], 3.0)])
def test_a_rough_timing_only_confirms_a_large_difference(monkeypatch, seconds, slowness):
    remaining = iter(seconds)
    monkeypatch.setattr(node_speeds, "_timings", lambda _, __, n: [(next(remaining),) * 2 for _ in range(n)])
    _, (own, other) = node_speeds._times_of_all(BesideSteadyRank(), 0.01, is_rough=True)
    assert own / other == slowness


def test_all_threads_count(monkeypatch):
    """Each thread does the work once, in one second. They can only do so at the same time."""
    n_calls, clock = itertools.count(), [0.0]

    def tick():
        clock[0] += 1.0

    together = threading.Barrier(4, action=tick, timeout=60)
    packer = SimpleNamespace(compress=lambda *_, **__: together.wait() if next(n_calls) else tick())
    monkeypatch.setattr(node_speeds, "zlib", packer)
    monkeypatch.setattr(node_speeds, "time", SimpleNamespace(perf_counter=lambda: clock[0]))
    monkeypatch.setattr(threads, "_n_threads", 4)
    assert node_speeds._timings(Ranks(), 0.5, 1) == [(1.0, pytest.approx(0.25, abs=0.02))]


def test_nodes_are_not_timed_on_request_or_on_shared_cores(monkeypatch):
    assert node_speeds._times_of_all(Ranks(), 0.0)
    assert node_speeds._timings(SimpleNamespace(share_cores=True), 0.0, 1) == []
    monkeypatch.setenv("GOCO_EQUAL_PARTS", "1")
    assert node_speeds._times_of_all(BesideSteadyRank(), 0.0) is None


def test_only_columns_of_many_values_are_expected_to_grow(tmp_path):
    lines = (f"{'w' * 200}{row % 20_000},k{row % 7},{row % 2}\n" for row in range(40_000))
    (path := tmp_path / "t.csv").write_text("word,kind,y\n" + "".join(lines))

    def size(**keys):
        config = keys_of_source(str(path), "y", **keys)
        return estimated_size(config, 0, locate(config))

    assert 10_000 < size().n_features < 40_000
    assert size().n_entries == pytest.approx(80_000, rel=0.1)
    assert size(max_categories=1000).n_features == 1007
