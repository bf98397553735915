"""Read the Linux control groups by which schedulers and containers limit a job."""

from collections.abc import Iterator
from pathlib import Path


def read(path: Path) -> str:
    """Return the text of a file of the kernel, or an empty one if this system lacks the file."""
    try:
        return path.read_text(errors="replace").strip()
    except OSError:
        return ""


def directories(controller: str, root: Path) -> Iterator[Path]:
    """Yield the control groups of this process, and those around them, in both versions of the interface."""
    for group in read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = group.split(":", 2)
        if not controllers or controller in controllers.split(","):
            top = root / "sys/fs/cgroup" / (controller if controllers else "")
            own = Path(path.strip("/"))
            yield from (top / part for part in (own, *own.parents))
