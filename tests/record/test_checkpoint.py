"""Checkpoint files: complete or ignored, whenever a process is killed, and checked before they are used."""

import contextlib
import errno
import json
import os
import resource
import signal
import threading
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from checkpoint_writer import CONFIG, TABLES, Victims, files, newest, write_set
from experiment_tables import changed

from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.errors import InputError
from goco_mpi.protocol.counters import RunCounts
from goco_mpi.record import checkpoint_files, resumable
from goco_mpi.record.checkpoint_files import DamagedError
from goco_mpi.record.flatten import flatten

N_RANKS, N_PARAMS = 3, 5
KILLS = 12
"""Processes that are killed; in ``make test-cluster`` there are 180."""


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_a_checkpoint_with_moved_classes_gives_its_portable_part(tmp_path, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr("goco_mpi.upgrade.step_rules.STORED_CLASSES", 1)
        text, arrays = flatten({"round": 7, "counts": RunCounts()})
        files(tmp_path, 1).write(1, 0, 7, text.replace("protocol.counters", "protocol.moved"), arrays)
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    assert checkpoint_files.read_rank(found.path, 0, None) == {"round": 7}


def test_checkpoint_is_complete_when_all_ranks_have_written(tmp_path: Path) -> None:
    writer = files(tmp_path, N_RANKS)
    for rank in (2, 0):
        writer.write(1, rank, 10 + rank, *flatten({"params": np.ones(2)}))
        assert checkpoint_files.complete_checkpoints(tmp_path) == []
    writer.write(1, 1, 11, *flatten({"params": np.ones(2)}))
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    assert (found.number, found.rounds) == (1, [10, 11, 12])
    assert found.document["metadata"] == {"learning_rate": 0.5}
    assert names(found.path) == ["complete.json", "rank00000.npz", "rank00001.npz", "rank00002.npz"]


@pytest.mark.parametrize("keep", [1, 3])
def test_only_newest_checkpoints_are_kept(tmp_path: Path, keep: int) -> None:
    writer = files(tmp_path, N_RANKS, keep)
    writer.write(1, 0, 0, *flatten({"params": np.ones(2)}))  # never complete
    for number in range(2, 8):
        write_set(writer, number, N_RANKS, N_PARAMS)
        assert newest(tmp_path, N_RANKS) == number
    assert names(tmp_path) == [f"checkpoint-{number:08d}" for number in range(8 - keep, 8)]


def test_protected_and_incomplete_checkpoints_are_kept(tmp_path: Path) -> None:
    writer = files(tmp_path, N_RANKS, keep=1)
    write_set(writer, 1, N_RANKS, N_PARAMS)
    writer.protect(*checkpoint_files.complete_checkpoints(tmp_path))
    for number in (2, 3):
        write_set(writer, number, N_RANKS, N_PARAMS)
    writer.write(5, 0, 0, *flatten({"params": np.ones(2)}))  # the other ranks have not written yet
    assert names(tmp_path) == ["checkpoint-00000001", "checkpoint-00000003", "checkpoint-00000005"]
    assert newest(tmp_path, N_RANKS) == 3


def test_complete_checkpoint_is_marked_later_if_necessary(tmp_path: Path) -> None:
    writer = files(tmp_path, N_RANKS)
    write_set(writer, 1, N_RANKS, N_PARAMS)
    (tmp_path / "checkpoint-00000001" / "complete.json").unlink()  # as where ranks see each other's files late
    assert checkpoint_files.complete_checkpoints(tmp_path) == []
    writer.tidy()
    assert newest(tmp_path, N_RANKS) == 1


@pytest.mark.parametrize("number", [2, 6, 9])
@pytest.mark.parametrize("kind", ["goco", "lbfgs"])
def test_old_state_of_a_woken_rank_displaces_nothing(tmp_path: Path, kind: str, number: int) -> None:
    writer = checkpoint_files.CheckpointFiles(tmp_path, parse_config({"method": {"kind": kind}}), 3, {})
    for one, rank, round_ in [(4, 1, 40), (5, 1, 50), (6, 1, 60), (number, 0, 3)]:
        writer.write(one, rank, round_, *flatten({"params": np.full(2, float(round_))}))
        with contextlib.suppress(FileNotFoundError):
            writer.accept(one, round_, n_parts=1)
    assert [found.newest_round for found in checkpoint_files.complete_checkpoints(tmp_path)][:2] == [60, 50]
    assert names(tmp_path)[0] == "checkpoint-00000005"
    np.testing.assert_array_equal(resumable.mean_params(tmp_path), 60.0)


def test_stale_handle_of_another_checkpoint_is_no_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def iterdir(path: Path, original: Any = Path.iterdir) -> Any:
        if path.name == "checkpoint-00000001":
            raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))
        return original(path)

    (tmp_path / "checkpoint-00000001").mkdir()
    monkeypatch.setattr(Path, "iterdir", iterdir)
    write_set(files(tmp_path, N_RANKS), 2, N_RANKS, N_PARAMS)
    assert newest(tmp_path, N_RANKS) == 2


