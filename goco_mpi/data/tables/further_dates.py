"""Dates in less usual forms, which are tried if the usual ones leave words unread."""

import re
from typing import Any

import numpy as np

from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import take
from goco_mpi.data.tables.times import read_dates

FURTHER_MONTHS = ("%b-%y", "%Y年%m月", "%Y-%b", "%Y %b")
_WITH_NAMES = (
    "%b %d %Y",
    "%b %d, %Y",
    "%d %b %Y",
    "%d %b %y",
    "%d %b, %Y",
    "%d. %b %Y",
    "%d-%b-%Y",
    "%b-%d-%Y",
    "%Y-%b-%d",
)
_DAYS = (
    *("%Y-%m-%d", "%Y年%m月%d日", "%Y년 %m월 %d일", "%b. %d, %Y"),
    *(
        weekday + day.replace("%b", month)
        for weekday in ("", "%A, ", "%a, ", "%A ", "%a ")
        for day in _WITH_NAMES
        for month in ("%b", "%B")
    ),
)
_TIMES = ("", " %H:%M", " %H:%M:%S", " %I:%M %p", " %I:%M:%S %p", " %H:%M:%S %z", " %H:%M:%S GMT")
_FORMS = (*(day + time for day in _DAYS for time in _TIMES), "%a %b %d %H:%M:%S %Y", "%a %b %d %H:%M:%S %z %Y")

_MONTH = (
    "(?i:(jan|feb|mar|apr|may|jun|jul|aug|sept?|oct|nov|dec|ene|gen|f[eé]vr?|m[aä]r[sz]?|abr|avr|ma[igr]o?|mei|juin?|juil|giu"
    "|lug|ago|ao[uû]t?|set|okt|ott|out|d[eé][cz]|dic)(r?uary?|ch|ils?|[eyi]|[ie]?o|zo|ust|sto|(t?i?em|o|u)?b(er|re|ro)|v?r?ier|let)?)"
)
_YEAR, _DAY, _GAP = r"(19|20)\d\d", r"[0-3]?\d(st|nd|rd|th)?", r"([-/.,_ ]+| de )"
_LIKE_DAY = (
    rf"^([A-Za-z]{{2,10}}[.,]* )?({_YEAR}{_GAP}([01]?\d|{_MONTH}){_GAP}{_DAY}|{_DAY}{_GAP}{_DAY}{_GAP}{_YEAR}"
    rf"|({_DAY}{_GAP}{_MONTH}|{_MONTH}{_GAP}{_DAY}){_GAP}(19|20|')?\d\d|{_YEAR}(年|년) ?\d\d?(月|월) ?\d\d?(日|일)"
    rf"|{_MONTH} +{_DAY} [\d:]+ (\S+ )?{_YEAR})\.?([,T ]+(at )?\d\d?:\d\d.{{0,30}})?$"
)
_LIKE_MONTH = rf"^([A-Za-z]{{3}}-\d\d|{_YEAR}([- ][A-Za-z]{{3}}|年\d\d?月))$"
MAX_SUCCESSIVE_MONTHS = 26 * 12
"""A longer run of words such as Jan-13 may be all days of a year."""
N_TRIED = 12
"""Words on which all forms are tried."""


def look_like_days(words: Any) -> bool:
    """Return whether nearly all words consist of a day, a month and a year, perhaps with a weekday and a time."""
    return _mostly(_some(words), _LIKE_DAY) and bool(cells.matching(words, _LIKE_DAY).mean() > 0.9)


def like_days(words: Any) -> Any:
    """Return the words that consist of a day, a month and a year."""
    return take(words, np.flatnonzero(cells.matching(words, _LIKE_DAY)))


def further_forms(words: Any, n_read: int) -> list[str]:
    """Return the form in which the most words are dates, if these are more than half and more than ``n_read``."""
    if n_read == len(words):
        return []
    some = _some(words)
    are_months = _mostly(some, _LIKE_MONTH) and not _may_be_days_of_months(words)
    forms = FURTHER_MONTHS if are_months else _FORMS if _mostly(some, _LIKE_DAY) else ()
    has_times = cells.has_character(some, ":")
    likely = [form for form in forms if (has_times or ":" not in form) and 2 * _n_dates(some, form) > len(some)]
    counts = {form: _n_dates(words, form) for form in likely}
    best = max(counts, key=counts.__getitem__, default=None)
    return [best] if best and counts[best] > max(n_read, len(words) / 2) else []


def _some(words: Any) -> Any:
    return take(words, np.arange(0, len(words), max(1, len(words) // N_TRIED)))


def _mostly(words: Any, pattern: str) -> bool:
    """Return whether over half of a few words match. Arrow would compile the long pattern again for each column."""
    return 2 * sum(bool(re.search(pattern, word)) for word in words.to_pylist()) > len(words)


def _n_dates(words: Any, form: str) -> int:
    return int(np.isfinite(read_dates(words, form, any_time=True)).sum())


def _may_be_days_of_months(words: Any) -> bool:
    """Return whether there are words such as Jan-13 that may end with days: none above 31, and no run of months."""
    days = read_dates(words, "%b-%y")
    steps = np.diff(np.unique(days[np.isfinite(days)]))
    are_successive = 2 <= len(steps) < MAX_SUCCESSIVE_MONTHS and steps.max() <= 31
    has_years = cells.matching(words, r"-(3[2-9]|[4-9]\d|00)$").any()
    return bool(np.isfinite(days).any() and not (has_years or are_successive))
