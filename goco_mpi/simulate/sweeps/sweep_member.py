"""Write one member of a sweep as an experiment file, for a job that runs it separately."""

import contextlib
from pathlib import Path
from typing import Any, BinaryIO

from goco_mpi.config.reading import read_toml, recorded_config
from goco_mpi.config.schema import RunConfig, replace, to_dict
from goco_mpi.config.toml_text import inline
from goco_mpi.errors import InputError, RunError
from goco_mpi.record.output_file import FileKind
from goco_mpi.simulate.sweeps.sweep_file import Member
from goco_mpi.simulate.sweeps.sweep_identity import identities


def write_member(member: Member, out: Path, number: int) -> str:
    """Write the experiment file of one member, and return the name of its run directory.

    Parameters
    ----------
    member : Member
    out : Path
        Directory of the sweep. The experiment file is ``out/experiments/NAME.toml``, the run directory must be
        ``out/runs/NAME``.
    number : int
        Number of the member, from 0.

    Raises
    ------
    InputError
        If its experiment is invalid, or a foreign file is in the way.
    RunError
        If the experiment cannot be written.
    """
    if member.config is None:
        raise InputError(f"Member {number} ({member.label}) is invalid: {member.config_error}")
    write_experiment(out, member)
    return member.identity


def write_experiment(out: Path, member: Member) -> Path:
    """Write the experiment file that the ranks of a member read, and return its path.

    Raises
    ------
    InputError
        If a foreign file is in the way.
    RunError
        If it cannot be written.
    """
    assert member.config is not None
    path = checked_experiment_path(out, member)
    try:
        with _experiment_kind(member).opened(path) as file:
            file.write(to_toml(member.config).encode())
    except OSError as error:
        raise RunError(f"{str(path)!r} cannot be written: {error.strerror}. Choose another --out.") from None
    return path


def checked_experiment_path(out: Path, member: Member) -> Path:
    """Return the path of a member's experiment file, or raise an `InputError` if a foreign or edited file is there."""
    _experiment_kind(member).check_replaceable(path := out / "experiments" / f"{member.identity}.toml")
    return path


def _experiment_kind(member: Member) -> FileKind:
    def is_own(file: BinaryIO) -> bool:
        assert member.config is not None
        if (text := file.read()) == to_toml(member.config).encode():
            return True
        with contextlib.suppress(InputError, TypeError, AttributeError):  # foreign content may have any form
            tables = read_toml(Path(file.name), "experiment")  # an earlier release may have written other keys
            is_unedited, config = text == _as_toml(tables).encode(), recorded_config(tables)
            config = replace(config, data=replace(config.data, reader_options=member.config.data.reader_options))
            return is_unedited and member.identity in identities(config, member.workers, "mpi", tables)
        return False

    return FileKind("experiment file of a sweep", "--out", is_own)


def to_toml(config: RunConfig) -> str:
    """Return an experiment as TOML.

    Examples
    --------
    >>> from goco_mpi.config.reading import parse_config
    >>> to_toml(parse_config({"rounds": 5})).splitlines()[:4]
    ['seed = 0', 'rounds = 5', 'edition = 1', '[data]']
    """
    return _as_toml(to_dict(config))


def _as_toml(tables: dict[str, Any]) -> str:
    def lines(given: dict[str, Any], prefix: str) -> list[str]:
        table = {key if key.isascii() and key.isidentifier() else inline(key): value for key, value in given.items()}
        inner = {key: value for key, value in table.items() if isinstance(value, dict)}
        own = [f"{key} = {inline(value)}" for key, value in table.items() if value is not None and key not in inner]
        for key, value in inner.items():
            own += [f"[{prefix}{key}]", *lines(value, f"{prefix}{key}.")]
        return own

    return "\n".join(lines(tables, "")) + "\n"
