"""Processes that write checkpoints until they are killed: ``python checkpoint_writer.py DIRECTORY N_RANKS N_PARAMS``.

For every line of input it forks such a process and prints its id, which is faster than starting Python each time. All
values in a checkpoint are its number, so that a reader notices files that do not belong together.
"""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
from experiment_tables import plain

from goco_mpi.config.reading import parse_config
from goco_mpi.record import checkpoint_files
from goco_mpi.record.flatten import flatten

TABLES = plain({"rounds": 5, "method": {"kind": "goco"}})
CONFIG = parse_config(TABLES)


def files(directory: Path, n_ranks: int, keep: int = 2) -> checkpoint_files.CheckpointFiles:
    return checkpoint_files.CheckpointFiles(directory, CONFIG, n_ranks, {"learning_rate": 0.5}, keep)


def write_set(writer: checkpoint_files.CheckpointFiles, number: int, n_ranks: int, n_params: int) -> None:
    for rank in range(n_ranks):
        kept = {"params": np.full(n_params, float(number)), "number": number, "rank": rank}
        writer.write(number, rank, 10 * number + rank, *flatten(kept))


def newest(directory: Path, n_ranks: int) -> int:
    """Read the newest complete checkpoint as ``--resume`` does, check its values, and return its number."""
    sets = checkpoint_files.complete_checkpoints(directory)
    if not sets:
        return 0
    checkpoint_files.check_same_run(sets[0], CONFIG, n_ranks)
    assert sets[0].rounds == [10 * sets[0].number + rank for rank in range(n_ranks)]
    for rank in range(n_ranks):
        kept = checkpoint_files.read_rank(sets[0].path, rank)
        assert (kept["number"], kept["rank"]) == (sets[0].number, rank)
        assert (kept["params"] == sets[0].number).all()
    return sets[0].number


def write_until_killed(directory: Path, n_ranks: int, n_params: int) -> None:
    writer = files(directory, n_ranks)
    number = checkpoint_files.newest_number(directory)
    while True:
        number += 1
        write_set(writer, number, n_ranks, n_params)


class Victims:
    """Starts writers and kills them."""

    def __init__(self, directory: Path, n_ranks: int, n_params: int) -> None:
        words = [sys.executable, __file__, str(directory), str(n_ranks), str(n_params)]
        self._server = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Victims:
        return self

    def kill_one(self, delay_s: float) -> None:
        assert self._server.stdin is not None and self._server.stdout is not None
        print("begin", file=self._server.stdin, flush=True)
        pid = int(self._server.stdout.readline())
        time.sleep(delay_s)
        os.kill(pid, signal.SIGKILL)
        assert self._server.stdout.readline() == "killed\n"

    def __exit__(self, *error: object) -> None:
        self._server.communicate(timeout=30.0)


if __name__ == "__main__":
    for _ in sys.stdin:
        pid = os.fork()
        if not pid:
            write_until_killed(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]))
        print(pid, flush=True)
        _, status = os.waitpid(pid, 0)
        print("killed" if os.WIFSIGNALED(status) else "ended", flush=True)
