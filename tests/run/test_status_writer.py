"""The status that a rank writes while it trains, without MPI: a stand-in for the rank, and real files."""

import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from goco_mpi.mpi.output import StatusFile
from goco_mpi.protocol.counters import GradientCounts
from goco_mpi.record import status_files
from goco_mpi.run.status_writer import LOSS_TIME_FRACTION, LossClock, StatusWriter


def walk(clock: LossClock, n_rounds: int, loss_s: float, round_s: float) -> list[int]:
    """Return the rounds in which a rank computed its part of the loss."""
    found = []
    for round_ in range(1, n_rounds + 1):
        if clock.due(round_):
            clock.computed(round_, loss_s, round_s)
            found.append(round_)
    return found


@pytest.mark.parametrize(("loss_s", "round_s"), [(1e-6, 1e-4), (0.01, 0.001), (2.0, 5.0), (1e-3, 1e-5)])
def test_loss_takes_at_most_its_part_of_the_time(loss_s: float, round_s: float) -> None:
    n_rounds = 1 << 18
    found = walk(LossClock(1.0), n_rounds, loss_s, round_s)
    assert len(found) >= 2
    assert (len(found) - 1) * loss_s <= LOSS_TIME_FRACTION * n_rounds * round_s  # but for the first
    assert (len(found) - 1) * 1.0 <= n_rounds * round_s  # once a second is enough


def test_ranks_of_different_speed_compute_it_in_the_same_rounds() -> None:
    quick, slow = walk(LossClock(1.0), 4096, 1e-4, 0.01), walk(LossClock(1.0), 4096, 3e-3, 0.012)
    assert len(slow) >= 8
    assert set(slow) <= set(quick)


def test_skipped_loss_is_computed_in_the_next_round() -> None:
    clock = LossClock(1.0)
    clock.computed(1, 0.0, 0.1)
    assert clock.every == 16
    assert not clock.due(15)
    assert clock.due(19)


def rank_with(**changes: Any) -> Any:
    """Return what the writer needs to know of a rank."""
    params = changes.get("params", np.array([0.5, 1.0]))
    return SimpleNamespace(
        **{
            "round": 3,
            "context": SimpleNamespace(local=None),
            "loss_part": lambda: float(params.sum()),
            "counts": SimpleNamespace(wait_s=0.25),
            "gradient_counts": GradientCounts(2, 1, 4),
            "exchange": SimpleNamespace(suspects=lambda: list(range(40))),
            **changes,
        }
    )


def status_of_rank_1(directory: Path) -> dict[str, Any]:
    found = status_files.read(directory)
    assert found is not None
    return found.ranks[1].values


def test_last_status_has_last_numbers_and_ends_its_thread(tmp_path: Path) -> None:
    status_files.begin(tmp_path / "s", {"n_ranks": 2})
    before = threading.active_count()
    writer, rank = StatusWriter(StatusFile(tmp_path / "s", 1, 2, "node1")), rank_with()
    writer.start(rank)
    rank.round = 4
    writer.after_round(rank)
    writer.finish(rank)
    status = status_of_rank_1(tmp_path / "s")
    assert (status["state"], status["host"]) == ("ended", "node1")
    assert (status["round"], status["gradients"], status["late"], status["wait_s"]) == (4, 3, 4, 0.25)
    assert status["loss"] == 1.5
    assert status["suspects"] == list(range(40))
    assert threading.active_count() == before
    writer.finish(rank)  # twice is safe


def test_a_loss_that_is_not_finite_is_left_out(tmp_path: Path) -> None:
    status_files.begin(tmp_path / "s", {"n_ranks": 2})
    writer, rank = StatusWriter(StatusFile(tmp_path / "s", 1, 2, "node1")), rank_with(params=np.array([np.inf]))
    writer.start(rank)
    writer.after_round(rank)
    writer.finish(rank)
    assert "loss" not in status_of_rank_1(tmp_path / "s")


def test_status_is_written_whole_while_being_copied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_files, "PERIOD_S", 1e-3)
    status_files.begin(tmp_path / "s", {"n_ranks": 2})
    written: list[dict[str, Any]] = []

    class SlowCounts:
        """Lets the thread write several times while the numbers are being copied."""

        @property
        def wait_s(self) -> float:
            time.sleep(0.05)
            written.append(status_of_rank_1(tmp_path / "s"))
            return 0.5

    writer = StatusWriter(StatusFile(tmp_path / "s", 1, 2, "node1"))
    writer.start(rank_with())
    while not (tmp_path / "s" / "rank1").exists():
        time.sleep(1e-3)
    writer.finish(rank_with(round=9, counts=SlowCounts()))
    last = status_of_rank_1(tmp_path / "s")
    (before,) = written
    assert (before["round"], before["wait_s"], before["state"]) == (3, 0.25, "running")
    assert (last["round"], last["wait_s"], last["state"]) == (9, 0.5, "ended")
    assert before.keys() == last.keys()


def test_a_node_without_the_directory_writes_nothing(tmp_path: Path) -> None:
    writer, rank = StatusWriter(StatusFile(tmp_path / "nowhere", 1, 2, "node1")), rank_with()
    writer.start(rank)
    writer.after_round(rank)
    writer.finish(rank)
    assert list(tmp_path.iterdir()) == []


def test_a_status_is_tried_again_after_a_failure(tmp_path, monkeypatch):
    writer, rank = StatusWriter(StatusFile(tmp_path / "s", 1, 2, "node1")), rank_with()
    has_failed, write = threading.Event(), status_files.write

    def noted(*arguments):
        try:
            write(*arguments)
        finally:
            has_failed.set()

    monkeypatch.setattr(status_files, "write", noted)
    writer.start(rank)
    assert has_failed.wait(30)
    status_files.begin(tmp_path / "s", {"n_ranks": 2})
    writer.finish(rank)
    assert status_of_rank_1(tmp_path / "s")["state"] == "ended"


def test_a_writer_that_never_started_can_be_closed(tmp_path: Path) -> None:
    StatusFile(tmp_path, 0, 1, "node").close()
    assert list(tmp_path.iterdir()) == []
