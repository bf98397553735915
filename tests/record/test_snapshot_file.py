"""The file of a rank's snapshots grows by the new ones, and survives damage to its end."""

import numpy as np
import pytest

from goco_mpi.record import checkpoint_files
from goco_mpi.record.snapshot_file import Snapshot, SnapshotFile


def snapshots(*rounds):
    return [Snapshot(t, 1, 0.5 * t, 8.0 * t, t, (t, 0, 0), np.inf, np.nan, np.full(50, float(t)).data) for t in rounds]


def stored_rounds(directory, run="first"):
    found = SnapshotFile(directory, 3, run).read()
    assert all(np.frombuffer(one.params).tolist() == [one.round] * 50 for one in found)
    return [one.round for one in found]


def test_new_snapshots_are_appended_and_dropped_ones_removed(tmp_path):
    file, path = SnapshotFile(tmp_path, 3, "first"), tmp_path / "rank00003.snapshots"
    file.write(snapshots(0, 1))
    with path.open("rb") as first:
        file.write(snapshots(0, 1, 2, 3))
        assert first.read() == path.read_bytes()  # it is still the same file
    assert stored_rounds(tmp_path) == [0, 1, 2, 3]
    file.write(snapshots(0, 2, 4, 6, 8))
    assert stored_rounds(tmp_path) == [0, 2, 4, 6, 8]


def test_snapshots_of_another_run_are_not_read(tmp_path):
    SnapshotFile(tmp_path, 3, "first").write(snapshots(0, 1))
    assert stored_rounds(tmp_path, "second") == []


@pytest.mark.parametrize("damage", ["cut", "changed"])
def test_the_snapshots_before_any_damage_are_read(tmp_path, damage):
    SnapshotFile(tmp_path, 3, "first").write(snapshots(0, 1, 2))
    path, counts = tmp_path / "rank00003.snapshots", []
    whole = path.read_bytes()
    for place in range(0, len(whole), 7):
        rest = b"" if damage == "cut" else bytes([whole[place] ^ 0xFF]) + whole[place + 1 :]
        path.write_bytes(whole[:place] + rest)
        found = stored_rounds(tmp_path)
        assert found == [0, 1][: len(found)]
        counts.append(len(found))
    assert counts == sorted(counts)
    assert set(counts) == {0, 1, 2}


def test_a_deleted_file_is_written_whole(tmp_path):
    file = SnapshotFile(tmp_path, 3, "first")
    file.write(snapshots(0, 1))
    (tmp_path / "rank00003.snapshots").unlink()
    file.write(snapshots(0, 1, 2))
    assert stored_rounds(tmp_path) == [0, 1, 2]


def test_a_file_that_was_given_up_stays_away(tmp_path):
    file = SnapshotFile(tmp_path, 3, "first")
    file.write(snapshots(0))
    file.give_up()
    file.write(snapshots(0, 1))
    assert not any(tmp_path.iterdir())


def test_a_foreign_file_with_the_same_name_stays(tmp_path):
    path = tmp_path / "rank00003.snapshots"
    path.write_text("mine")
    file = SnapshotFile(tmp_path, 3, "first")
    file.write(snapshots(0))
    file.write(snapshots(0, 1))
    file.give_up()
    checkpoint_files.remove_all(tmp_path)
    assert path.read_text() == "mine"


def test_snapshots_go_with_the_checkpoints_and_foreign_files_stay(tmp_path):
    SnapshotFile(tmp_path, 3, "first").write(snapshots(0))
    (tmp_path / "mine.snapshots").write_text("mine")
    checkpoint_files.remove_all(tmp_path)
    assert [path.name for path in tmp_path.iterdir()] == ["mine.snapshots"]