def test_concurrent_writes_give_complete_checkpoints(tmp_path: Path) -> None:
    barrier = threading.Barrier(4)
    errors: list[BaseException] = []

    def work(rank: int) -> None:
        writer = files(tmp_path, 4)
        try:
            for number in range(1, 21):
                barrier.wait(30.0)
                kept = {"params": np.full(3, float(number)), "number": number, "rank": rank}
                writer.write(number, rank, 10 * number + rank, *flatten(kept))
        except BaseException as error:
            errors.append(error)
            barrier.abort()

    threads = [threading.Thread(target=work, args=(rank,)) for rank in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert errors == []
    files(tmp_path, 4).tidy()
    assert newest(tmp_path, 4) == 20
    assert names(tmp_path) == ["checkpoint-00000019", "checkpoint-00000020"]


def test_killed_writer_leaves_readable_checkpoint(tmp_path: Path) -> None:
    write_set(files(tmp_path, N_RANKS), 1, N_RANKS, 20000)
    before, halves = 1, 0
    with Victims(tmp_path, N_RANKS, 20000) as victims:
        for number, delay_s in enumerate(np.random.default_rng(5).uniform(0.0, 0.1, 20 * KILLS)):
            if number >= KILLS and before > 1 and halves:
                break
            victims.kill_one(float(delay_s) * (1 + number if before == 1 else 1))  # the disk may be slow
            number = newest(tmp_path, N_RANKS)
            assert number >= before
            before = number
            halves += checkpoint_files.newest_number(tmp_path) > number
    assert before > 1  # they wrote sets, and some were killed in the middle of one
    assert halves > 0
    write_set(files(tmp_path, N_RANKS), checkpoint_files.newest_number(tmp_path) + 1, N_RANKS, 20000)
    assert len(names(tmp_path)) == 2  # what they left is tidied up


def damage(file: Path, how: str) -> None:
    content = bytearray(file.read_bytes())
    if how == "cut":
        file.write_bytes(content[: len(content) // 2])
    elif how == "flipped":
        content[content.index(b"array0.npy") + 150] ^= 1
        file.write_bytes(content)
    elif how == "empty":
        file.write_bytes(b"")
    else:
        file.unlink()


@pytest.mark.parametrize("how", ["cut", "flipped", "empty", "gone"])
def test_damaged_file_is_detected(tmp_path: Path, how: str) -> None:
    write_set(files(tmp_path, N_RANKS), 1, N_RANKS, N_PARAMS)
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    damage(found.path / "rank00001.npz", how)
    checkpoint_files.read_rank(found.path, 0)
    with pytest.raises(DamagedError, match=r"rank00001\.npz"):
        checkpoint_files.read_rank(found.path, 1)


NO_CONFIG = '{"n_ranks": 3, "rounds": [1, 1, 1], "metadata": {}, "config": null}'


@pytest.mark.parametrize("text", ['{"schema_version"', "[]", "null", '{"schema_version": 2}', NO_CONFIG, None])
def test_damaged_metadata_is_rebuilt_from_the_ranks(tmp_path: Path, text: str | None) -> None:
    for number in (1, 2):
        write_set(files(tmp_path, N_RANKS), number, N_RANKS, N_PARAMS)
    intact, file = checkpoint_files.complete_checkpoints(tmp_path), tmp_path / "checkpoint-00000002" / "complete.json"
    file.unlink()
    if text is not None:
        file.write_text(text)
    assert resumable.resumable_checkpoints(tmp_path) == intact


def test_checkpoint_of_a_killed_writer_is_the_last_resort(tmp_path: Path) -> None:
    write_set(writer := files(tmp_path, N_RANKS), 1, N_RANKS, N_PARAMS)
    writer.write(2, 1, 50, *flatten({"params": np.ones(N_PARAMS)}))
    assert [found.number for found in resumable.resumable_checkpoints(tmp_path)] == [1, 2]


@pytest.mark.variants("all")
@pytest.mark.parametrize("how", ["cut", "flipped", "empty", "gone"])
def test_mean_params_leave_out_damaged_files(tmp_path: Path, how: str) -> None:
    writer = files(tmp_path, N_RANKS)
    for number in (1, 2):
        for rank in range(N_RANKS):
            writer.write(number, rank, number, *flatten({"params": np.full(N_PARAMS, 10.0 * number + rank)}))
    for rank, mean in enumerate((21.5, 22.0, 11.0)):
        damage(tmp_path / "checkpoint-00000002" / f"rank{rank:05d}.npz", how)
        np.testing.assert_array_equal(resumable.mean_params(tmp_path), mean)


@pytest.mark.parametrize(
    ("tables", "difference"),
    [
        ({"data": {"shards": 12}}, "data.shards was nothing. Got 12"),
        ({"seed": 1}, "seed was 0. Got 1"),
        ({"model": {"kind": "logistic"}}, "model.kind was 'softmax'. Got 'logistic'"),
        ({"method": {"message_deadline_s": 0.5}}, "method.message_deadline_s was nothing. Got 0.5"),
        ({"topology": {"kind": "edges", "edges": [[0, 1], [1, 2]]}}, "topology.edges was"),
    ],
)
def test_other_experiment_is_refused_with_the_difference(
    tmp_path: Path, tables: dict[str, Any], difference: str
) -> None:
    write_set(files(tmp_path, N_RANKS), 1, N_RANKS, N_PARAMS)
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    with pytest.raises(InputError) as raised:
        checkpoint_files.check_same_run(found, parse_config(changed(TABLES, **tables)), N_RANKS)
    assert difference in str(raised.value)


@pytest.mark.parametrize(
    "tables", [{"rounds": 7}, {"stop": {"time_limit_s": 3.0}}, {"record": {"every": 1}}, {"checkpoint": {"every": 4}}]
)
def test_some_keys_may_change(tmp_path: Path, tables: dict[str, Any]) -> None:
    write_set(files(tmp_path, N_RANKS), 1, N_RANKS, N_PARAMS)
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    checkpoint_files.check_same_run(found, parse_config(changed(TABLES, **tables)), N_RANKS)


def test_other_number_of_ranks_or_schema_is_refused(tmp_path: Path) -> None:
    write_set(files(tmp_path, N_RANKS), 1, N_RANKS, N_PARAMS)
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    with pytest.raises(InputError, match=r"was written by 3 ranks\. Got 4"):
        checkpoint_files.check_same_run(found, CONFIG, 4)
    document = {**found.document, "schema_version": 99}
    (found.path / "complete.json").write_text(json.dumps(document))
    with pytest.raises(InputError, match="schema version 99, but this version of goco reads 3"):
        checkpoint_files.complete_checkpoints(tmp_path)


def test_experiment_with_lists_is_unchanged_in_a_file(tmp_path: Path) -> None:
    config = parse_config(
        {"topology": {"kind": "edges", "edges": [[0, 1], [1, 2]]}, "method": {"message_deadline_s": "inf"}}
    )
    writer = checkpoint_files.CheckpointFiles(tmp_path, config, 1, {})
    writer.write(1, 0, 0, *flatten({"params": np.ones(1)}))
    (found,) = checkpoint_files.complete_checkpoints(tmp_path)
    assert json.loads(json.dumps(to_dict(config))) == found.document["config"]
    checkpoint_files.check_same_run(found, config, 1)


def test_unwritable_directory_is_refused_at_once(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    for directory in (tmp_path / "file", tmp_path / "file" / "run.checkpoints"):
        with pytest.raises(InputError, match="cannot be written"):
            files(directory, 1).check_writable()
    assert names(tmp_path) == ["file"]
    files(tmp_path / "new", 1).check_writable()
    assert names(tmp_path) == ["file"]


def test_full_disk_keeps_last_complete_checkpoint(tmp_path: Path) -> None:
    writer = files(tmp_path, 1)
    write_set(writer, 1, 1, 100)
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    handler = signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
    try:
        resource.setrlimit(resource.RLIMIT_FSIZE, (4096, limits[1]))
        with pytest.raises(OSError, match=os.strerror(errno.EFBIG)):
            write_set(writer, 2, 1, 100_000)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        signal.signal(signal.SIGXFSZ, handler)
    assert newest(tmp_path, 1) == 1
    assert names(tmp_path / "checkpoint-00000002") == []
    write_set(writer, 3, 1, 100_000)
    assert newest(tmp_path, 1) == 3


def test_mean_params_come_from_newest_checkpoint(tmp_path: Path) -> None:
    assert resumable.mean_params(tmp_path) is None
    writer = files(tmp_path, 2)
    for number in (1, 2):
        for rank in range(2):
            writer.write(number, rank, 0, *flatten({"state": (0,), "params": np.array([float(rank), number])}))
    found = resumable.mean_params(tmp_path)
    assert found is not None
    assert found.tolist() == [0.5, 2.0]
