"""Dates and durations that are written as text.

Python's ``datetime`` defines what a word means. The usual forms are read as whole arrays, to the same bits.
"""

import calendar
import contextlib
import datetime
import re
import zoneinfo
from collections.abc import Iterable
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.data.tables.arrays import take, text_of, texts, to_numpy
from goco_mpi.data.tables.cells import DAY_S, FIRST_YEAR, ISO, among, typed_numbers, words_of

MIN_ARRAY_WORDS = 64
"""Fewer words are read faster one by one."""
MAX_DATE_BYTES = 1000
"""Longer words are not tried one by one, as the error for each form would copy them."""

_SECONDS = re.compile(r"(:\d\d:\d\d)(?![:\d])(?:(\.\d{1,6})\d*)?")
_DURATION = re.compile(r"(?=.)(?:(-?\d+) days?,? ?\+?)?(?:(\d+):(\d\d):(\d\d(?:\.\d+)?))?")
_ISO_START = b"0000-00-00"
_ZERO_FOR_DIGITS = bytes.maketrans(b"123456789", b"0" * 9)
_USUAL_FORM = re.compile(
    r"(%[dmbByY][-/., ]*){2,3}([T:]?%[HI](:%M:%S\.%f|[:.]?%M([:.]?%S)?)( ?%p)?( ?%z|Z| UTC| GMT)?)?"
)
_FIELDS = {
    "%Y": r"(?P<year>\d{4})",
    "%y": r"(?P<short_year>\d\d)",
    "%m": r"(?P<month>\d\d?)",
    "%b": "(?P<short_name>[A-Za-z]+)",
    "%B": "(?P<name>[A-Za-z]+)",
    "%d": r"(?P<day>\d\d?)",
    "%H": r"(?P<hour>\d\d?)",
    "%I": "(?P<clock>1[0-2]|0?[1-9])",
    "%M": r"(?P<minute>[0-5]\d)",
    "%S": r"(?P<second>[0-5]\d)",
    ".%f": r"(?:\.(?P<fraction>\d{1,6})\d*)?",
    "%p": "(?P<half>[A-Za-z]{2})",
    "%z": r"(?:Z|(?P<sign>[-+])(?P<zone_hours>[01]\d):?(?P<zone_minutes>[0-5]\d))",
    ".": r"\.",
}
_ISO_FORM = "%Y-%m-%d(?:[ T]%H:%M(?::%S.%f)?%z?)?(?: UTC)?"
_ANY_TIME = (
    f"(?:(?:,? +|[T:]){_FIELDS['%H']}:{_FIELDS['%M']}(?::{_FIELDS['%S']}{_FIELDS['.%f']})?"
    f"(?: ?(?P<any_half>[AaPp][Mm]))?(?: ?{_FIELDS['%z']})?)?$"
)

