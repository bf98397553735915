"""The directory of a sweep: its default, and the run directories in it.

::

    OUT/runs/<checksum>/               run directory of a member
    OUT/runs/<checksum>/<ranks>/       the same on one number of ranks, after ``goco jobscript --array --scaling``
    OUT/experiments/<checksum>.toml    its experiment file, with mode = "mpi"
    OUT/results.csv                    one row per member and recorded round
"""

import os
import re
from pathlib import Path

from goco_mpi.simulate.sweeps.stored_members import as_stored
from goco_mpi.simulate.sweeps.sweep_file import RESULTS, Member, Sweep, read_sweep
from goco_mpi.upgrade.sweeps import earlier_default_names


def default_directory(file: str, sweep: Sweep | None = None) -> Path:
    """Return the directory for the results of a sweep file, for all commands.

    It is named like the file; for ``DIR/sweep.toml`` like ``DIR``. If it does not exist, an earlier default with runs
    of this sweep is used. Only that check reads the file, unless the whole ``sweep`` is given.
    """
    given, resolved = Path(os.path.abspath(file)), Path(file).resolve()  # noqa: PTH100, keeps the name of a link
    is_here = given.parent.resolve() == Path.cwd()
    usual = Path("runs", given.stem if is_here else _name(given))
    for name in () if os.path.lexists(usual) else earlier_default_names(given, resolved):
        out = Path("runs", name)
        if os.path.lexists(out / "runs") and _has_runs(out, as_stored(sweep or read_sweep(file), out)):
            return out
    return usual


def _has_runs(out: Path, sweep: Sweep) -> bool:
    paths = (run_directory(out, member) for member in sweep.members if member.identity)
    return any(os.path.lexists(path) or os.path.lexists(f"{path}.checkpoints") for path in paths)


def _name(file: Path) -> str:
    return file.parent.name if file.stem == "sweep" and file.parent.name else file.stem


def is_sweep(path: Path) -> bool:
    """Return whether a directory is that of a sweep, also before its first run has begun."""
    has_sweep_names = (path / RESULTS).exists() or has_members(path)
    return has_sweep_names and not (path / "run.json").exists()  # a user may add these names to a run directory


def has_members(path: Path) -> bool:
    """Return whether a directory has the folder for the runs of a sweep, or the experiment file of a member."""
    files = (path / "experiments").glob("*.toml")
    return (path / "runs").is_dir() or any(re.fullmatch("[0-9a-f]{16,}", file.stem) for file in files)


def run_directory(out: Path, member: Member, n_ranks: int | None = None) -> Path:
    """Return the run directory of a member; with ``n_ranks`` that of one run of its scaling study."""
    path = out / "runs" / member.identity
    return path if n_ranks is None else path / str(n_ranks)


def scaling_sizes(out: Path, sweep: Sweep) -> list[int]:
    """Return the numbers of ranks on which a scaling study has run any member, ascending."""
    files = (file for one in sweep.members if one.identity for file in run_directory(out, one).glob("*/run.json"))
    return sorted({int(file.parent.name) for file in files if file.parent.name.isdecimal()})
