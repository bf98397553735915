"""The directory of a sweep: its default, and the run directories in it.

::

    OUT/runs/<checksum>/               run directory of a member
    OUT/runs/<checksum>/<ranks>/       the same on one number of ranks, after ``goco jobscript --array --scaling``
    OUT/experiments/<checksum>.toml    its experiment file, with mode = "mpi"
    OUT/results.csv                    one row per member and recorded round
"""

import os
from dataclasses import replace
from pathlib import Path

from goco_mpi.simulate.sweeps.sweep_file import RESULTS, Member, Sweep, read_sweep


def default_directory(file: str, sweep: Sweep | None = None) -> Path:
    """Return the directory for the results of a sweep file, for all commands.

    It is named like the file; for ``DIR/sweep.toml`` like ``DIR``. Version 0.1.0 had other defaults for some files.
    Such a directory is used if it has runs of this sweep, and the usual one does not exist. Only that check reads
    the file, unless the whole ``sweep`` is given.
    """
    given, resolved = Path(os.path.abspath(file)), Path(file).resolve()  # noqa: PTH100, keeps the name of a link
    is_here = given.parent.resolve() == Path.cwd()
    usual = Path("runs", given.stem if is_here else _name(given))
    if not os.path.lexists(usual):
        for earlier in (Path("runs", _name(resolved)), Path("runs", given.stem)):
            members = (sweep or read_sweep(file)).members if os.path.lexists(earlier / "runs") else ()
            if any(_stored_identity(earlier, member) for member in members):
                return earlier
    return usual


def as_stored(sweep: Sweep, out: Path) -> Sweep:
    """Return a sweep whose members keep the run directories that an earlier release has begun."""
    members = [replace(one, identity=_stored_identity(out, one) or one.identity) for one in sweep.members]
    return replace(sweep, members=tuple(members))


def _stored_identity(out: Path, member: Member) -> str | None:
    for name in filter(None, (member.identity, *member.earlier_identities)):
        if os.path.lexists(out / "runs" / name) or os.path.lexists(out / "runs" / f"{name}.checkpoints"):
            return name
    return None


def _name(file: Path) -> str:
    return file.parent.name if file.stem == "sweep" and file.parent.name else file.stem


def is_sweep(path: Path) -> bool:
    """Return whether a directory is that of a sweep, also before its first run has begun."""
    has_members = any((path / "experiments").glob(f"{'[0-9a-f]' * 16}.toml"))
    has_sweep_names = (path / RESULTS).exists() or (path / "runs").is_dir() or has_members
    return has_sweep_names and not (path / "run.json").exists()  # a user may add these names to a run directory


def run_directory(out: Path, member: Member, n_ranks: int | None = None) -> Path:
    """Return the run directory of a member; with ``n_ranks`` that of one run of its scaling study."""
    path = out / "runs" / member.identity
    return path if n_ranks is None else path / str(n_ranks)


def scaling_sizes(out: Path, sweep: Sweep) -> list[int]:
    """Return the numbers of ranks on which a scaling study has run any member, ascending."""
    files = (file for one in sweep.members if one.identity for file in run_directory(out, one).glob("*/run.json"))
    return sorted({int(file.parent.name) for file in files if file.parent.name.isdecimal()})
