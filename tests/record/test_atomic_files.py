"""Files that appear whole or not at all; directories are tested with the records that are written into them."""

import threading
from pathlib import Path

import pytest

from goco_mpi.record.atomic_files import atomic_directory, atomic_file, companion
from goco_mpi.record.run_directory import check_output


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


@pytest.mark.parametrize("durable", [True, False])
def test_file_is_replaced_when_complete(tmp_path: Path, durable: bool) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with atomic_file(path, durable) as file:
        file.write(b"new")
        file.flush()
        assert path.read_bytes() == b"old"
    assert path.read_bytes() == b"new"
    assert names(tmp_path) == ["file"]


def test_error_keeps_earlier_file(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"old")
    with pytest.raises(OSError, match="full"), atomic_file(path) as file:
        file.write(b"half")
        raise OSError("the disk is full")
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["file"]


def test_missing_directory_is_not_created(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError), atomic_file(tmp_path / "missing" / "file"):
        pass
    assert names(tmp_path) == []


def test_concurrent_writes_do_not_mix(tmp_path: Path) -> None:
    both_are_writing = threading.Barrier(2)
    errors: list[BaseException] = []

    def work() -> None:
        try:
            with atomic_file(tmp_path / "file") as file:
                both_are_writing.wait(30.0)
                file.write(b"whole")
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work) for _ in range(2)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    assert names(tmp_path) == ["file"]
    assert (tmp_path / "file").read_bytes() == b"whole"


def test_volume_keeps_its_checkpoints_when_it_is_replaced(tmp_path, monkeypatch):
    out = tmp_path / "volume"
    (out / "lost+found").mkdir(parents=True)
    with monkeypatch.context() as patch:
        patch.setattr(Path, "is_mount", lambda path: path == out)
        companion(out, ".checkpoints").mkdir()
    check_output(out, False)
    for name in ("first", "second"):
        with atomic_directory(out, name, lambda _: {"first"}.intersection(names(out))) as directory:
            (directory / name).touch()
        assert (names(tmp_path), names(out)) == (["volume"], sorted([".checkpoints", "lost+found", name]))


def test_earlier_checkpoints_beside_a_volume_are_found(tmp_path, monkeypatch):
    for name in ("volume", "volume.checkpoints"):
        (tmp_path / name).mkdir()
    monkeypatch.setattr(Path, "is_mount", lambda path: True)
    assert companion(tmp_path / "volume", ".checkpoints") == tmp_path / "volume.checkpoints"
