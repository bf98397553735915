"""Write and read the record of a training loop: a directory with the file ``loop.json``."""

import json
import re
from collections.abc import Callable
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from goco_mpi.errors import InputError, RunError
from goco_mpi.record import atomic_files, command
from goco_mpi.record.own_files import DirectoryKind
from goco_mpi.record.software import software

FILE = "loop.json"
SCHEMA_VERSION = 1

MIN_COUNTED, MIN_JUDGED_STEPS = 0.5, 20
"""A rank has hardly counted if it has done so in less than this part of the steps, of at least so many."""
OWN_DATA_ADVICE = (
    "If other ranks do not draw the same data, its data have too little weight in the result. Then let several ranks "
    "draw each sample, give all ranks equal work, or do without a slow node."
)


@dataclass(frozen=True)
class RankSummary:
    """The work of one rank in a training loop.

    Attributes
    ----------
    rank : int
    host : str
    gradients : int
        Gradients that counted in a step.
    gradient_s : float
        Median time of a gradient.
    wait_s : float
        Time in which it waited for other ranks and for messages.
    n_late : list of int
        For each rank, how often this one gave up a step because of it.
    waited_s : list of float
        For each rank, how long this one waited for it in these steps.
    """

    rank: int
    host: str
    gradients: int
    gradient_s: float
    wait_s: float
    n_late: list[int]
    waited_s: list[float]


@dataclass(frozen=True)
class LoopRecord:
    """The record of a training loop.

    Attributes
    ----------
    name : str
    steps : int
    wall_s : float
    ranks : list of RankSummary
    environment : dict
    """

    name: str
    steps: int
    wall_s: float
    ranks: list[RankSummary]
    environment: dict[str, Any] = field(default_factory=dict)


def low_count_text(rank: int, n_gradients: int, n_steps: int) -> str:
    """Return the words for a rank that has hardly counted, and none for another rank."""
    is_low = n_steps >= MIN_JUDGED_STEPS and n_gradients < MIN_COUNTED * n_steps
    return f"rank {rank} was late, and counted in only {n_gradients} of {n_steps} steps" if is_low else ""


def _listed(record: Path, out: Path) -> list[str] | None:
    """Return no further files if a record has the beginning that `write` gives it, even if the rest is damaged."""
    with record.open("rb") as file:
        return [] if re.match(rb'{\s*"schema_version": \d+,\s*"steps": \d+,\s*"wall_s"', file.read(200)) else None


LOOP = DirectoryKind("directory of a loop", "out", FILE, re.escape(FILE), _listed)


def check_output(out: Path, force: bool) -> None:
    """Check before a run that its record can be written and that nothing else is overwritten.

    Raises
    ------
    InputError
        If ``out`` exists and ``force`` is False, if it is of another kind, or if it cannot be written.
    """
    LOOP.check_before_work(out, force)


def write(
    out: Path,
    steps: int,
    wall_s: float,
    ranks: list[RankSummary],
    environment: dict[str, Any],
    check: Callable[[], None],
) -> None:
    """Write the record. An earlier one is replaced when the new one is complete, unless ``check`` raises an error.

    Raises
    ------
    InputError
        If ``out`` has become something else, or has got a foreign ``loop.json``.
    RunError
        If it cannot be written.
    """
    document = {
        "schema_version": SCHEMA_VERSION,
        "steps": steps,
        "wall_s": wall_s,
        "ranks": [asdict(rank) for rank in ranks],
        "environment": {**software(), **environment},
    }
    text = json.dumps(document, indent=2) + "\n"
    try:
        LOOP.check(out, force=True)
        atomic_files.resolve(out).mkdir(parents=True, exist_ok=True)
        with atomic_files.atomic_file(out / FILE) as file:
            file.write(text.encode())
            check()
    except OSError as error:
        raise RunError(f"The record {str(out)!r} cannot be written: {error.strerror or error}.") from None


def is_loop(path: Path) -> bool:
    """Return whether a directory has the record of a training loop."""
    return (path / FILE).is_file()


def read(path: Path) -> LoopRecord:
    """Read the record of a training loop.

    Raises
    ------
    InputError
        If it is damaged, or of another version.
    """
    try:
        document = json.loads((path / FILE).read_text())
        if document["schema_version"] != SCHEMA_VERSION:
            raise ValueError(f"schema version {document['schema_version']}, not {SCHEMA_VERSION}")
        ranks = [RankSummary(**rank) for rank in document["ranks"]]
        steps, wall_s = int(document["steps"]), float(document["wall_s"])
        environment = command.without_arguments_of_programs(dict(document.get("environment", {})))
        return LoopRecord(path.resolve().name, steps, wall_s, ranks, environment)
    except (OSError, ValueError, TypeError, KeyError) as error:
        raise InputError(f"{str(path / FILE)!r} is damaged: {error}.") from None
