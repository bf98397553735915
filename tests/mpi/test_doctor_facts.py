"""Facts that the ranks of a job collect for ``goco info --check``."""

from pathlib import Path

import pytest

from goco_mpi.errors import RunError
from goco_mpi.mpi import collect_facts
from goco_mpi.mpi.session import Session

is_visible = collect_facts._is_visible


@pytest.fixture
def place(session: Session, tmp_path: Path) -> Path:
    """The temporary directory of rank 0, for all ranks."""
    shared: Path = session.comm.bcast(tmp_path)
    return shared


@pytest.mark.mpi(min_size=1)
def test_every_link_of_the_ring_is_measured_once(session: Session, place: Path) -> None:
    facts = collect_facts.collect(session, place / "out", session.size, margin_s=120.0)
    assert (facts is not None) == (session.rank == 0)
    if facts is None:
        return
    size = session.size
    edges = {(i, (i + 1) % size) for i in range(size)} if size > 2 else {(0, 1)} if size == 2 else set()
    assert sorted(link.ranks for link in facts.links) == sorted(edges)
    for link in facts.links:
        assert 0.0 < link.latency_s < 10.0
        assert 1e3 < link.bytes_per_s < 1e12
    assert [rank.host for rank in facts.ranks] == [session.host] * size
    assert all(0.0 < rank.tick_s < 1e-3 and rank.wall_offset_s == 0.0 for rank in facts.ranks)
    assert (facts.parent, facts.write_error, facts.hosts_without_access) == (str(place), "", [])
    assert list(place.iterdir()) == []


@pytest.mark.mpi(min_size=2)
def test_node_without_access_to_run_directory_is_named(
    session: Session, place: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The last rank acts as a node with another file system.
    monkeypatch.setattr(collect_facts, "FILE_TIMEOUT_S", 0.1)
    last = session.size - 1
    if session.rank == last:
        monkeypatch.setattr(session, "host", "faraway")
        monkeypatch.setattr(
            collect_facts, "_is_visible", lambda file, token: is_visible(file.with_name("nowhere"), token)
        )
    facts = collect_facts.collect(session, place / "out", None, margin_s=120.0)
    if facts is not None:
        assert facts.hosts_without_access == ["faraway"]
        assert list(place.iterdir()) == []


@pytest.mark.mpi(min_size=1)
def test_unwritable_directory_is_reported(session: Session) -> None:
    facts = collect_facts.collect(session, Path("/proc/self/nowhere/out"), None, margin_s=120.0)
    if facts is not None:
        assert facts.write_error
        assert facts.hosts_without_access == []


@pytest.mark.mpi(min_size=1)
def test_silent_neighbour_is_named(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collect_facts, "ANSWER_TIMEOUT_S", 0.05)
    silent = session.comm.plain.Irecv(bytearray(8), session.rank, collect_facts.TAG)
    with pytest.raises(RunError, match=r"Rank 7 did not answer within 0\.05 s"):
        collect_facts._finish(session, silent, 7)
    session.comm.Send(bytes(8), session.rank, collect_facts.TAG)
    silent.Wait()
