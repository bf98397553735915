"""Compressed files are unpacked side by side, and their rows keep their order."""

import functools
import gzip
import threading
from pathlib import Path

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.compute import threads
from goco_mpi.config.data_keys import WITHOUT_LOOK
from goco_mpi.config.toml_text import inline
from goco_mpi.data.files import text_files
from goco_mpi.data.files.decoding import unpacked_chunks
from goco_mpi.data.input_file import InputFile
from goco_mpi.data.tasks import in_lanes
from goco_mpi.errors import InputError

HANG_S = 30
COLUMN_KEYS = [f"data.{key}={inline(value)}" for key, value in WITHOUT_LOOK.items()]
"""They leave out the first look, which reads one file after the other."""
EXPERIMENT = """
data.source = "{}"
data.target = "y"
{}
model = {{kind = "logistic", search = false}}
"""


@pytest.fixture(autouse=True)
def three_threads(monkeypatch):
    monkeypatch.setattr(threads, "count", lambda: 3)
    yield
    assert not [thread for thread in threading.enumerate() if thread.name == "goco-lane"]


def test_lanes_stay_a_few_results_ahead():
    n_given, is_full = [0] * 5, threading.Barrier(4)

    def lane(number):
        for place in range(100):
            n_given[number] += 1
            if place == 3:
                is_full.wait(HANG_S)
            yield functools.partial(tuple, (number, place))

    results = in_lanes(map(lane, range(5)), n_ahead=4)
    assert next(results) == (0, 0)
    is_full.wait(HANG_S)
    results.close()
    assert n_given == [4, 4, 4, 0, 0]


def test_an_error_of_a_lane_comes_in_its_turn():
    lanes, found = [(functools.partial(int, 6 // k) for k in own) for own in ([1, 2], [], [3], [6, 0, 1], [1])], []
    with pytest.raises(ZeroDivisionError):
        found.extend(in_lanes(lanes))
    assert found == [6, 3, 2, 1]


def test_gzip_is_unpacked_as_by_python(tmp_path):
    def unpacked(packed, size):
        (tmp_path / "f").write_bytes(packed)
        with InputFile(str(tmp_path / "f")) as file:
            return b"".join(chunk for _, chunk in unpacked_chunks(file, size))

    for rng in map(np.random.default_rng, range(40)):
        texts = [rng.integers(97, rng.choice([98, 122]), n, np.uint8).tobytes() for n in rng.choice([0, 64, 20_000], 3)]
        first, *others = (gzip.compress(text, 1) for text in texts)
        packed, size = first + bytes(int(rng.choice([0, 9000]))) + b"".join(others), int(rng.choice([64, 1000, 10**6]))
        assert unpacked(packed + bytes(int(rng.integers(3))), size) == b"".join(texts)
        for damaged in packed[: -rng.integers(1, 19)], packed + b"text", packed[:-8] + b"\xff" * 4 + packed[-4:]:
            with pytest.raises(InputError, match="is damaged"):
                unpacked(damaged, size)


@pytest.fixture
def logs(tmp_path, monkeypatch):
    """Write the same three parts as plain and as compressed files."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 200)
    rng = np.random.default_rng(0)
    texts = ["x,y\r\n" + "".join(f"{x},{y}\r\n" for x, y in rng.integers([99, 2], size=(n, 2))) for n in (400, 3, 90)]
    for folder, suffix, pack in ("plain", "csv", bytes), ("packed", "csv.gz", gzip.compress):
        Path(folder).mkdir()
        for number, text in enumerate(texts):
            Path(folder, f"{number}.{suffix}").write_bytes(pack(text.encode()))
        Path(f"{folder}.toml").write_text(EXPERIMENT.format(folder, "\n".join(COLUMN_KEYS)))
    return texts


@pytest.mark.medium
def test_every_command_unpacks_its_files_at_once(logs, monkeypatch, capsys):
    def blocks(self, file, blocks=text_files.TextFiles._blocks):
        together.wait(HANG_S)
        return blocks(self, file)

    def printed(command, name):
        assert main(command.format(name).split()) == 0
        return capsys.readouterr().out.replace(name, "")

    together = threading.Barrier(len(logs))
    monkeypatch.setattr(text_files.TextFiles, "_blocks", blocks)
    for name in "plain", "packed":
        printed("run {0}.toml --out {0}.run", name)
        printed("shard {0} {0}.store --target y --shards 2 --set " + " --set ".join(COLUMN_KEYS), name)
    for path in "{}.run/params.npy", "{}.store/targets.npy":
        np.testing.assert_array_equal(np.load(path.format("packed")), np.load(path.format("plain")))
    for command in "predict plain.run {} --key x --probabilities", "score plain.run {}", "check {}.toml --all-rows":
        assert printed(command, "packed") == printed(command, "plain")


def test_the_first_wrong_row_of_all_files_is_named(logs, capsys):
    Path("packed/1.csv.gz").write_bytes(gzip.compress((logs[0] + "1,1,1\n").encode()))
    Path("packed/2.csv.gz").write_bytes(gzip.compress(logs[2].encode())[:-20])
    assert main(["run", "plain.toml", "--out", "run"]) == 0
    for command in "check packed.toml --all-rows", "predict run packed":
        assert main(command.split()) == 2
        assert "1.csv.gz' is not a CSV file: Expected 2 columns, got 3 in row 400 " in capsys.readouterr().err
