"""Write one member of a sweep as an experiment file, for a job that runs it separately."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from goco_mpi.config.schema import RunConfig, to_dict
from goco_mpi.config.toml_text import inline
from goco_mpi.errors import InputError, RunError, check_range
from goco_mpi.record.atomic_files import atomic_file
from goco_mpi.simulate.sweeps.sweep_file import Member, Sweep


def write_member(sweep: Sweep, out: Path, number: int) -> str:
    """Write the experiment file of one member, and return the name of its run directory.

    Parameters
    ----------
    sweep : Sweep
    out : Path
        Directory of the sweep. The experiment file is ``out/experiments/NAME.toml``, the run directory must be
        ``out/runs/NAME``.
    number : int
        Number of the member, from 0.

    Raises
    ------
    InputError
        If there is no such member, or its experiment is invalid.
    RunError
        If the experiment cannot be written.
    """
    check_range("--member", number, 0, len(sweep.members) - 1, "Members count from 0, in the order of the table.")
    member = sweep.members[number]
    if member.config is None:
        raise InputError(f"Member {number} ({member.label}) is invalid: {member.config_error}")
    write_experiment(out, member)
    return member.identity


def write_experiment(out: Path, member: Member) -> Path:
    """Write the experiment file that the ranks of a member read, and return its path.

    Raises
    ------
    RunError
        If it cannot be written.
    """
    assert member.config is not None
    path = out / "experiments" / f"{member.identity}.toml"
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        with atomic_file(path) as file:
            file.write(to_toml(member.config).encode())
    except OSError as error:
        raise RunError(f"{str(path)!r} cannot be written: {error.strerror}. Choose another --out.") from None
    return path


def to_toml(config: RunConfig) -> str:
    """Return an experiment as TOML.

    Examples
    --------
    >>> from goco_mpi.config.reading import parse_config
    >>> to_toml(parse_config({"rounds": 5})).splitlines()[:4]
    ['seed = 0', 'rounds = 5', 'edition = 1', '[data]']
    """

    def lines(given: dict[str, Any], prefix: str) -> list[str]:
        table = {key if key.isascii() and key.isidentifier() else inline(key): value for key, value in given.items()}
        inner = {key: value for key, value in table.items() if isinstance(value, dict)}
        own = [f"{key} = {inline(value)}" for key, value in table.items() if value is not None and key not in inner]
        for key, value in inner.items():
            own += [f"[{prefix}{key}]", *lines(value, f"{prefix}{key}.")]
        return own

    return "\n".join(lines(to_dict(config), "")) + "\n"
