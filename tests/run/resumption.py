"""Check that a scripted run that was stopped and resumed is bitwise identical to one that was not stopped."""

import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.methods import method_class
from goco_mpi.mpi.session import Session
from goco_mpi.protocol.observer import Observer
from goco_mpi.record import checkpoint_files
from goco_mpi.record.outcome import Outcome
from goco_mpi.run.checkpoint.resume import find_resume_point
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment

CLOCK = {"compute_s", "wait_s", "wall_s", "setup_s", "load_s", "peak_mib", "checkpoints", "checkpoints_skipped"}
MESSAGES = {"messages_sent", "messages_received", "bytes_sent", "superseded"}
NOT_THE_SAME = CLOCK | MESSAGES
"""Columns that depend on the clock, or on messages in progress when the run was stopped."""


@contextmanager
def common_directory(session: Session) -> Iterator[Path]:
    """Create a temporary directory for all ranks."""
    directory = session.comm.bcast(tempfile.mkdtemp(prefix="goco_mpi-tests-") if session.rank == 0 else None)
    try:
        yield Path(directory)
    finally:
        session.barrier()
        if session.rank == 0:
            shutil.rmtree(directory, ignore_errors=True)


def run_with_checkpoints(
    session: Session,
    out: Path,
    config: RunConfig,
    resume: bool = False,
    observers: Sequence[Observer] = (),
    warm_start: Path | None = None,
) -> Outcome | None:
    """Run an experiment with its checkpoints beside ``out``, as ``goco run`` does. Collective."""
    resume_point = session.from_root(lambda: find_resume_point(out, config, session.size, resume, force=False))
    return train_experiment(session, config, Control(observers, resume_point=resume_point), warm_start)


def leave_only(session: Session, out: Path, number: int) -> None:
    """Remove all checkpoints but one."""
    session.barrier()
    if session.rank == 0:
        for found in checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out)):
            if found.number != number:
                checkpoint_files.remove_checkpoint(found.path)
        assert [
            found.number for found in checkpoint_files.complete_checkpoints(checkpoint_files.directory_of(out))
        ] == [number]
    session.barrier()


def assert_resumes_bit_for_bit(raw: dict[str, Any]) -> None:
    """Compare a whole run with one that resumes from a checkpoint after half of the rounds."""
    half = -(-raw["rounds"] // 2)
    config = parse_config({**raw, "checkpoint": {"every": half}})
    with Session() as session, common_directory(session) as directory:
        out = directory / "run"
        whole = run_with_checkpoints(session, out, config)
        leave_only(session, out, 1)
        resumed = run_with_checkpoints(session, out, config, resume=True)
    if whole is None or resumed is None:
        return
    assert resumed.resumed_from is not None
    rounds = resumed.resumed_from.rounds
    exchange = method_class(config.method.kind).exchange
    if exchange == "central":  # the workers receive the checkpoint id one round earlier
        assert rounds[0] == half and max(rounds) <= half
    else:
        assert rounds == [half] * len(rounds)
    assert_same_end(whole, resumed, exchange in ("gossip", "allreduce"))  # the others count what is in time


def assert_same_end(whole: Outcome, resumed: Outcome, counts: bool = True) -> None:
    """Check that the parameters are bitwise identical, and with ``counts`` also the counters."""
    np.testing.assert_array_equal(resumed.stacked_params, whole.stacked_params)
    assert resumed.step_size == whole.step_size
    for mine, theirs in [(resumed.history[-1], whole.history[-1]), *zip(resumed.ranks, whole.ranks, strict=True)]:
        for name in (theirs.keys() - NOT_THE_SAME) if counts else ():
            assert mine[name] == theirs[name], name
    # The run was resumed in the middle.
    first = resumed.history[0]
    assert first["round"] > 0
    assert resumed.loss_start == whole.history[0]["loss"]
