"""Times that name their zone, as in ``2023-08-19 10:29 CET`` or ``2023-08-19 10:29 Europe/Berlin``."""

import contextlib
import datetime
import zoneinfo
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.data.tables.cells import DAY_S, words_of

HOURS = {
    **{"UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "BST": 1, "CET": 1, "CEST": 2, "MEZ": 1, "MESZ": 2, "EET": 2},
    **{"EEST": 3, "MSK": 3, "SAST": 2, "SGT": 8, "HKT": 8, "AWST": 8, "JST": 9, "KST": 9, "ACST": 9.5, "ACDT": 10.5},
    **{"AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13, "EST": -5, "EDT": -4, "CST": -6, "CDT": -5, "MST": -7},
    **{"MDT": -6, "PST": -8, "PDT": -7, "AKST": -9, "AKDT": -8, "HST": -10, "IST": 5.5},
}
"""The hours by which a zone is ahead of UTC. BST is that of Britain, CST that of America, and IST that of India."""
ZONE = "(?:" + "|".join(HOURS) + r"|[A-Z][a-z]+(?:/[A-Z][A-Za-z_-]+){1,2})"


def in_utc(days: Array, zones: Any) -> Array:
    """Return local times as those of UTC, both in days since 1970. An empty zone is UTC, and an unknown one gives NaN.

    Examples
    --------
    >>> from goco_mpi.data.tables.arrays import texts
    >>> (24 * in_utc(np.full(3, 0.5), texts(["", "EST", "Mars/Olympus"]))).tolist()
    [12.0, 17.0, nan]
    """
    (codes, names), shifts = words_of(zones), np.full(len(days), np.nan)
    for code, name in enumerate(names.to_pylist()):
        rows = np.flatnonzero((codes == code) & np.isfinite(days))
        if "/" not in name:
            shifts[rows] = 3600.0 * HOURS.get(name, 0)
            continue
        quarters, places = np.unique(np.floor(days[rows] * 96 + 1e-9), return_inverse=True)  # clocks change at these
        with contextlib.suppress(zoneinfo.ZoneInfoNotFoundError, OSError, OverflowError, ValueError):
            start = datetime.datetime(1970, 1, 1, tzinfo=zoneinfo.ZoneInfo(name))
            offsets = ((start + datetime.timedelta(minutes=15 * one)).utcoffset() for one in quarters.tolist())
            shifts[rows] = np.array([one.total_seconds() if one else 0.0 for one in offsets])[places]
    return np.where(shifts == 0.0, days, (np.round(days * DAY_S, 6) - shifts) / DAY_S)
