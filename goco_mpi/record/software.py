"""Versions of this package, of Python and of the libraries in use."""

import functools
import platform
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from goco_mpi import __version__
from goco_mpi.compute import kernels
from goco_mpi.record import command
from goco_mpi.upgrade.step_rules import STEP_RULES

LIBRARIES = ("mpi4py", "msgspec", "networkx", "numpy", "scikit-learn", "scipy", "threadpoolctl")


def software() -> dict[str, Any]:
    """Return the versions of this package, Python and libraries, and the git revision if there is one."""
    return {
        "goco_mpi": __version__,
        "git_revision": _git_revision(),
        "python": platform.python_version(),
        "platform": platform.platform(),
        "libraries": dict(_library_versions()),
        "gradients": kernels.name(),
        **STEP_RULES,
        "command": command.words,
    }


@functools.cache
def _library_versions() -> dict[str, str]:
    return {name: _version(name) for name in LIBRARIES}


def _version(name: str) -> str:
    """Return the version of a library. `importlib.metadata` takes far longer, while the other ranks wait."""
    if version := getattr(sys.modules.get(name), "__version__", None):
        return str(version)
    spec = find_spec("sklearn" if name == "scikit-learn" else name)
    if spec is not None and spec.origin is not None:
        folders = list(Path(spec.origin).parents[1].glob(f"{name.replace('-', '_')}-*.dist-info"))
        if len(folders) == 1:
            return folders[0].stem.partition("-")[2]
    from importlib import metadata

    return metadata.version(name)


@functools.cache
def _git_revision() -> str | None:
    """Return the revision of the clone that contains this package; None for an installed package."""
    import subprocess

    clone = Path(__file__).resolve().parents[2]
    if not (clone / ".git").exists():
        return None
    try:
        done = subprocess.run(
            ["git", "-C", str(clone), "describe", "--always", "--dirty", "--abbrev=12"],
            capture_output=True,
            text=True,
            timeout=5,
            check=True,
        )
    except OSError, subprocess.SubprocessError:
        return None
    return done.stdout.strip()
