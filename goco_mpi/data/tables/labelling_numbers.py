"""Rules for whole numbers that are no quantities: the numbers of the rows, and codes."""

import re
from collections.abc import Mapping

import numpy as np
from numpy.typing import NDArray

from goco_mpi.data.tables import cells
from goco_mpi.data.tables.evidence import Evidence

SERIAL = re.compile(r"(?i:(.*[_ .])?(no|nr|number|key)\.?)|.*[a-z](No|Nr|Number|Key)|.*#")
"""Names of columns that may number the rows."""
CODED = re.compile(
    r"(?i:(?!(.*[_ .])?(of|has|is)[_ .])(.*[_ .])?(id|zip|(zip|post|postal)?code|fips))|.*[a-z](I[dD]|(?<!Of)Code)"
)
"""Names of columns whose whole numbers are codes, such as ``store_id`` or ``ZipCode``."""
MIN_ROWS, MIN_ROWS_OF_ANY_START = 20, 100
"""Rows from which running numbers are recognised if they begin near 0, and if they begin anywhere."""
MAX_STEP, MAX_STEP_OF_ANY_START = 5.0, 1.5
"""The mean distance of such numbers. A table may be a part of the one that was numbered."""
YEARS = 1500, 2100

_GENERIC = re.compile(
    r"|X(\.\d)?|\.\.\.1|(?i:i|idx|index|level_0|unnamed.*|(row|line|rec|record|obs|seq)[_ .]?(n|no|num|id|idx|index)?"
    r"|rows|observation|case|serial|sequence|(s|sl|sr)no|sn)"
)
"""Names that say nothing, or that a column counts the rows."""
_BY_PLACE = re.compile(r"(?i:x|v|var|col|column|_c|field)[_ .]?(?P<place>\d+)")
"""Names that programs give to the columns of a table without a header."""
_TIME = re.compile(r"(day|date|week|month|quarter|year|hour|minute|second|game|round|period|step|epoch|cycle|time)s?")
"""Words in a name such as ``week_no``, whose numbers have a trend."""


def row_numbers(serials: Mapping[str, Evidence], part: float = 1.0) -> set[str]:
    """Return the columns of whole numbers that only number the rows, given the evidence of a ``part`` of all rows.

    Their numbers all differ. As ranks and measurements may do so too, the name must be one such as ``policy_no``, or
    say nothing. Only one column can have a name of the second kind, and its numbers must nearly fill their range.
    """
    different = {name: one for name, one in serials.items() if _all_differ(one)}
    named = {name for name, one in different.items() if _are_named_numbers(name.strip(), one)}
    running = [name for name, one in different.items() if name not in named and _are_running(name.strip(), one, part)]
    by_place = _BY_PLACE.fullmatch(running[0].strip()) if running else None
    return named.union(running) if len(running) == 1 and (not by_place or int(by_place["place"]) <= 1) else named


def may_number_rows(name: str, evidence: Evidence, by_range: bool) -> bool:
    """Return whether whole numbers all differ, and have a name such as policy_no or too small a range for that.

    Such a column may number the rows, but it may also be the year of a time series. The range only counts ``by_range``.
    """
    return _all_differ(evidence) and bool(SERIAL.fullmatch(name.strip()) or (by_range and _is_dense(evidence)))


def _all_differ(evidence: Evidence) -> bool:
    return bool(evidence.numbers.n_rows >= MIN_ROWS and evidence.numbers.read()[1].max() == 1)


def _is_dense(evidence: Evidence) -> bool:
    """Return whether chance would give ten repetitions in the range of some numbers."""
    numbers = _numbers(evidence)
    return bool(np.ptp(numbers) < evidence.numbers.n_rows * len(numbers) / 20)


def _are_named_numbers(name: str, evidence: Evidence) -> bool:
    words = re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)
    if not (SERIAL.fullmatch(name) or CODED.fullmatch(name)) or any(_TIME.fullmatch(word.lower()) for word in words):
        return False
    numbers = _numbers(evidence)
    return _is_dense(evidence) or len(f"{numbers.min():.0f}") == len(f"{numbers.max():.0f}")


def _are_running(name: str, evidence: Evidence, part: float) -> bool:
    if not (_GENERIC.fullmatch(name) or _BY_PLACE.fullmatch(name)) or not _is_dense(evidence):
        return False
    numbers, n_rows = _numbers(evidence), evidence.numbers.n_rows
    first, last = numbers.min(), numbers.max()
    if last <= MAX_STEP * n_rows / part and 0 <= first <= (1 if last - first < n_rows <= len(numbers) else last / 20):
        return True
    if first < 0 or _BY_PLACE.fullmatch(name) or (YEARS[0] <= first and last <= YEARS[1]):
        return False
    return bool(n_rows >= MIN_ROWS_OF_ANY_START and last - first <= MAX_STEP_OF_ANY_START * n_rows / part)


def are_codes(evidence: Evidence) -> bool:
    """Return whether a column with a name of `CODED` has over two whole numbers, and no fractions."""
    numbers = _numbers(evidence)
    return len(np.unique(numbers)) > 2 and not (numbers % 1 > 0).any()


def _numbers(evidence: Evidence) -> NDArray[np.float64]:
    found = np.concatenate([cells.read_numbers(one.read()[0], ".") for one in (evidence.words, evidence.numbers)])
    return np.asarray(found[~np.isnan(found)].clip(-1e18, 1e18))