ZONE_HOURS = {
    **{"UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "BST": 1, "CET": 1, "CEST": 2, "MEZ": 1, "MESZ": 2, "EET": 2},
    **{"EEST": 3, "MSK": 3, "SAST": 2, "SGT": 8, "HKT": 8, "AWST": 8, "JST": 9, "KST": 9, "ACST": 9.5, "ACDT": 10.5},
    **{"AEST": 10, "AEDT": 11, "NZST": 12, "NZDT": 13, "EST": -5, "EDT": -4, "CST": -6, "CDT": -5, "MST": -7},
    **{"MDT": -6, "PST": -8, "PDT": -7, "AKST": -9, "AKDT": -8, "HST": -10, "IST": 5.5},
}
"""The hours by which a zone is ahead of UTC. BST is that of Britain, CST that of America, and IST that of India."""
ZONE = "(?:" + "|".join(ZONE_HOURS) + r"|[A-Z][a-z]+(?:/[A-Z][A-Za-z_-]+){1,2})"


def read_dates(words: Any, form: str, first_year: int = FIRST_YEAR, any_time: bool = False) -> Array:
    """Return the days since 1970 that words stand for, in this form or as in ISO 8601, and NaN for other words.

    With ``any_time``, the day may be followed by a time in any usual form, or by none.

    Examples
    --------
    >>> read_dates(texts(["03.01.1970", "1970-01-01T13:00+01:00", "30.02.1970"]), "%d.%m.%Y").tolist()
    [2.0, 0.5, nan]
    """
    values, is_iso = np.full(len(words), np.nan), _begin_as_iso(words) & (not form.startswith("%Y-%d"))
    for zone in (None, "UTC"):
        with contextlib.suppress(pa.ArrowInvalid):
            some, kind = words if is_iso.all() else take(words, np.flatnonzero(is_iso)), pa.timestamp("us", zone)
            some[:16].cast(kind)
            values[is_iso] = typed_numbers(some.cast(kind))
            break
    by_iso = is_iso & (not form.startswith("%Y-"))
    for is_own, own_form in ((by_iso, ISO), (~by_iso & (form != ISO), form)):
        rows = np.flatnonzero(np.isnan(values) & is_own)
        if len(rows) >= MIN_ARRAY_WORDS and (pattern := _pattern_of(own_form)):
            values[rows] = _days_by_pattern(take(words, rows), pattern, first_year)
        if any_time and (day := day_of(own_form)) and len(rows := np.flatnonzero(np.isnan(values) & is_own)):
            values[rows] = _days_with_any_time(take(words, rows), day, first_year)
    rows = np.flatnonzero(np.isnan(values) & (is_iso | (form != ISO)))
    rows = rows[to_numpy(pc.binary_length(words), np.int64)[rows] <= MAX_DATE_BYTES] if len(rows) else rows
    for row, word in zip(rows, take(words, rows).to_pylist(), strict=True):
        with contextlib.suppress(ValueError, OverflowError):
            if by_iso[row]:
                time = datetime.datetime.fromisoformat(word.removesuffix(" UTC"))
            else:
                time = datetime.datetime.strptime(_SECONDS.sub(_with_fraction, word) if "%S.%f" in form else word, form)
                if "%y" in form:
                    time = time.replace(year=first_year + (time.year - first_year) % 100)
            values[row] = time.replace(tzinfo=time.tzinfo or datetime.UTC).timestamp() / DAY_S
    return values


def day_of(form: str) -> str | None:
    """Return the part of a usual form before its time.

    Examples
    --------
    >>> day_of("%d.%m.%Y %H:%M"), day_of("%d.%m.%Y %H Uhr")
    ('%d.%m.%Y', None)
    """
    found = re.fullmatch(
        r"(.*?)(?:[ T:]%[HI]:%M(?::%S(?:\.%f)?)?(?: %p)?(?: ?%z)?)?", "%Y-%m-%d" if form == ISO else form
    )
    return (
        found[1] if found and "%d" in found[1] and not re.search("%[HI]", found[1]) and _pattern_of(found[1]) else None
    )


def _days_with_any_time(words: Any, day: str, first_year: int) -> Array:
    """Return the days since 1970 for words that have a day of this form, and NaN for all others."""
    found = pc.extract_regex(words, rf"^(?P<time>.+?)[ \[](?P<zone>{ZONE})\]?$")
    no_zone = texts([""])[0]
    times, zones = (pc.coalesce(*both) for both in zip(found.flatten(), (words, no_zone), strict=True))
    zones = pc.if_else(pc.match_substring_regex(times, r":\d\d.*(Z|[-+][\d:]+)$"), no_zone, zones)  # an offset decides
    days = _days_by_pattern(times, str(_pattern_of(day)).removesuffix("$") + _ANY_TIME, first_year)
    return in_utc(days, zones)


def _pattern_of(form: str) -> str | None:
    """Return a regular expression for the usual words of a form, with a group for each field; None for a rare form."""
    n_years, n_months = len(re.findall("%[yY]", form)), len(re.findall("%[mbB]", form))
    if form != ISO and not (_USUAL_FORM.fullmatch(form) and n_years == n_months == 1):
        return None
    pattern = re.sub(r"\.%f|%.|\.", lambda field: _FIELDS[field[0]], _ISO_FORM if form == ISO else form)
    if form == ISO or re.search("(%[dmyYHIMS]){2}", form):  # only its length shows where a number ends
        pattern = pattern.replace(r"\d?", r"\d").replace("0?", "0")
    return f"^{pattern}$"


def _days_by_pattern(words: Any, pattern: str, first_year: int) -> Array:
    """Return the days since 1970 for the words that match a pattern and are valid, and NaN for all others."""
    found = pc.extract_regex(words, pattern)
    fields = {field.name: values for field, values in zip(found.type, found.flatten(), strict=True)}

    def number(name: str, default: int = 0) -> Any:
        return to_numpy(pc.ascii_lpad(fields[name], 1, "0"), np.int64) if name in fields else default

    def position(name: str, names: Iterable[str]) -> Any:
        if name not in fields:
            return 0
        return to_numpy(pc.index_in(pc.ascii_lower(fields[name]), value_set=texts(map(str.lower, names))), np.int64, -1)

    year = number("year") if "year" in fields else first_year + (number("short_year") - first_year) % 100
    month = number("month") + position("short_name", calendar.month_abbr) + position("name", calendar.month_name)
    months = (12 * (year - 1970) + month - 1).view("M8[M]")
    first, end = (one.astype("M8[D]").view(np.int64) for one in (months, months + np.timedelta64(1, "M")))
    day = first + number("day", default=1) - 1
    half = position("half", (f"{datetime.time(hour):%p}" for hour in (0, 12)))
    hour = number("clock") % 12 + 12 * half if "clock" in fields else number("hour")
    if "any_half" in fields:
        own = position("any_half", ("", "AM", "PM"))
        hour = np.where(own == 0, hour, np.where(hour > 12, 24, hour % 12 + 12 * (own - 1)))
    minutes = 60 * (24 * day + hour) + number("minute")
    if "sign" in fields:
        minutes += np.where(among(fields["sign"], ("-",)), 1, -1) * (60 * number("zone_hours") + number("zone_minutes"))
    microseconds = 10**6 * (60 * minutes + number("second"))
    if "fraction" in fields:
        microseconds += to_numpy(pc.ascii_rpad(fields["fraction"], 6, "0"), np.int64)
    is_day = (year >= 1) & (year <= datetime.MAXYEAR) & (month >= 1) & (month <= 12) & (first <= day) & (day < end)
    is_exact = microseconds.astype(np.float64).astype(np.int64) == microseconds
    return np.asarray(np.where(is_day & (hour < 24) & (half >= 0) & is_exact, microseconds / 1e6 / DAY_S, np.nan))


def read_durations(words: Any) -> Array:
    """Return the days that words stand for, as pandas and Python print durations, and NaN for other words.

    Examples
    --------
    >>> read_durations(texts(["2 days", "-1 days +18:00:00", "1 day, 6:00:00", "2"])).tolist()
    [2.0, -0.25, 1.25, nan]
    """
    values = np.full(len(words), np.nan)
    for row, found in enumerate(map(_DURATION.fullmatch, words.to_pylist())):
        if found:
            days, hours, minutes, seconds = map(float, found.groups("0"))
            values[row] = (DAY_S * days + 3600 * hours + 60 * minutes + seconds) / DAY_S
    return values


def _begin_as_iso(words: Any) -> NDArray[np.bool_]:
    """Return which words begin like 2024-03-14. A regular expression would take longer than reading the dates."""
    text, starts = text_of(words)
    found = np.diff(starts) >= len(_ISO_START)
    if found.any():
        firsts = np.lib.stride_tricks.sliding_window_view(text, len(_ISO_START))[starts[:-1][found]]
        found[found] = np.frombuffer(firsts.tobytes().translate(_ZERO_FOR_DIGITS), f"S{len(_ISO_START)}") == _ISO_START
    return found


def _with_fraction(seconds: re.Match[str]) -> str:
    """Return seconds with one to six decimals, as ``%f`` needs them."""
    return seconds[1] + (seconds[2] or ".0")


# --- times that name their zone, as in "2023-08-19 10:29 CET" or "2023-08-19 10:29 Europe/Berlin" ---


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
            shifts[rows] = 3600.0 * ZONE_HOURS.get(name, 0)
            continue
        quarters, places = np.unique(np.floor(days[rows] * 96 + 1e-9), return_inverse=True)  # clocks change at these
        with contextlib.suppress(zoneinfo.ZoneInfoNotFoundError, OSError, OverflowError, ValueError):
            start = datetime.datetime(1970, 1, 1, tzinfo=zoneinfo.ZoneInfo(name))
            offsets = ((start + datetime.timedelta(minutes=15 * one)).utcoffset() for one in quarters.tolist())
            shifts[rows] = np.array([one.total_seconds() if one else 0.0 for one in offsets])[places]
    return np.where(shifts == 0.0, days, (np.round(days * DAY_S, 6) - shifts) / DAY_S)
