"""Write one member of a sweep as an experiment file, for a job that runs it separately."""

import contextlib
import hashlib
from pathlib import Path
from typing import Any, BinaryIO

from goco_mpi.config.reading import read_toml
from goco_mpi.config.schema import RunConfig, to_dict
from goco_mpi.config.toml_text import inline
from goco_mpi.errors import InputError, RunError
from goco_mpi.record import checkpoint_files
from goco_mpi.record.output_file import FileKind
from goco_mpi.simulate.sweeps.member_decisions import MemberDecisions
from goco_mpi.simulate.sweeps.sweep_directory import run_directory
from goco_mpi.simulate.sweeps.sweep_file import Member
from goco_mpi.upgrade.sweeps import is_earlier_name


def write_member(member: Member, mode: str, out: Path, number: int) -> list[str]:
    """Decide one member, write its experiment file, and return the notices about its decisions.

    Parameters
    ----------
    member : Member
    mode : str
    out : Path
        Directory of the sweep. The experiment file is ``out/experiments/NAME.toml``, the run directory must be
        ``out/runs/NAME``.
    number : int
        Number of the member, from 0.

    Raises
    ------
    InputError
        If its experiment is invalid, its data cannot be read, or a foreign file is in the way.
    RunError
        If the experiment cannot be written.
    """
    if member.config is None:
        raise InputError(f"Member {number} ({member.label}) is invalid: {member.config_error}")
    checked_experiment_path(out, member)
    config, notices = MemberDecisions().decide(member.config, mode, _begun_run(run_directory(out, member)))
    write_experiment(out, member, config)
    return notices


def _begun_run(directory: Path) -> Path | None:
    """Return the run directory of a member or of one size of its scaling study, if it has a result or checkpoints."""
    sizes = sorted({directory / path.name.partition(".")[0] for path in directory.glob("[0-9]*")})
    for one in directory, *sizes:
        if (one / "run.json").exists() or checkpoint_files.has_files(checkpoint_files.directory_of(one)):
            return one
    return None


def write_experiment(out: Path, member: Member, decided: RunConfig) -> Path:
    """Write the experiment file that the ranks of a member read, and return its path.

    Raises
    ------
    InputError
        If a foreign file is in the way.
    RunError
        If it cannot be written.
    """
    path, text = checked_experiment_path(out, member), to_toml(decided).encode()
    try:
        with _experiment_kind(member).opened(path) as file:
            file.write(_mark(text) + text)
    except OSError as error:
        raise RunError(f"{str(path)!r} cannot be written: {error.strerror}. Choose another --out.") from None
    return path


def checked_experiment_path(out: Path, member: Member) -> Path:
    """Return the path of a member's experiment file, or raise an `InputError` if a foreign or edited file is there."""
    _experiment_kind(member).check_replaceable(path := out / "experiments" / f"{member.identity}.toml")
    return path


def _mark(text: bytes) -> bytes:
    """Return the first line of an experiment file. It shows whether the others were edited."""
    return f"# Written by goco sweep; checksum {hashlib.sha256(text).hexdigest()[:16]}\n".encode()


def _experiment_kind(member: Member) -> FileKind:
    def is_own(file: BinaryIO) -> bool:
        first, rest = file.readline(), file.read()
        if first != _mark(rest) and is_earlier_name(member.identity):  # its keys were compared when it was found
            with contextlib.suppress(InputError):
                return first + rest == _as_toml(read_toml(Path(file.name), "experiment")).encode()
        return first == _mark(rest)

    return FileKind("experiment file of a sweep", "--out", is_own)


def to_toml(config: RunConfig) -> str:
    """Return an experiment as TOML.

    Examples
    --------
    >>> from goco_mpi.config.reading import parse_config
    >>> to_toml(parse_config({"rounds": 5})).splitlines()[:2]
    ['seed = 0', 'rounds = 5']
    """
    tables = to_dict(config)
    if config.model.is_own:  # its function has the data
        del tables["data"]["source"]
    return _as_toml(tables)


def _as_toml(tables: dict[str, Any]) -> str:
    def lines(given: dict[str, Any], prefix: str) -> list[str]:
        table = {key if key.isascii() and key.isidentifier() else inline(key): value for key, value in given.items()}
        inner = {key: value for key, value in table.items() if isinstance(value, dict)}
        own = [f"{key} = {inline(value)}" for key, value in table.items() if value is not None and key not in inner]
        for key, value in inner.items():
            own += [f"[{prefix}{key}]", *lines(value, f"{prefix}{key}.")]
        return own

    return "\n".join(lines(tables, "")) + "\n"
