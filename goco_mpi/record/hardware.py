"""Sizes of the processor's caches."""

import os
from pathlib import Path

CACHE_INFO = Path("/sys/devices/system/cpu/cpu0/cache")
MIN_BLOCK_BYTES, MAX_BLOCK_BYTES = 1 << 18, 1 << 21
UNITS = {"K": 1 << 10, "M": 1 << 20, "G": 1 << 30}


def cache_bytes(level: int, folder: Path = CACHE_INFO) -> int | None:
    """Return the size of a core's data cache; None if the system does not report it.

    Parameters
    ----------
    level : int
        1 is the innermost.
    folder : Path
        Directory in which Linux describes the caches of a core.
    """
    for cache in sorted(folder.glob("index*")):
        try:
            kind, its_level, size = ((cache / name).read_text().strip() for name in ("type", "level", "size"))
        except OSError:
            continue
        digits = size.rstrip("KMG")
        if kind != "Instruction" and its_level == str(level) and digits.isdigit() and int(digits):
            return int(digits) * UNITS.get(size[len(digits) :], 1)
    try:
        found = os.sysconf(f"SC_LEVEL{level}_{'DCACHE' if level == 1 else 'CACHE'}_SIZE")
    except ValueError, OSError:  # unknown on this system
        return None
    return found if found > 0 else None


def block_bytes(second_level: int | None) -> int | None:
    """Return the size of the blocks of features in a gradient, which reads each block twice.

    It is the size of the second-level cache; half or twice that size was measured to be as fast. The minimum keeps the
    overhead of the calls small. The maximum limits the time between two polls for messages.

    Examples
    --------
    >>> block_bytes(1 << 20), block_bytes(1 << 26), block_bytes(None)
    (1048576, 2097152, None)
    """
    return None if second_level is None else min(max(second_level, MIN_BLOCK_BYTES), MAX_BLOCK_BYTES)
