"""Rules for whole numbers that are no quantities: the numbers of the rows, and codes."""

import re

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

_QUANTITY = re.compile(
    r"(t|ts|yr|wk|hr|sec|min|age|alter|tag|jahr|zeit|datum|day|date|week|month|quarter|qtr|year|hour|minute|second"
    r"|game|round|period|trend|step|epoch|cycle|lag|rank|ranking|n|count|size|dose|depth|length|wavelength|distance)s?|time.*|.*time"
)
"""Words in the name of a column that may well rise by 1 from row to row."""


def numbers_rows(name: str, evidence: Evidence, part: float = 1.0) -> bool:
    """Return whether whole numbers only number the rows, given the evidence of a ``part`` of all rows.

    They must all differ. Under a name such as ``policy_no`` they must also have one length, or lie too close to differ
    by chance. Under other names they must nearly fill their range, and be no times or other quantities.
    """
    numbers, n_rows = _numbers(evidence), evidence.numbers.n_rows
    if n_rows < MIN_ROWS or evidence.numbers.read()[1].max() > 1:
        return False
    first, last = numbers.min(), numbers.max()
    is_dense = last - first < n_rows * len(numbers) / 20  # chance would give ten repetitions
    if SERIAL.fullmatch(name.strip()) or CODED.fullmatch(name.strip()):
        return bool(is_dense or len(f"{first:.0f}") == len(f"{last:.0f}"))
    words = re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)
    if not is_dense or first < 0 or name == "x" or any(_QUANTITY.fullmatch(word.lower()) for word in words):
        return False
    if last <= MAX_STEP * n_rows / part and first <= (1 if last - first < n_rows <= len(numbers) else last / 20):
        return True
    are_years = YEARS[0] <= first and last <= YEARS[1]
    return bool(
        n_rows >= MIN_ROWS_OF_ANY_START and last - first <= MAX_STEP_OF_ANY_START * n_rows / part and not are_years
    )


def are_codes(evidence: Evidence) -> bool:
    """Return whether a column with a name of `CODED` has over two whole numbers, and no fractions."""
    numbers = _numbers(evidence)
    return len(np.unique(numbers)) > 2 and not (numbers % 1 > 0).any()


def _numbers(evidence: Evidence) -> NDArray[np.float64]:
    found = np.concatenate([cells.read_numbers(one.read()[0], ".") for one in (evidence.words, evidence.numbers)])
    return np.asarray(found[~np.isnan(found)].clip(-1e18, 1e18))
