"""The rules by which evidence decides the kind of a column, the form of its dates, and the decimal mark."""

import re
from collections.abc import Container, Mapping
from decimal import Decimal
from typing import Any, NamedTuple

import msgspec
import numpy as np

from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.amounts import CURRENCIES, sign_of, without_sign
from goco_mpi.data.tables.arrays import take, text_of, texts
from goco_mpi.data.tables.columns import IDENTIFIER, Column, listed
from goco_mpi.data.tables.evidence import Evidence
from goco_mpi.data.tables.further_dates import FURTHER_MONTHS, further_forms, like_days, look_like_days
from goco_mpi.data.tables.labelling_numbers import SERIAL
from goco_mpi.data.tables.times import day_of, read_dates

MAX_MISTAKES = 3
"""Different words among numbers or dates that are taken for mistakes."""
MAX_CODES = 12
"""Numbers beside words are the names of categories (1, 2, "more") if there are at most so many different ones."""
CODE_DIGITS = 3
"""Numbers with leading zeros are codes if all have at least so many digits. Shorter ones may be months or hours."""
AMOUNTS_PER_ROW = 0.8
"""Digits that are stored as text are amounts if there are at least so many different ones per row."""
MAX_YEARS, FAR_YEAR = 95, 2040
"""Years of two digits have got the wrong century if they span more. So have those beyond that year, if another century
brings them closer to the others."""
DIFFERENT_SHARE = 0.95
"""Different values per row from which a column identifies the rows."""
NAMED_NOTHING = frozenset(("None", "none", "-"))
"""Marks that may name a class among labels that are numbers."""

_DAYS = (
    *(
        f"{order}{year}"
        for order in ("%d/%m/", "%m/%d/", "%d-%m-", "%m-%d-", "%d.%m.", "%d-%b-")
        for year in ("%Y", "%y")
    ),
    *("%Y/%m/%d", "%Y.%m.%d", "%d %b %Y", "%d %B %Y", "%b %d, %Y", "%B %d, %Y"),
)
_TIMES = ("", " %H:%M", " %H:%M:%S", " %I:%M %p", " %I:%M:%S %p")
_RARE_DAYS = ("%d/%b/%Y", "%d/%b/%y", "%d%b%Y", "%d%b%y")
_RARE_TIMES = (
    *(" %H:%M:%S.%f", " %H:%M:%S%z", " %H:%M:%S %z", " %I:%M:%S.%f %p", ":%H:%M:%S", ":%H:%M:%S.%f", ":%H:%M:%S %z"),
)
_MONTHS = ("%Y-%m", "%Y/%m", "%m/%Y", "%b %Y", "%B %Y", "%b-%Y")
_USUAL_FORMS = tuple(day + time for day in _DAYS for time in _TIMES)
"""The only forms beside ISO 8601 in a target, and with `ReaderOption.USUAL_DATES`."""
_ALL_FORMS = tuple(day + time for day in _DAYS + _RARE_DAYS for time in _TIMES + _RARE_TIMES)
_LIKE_DATE = r"^(\d+[-/ ]\w+[-/ ]\d\d|\d\d+\.\d\d\.\d\d|\d+\.\d+\.\d{4}|\w+ \d+, \d{4}|\d\d?[A-Za-z]{3}\d\d)"
_LIKE_TIME = (
    r"(^|\s)(\d\d?|\d{4})[-/.](\d\d?|[A-Za-z]{3})[-/.]\d{2,4}"
    r"|\b(Jan|Feb|Mar|Apr|May|Jun|Jul|Aug|Sep|Oct|Nov|Dec).* (19|20)\d\d\b"
)
_LIKE_MONTH = r"^((19|20)\d\d[-/]\d\d|(\d\d/|[A-Za-z]+[- ])(19|20)\d\d)$"
_LIKE_NUMBER = r"^[-+(]?\p{Sc}? ?\p{Nd}[\p{Nd}.,]*( ?[%\p{Sc}]|[-)]| [\pL°/]{1,4})?$"
CODE = re.compile(r"(.*[_ .])?(zip|zipcode|postcode|code)", re.IGNORECASE)
"""Names of columns whose digits may be codes."""


class Verdict(msgspec.Struct, frozen=True, gc=False):
    """The reading of a column, with a doubt about it and the keys that settle the doubt."""

    column: Column
    doubt: str = ""
    advice: str = ""
    is_refused: bool = False


class Rules(NamedTuple):
    """The facts about a column that its cells do not show.

    Attributes
    ----------
    config : DataConfig
    decimal : str
    is_typed : bool
        Whether the writer could have stored numbers. Text of digits is then a code.
    fixed : str or None
        The kind that a key has set.
    is_target, is_regression : bool
    """

    config: DataConfig
    decimal: str
    is_typed: bool
    fixed: str | None = None
    is_target: bool = False
    is_regression: bool = False

    @property
    def is_loose(self) -> bool:
        """Whether numbers may share a sign, and dates may have any times."""
        return self.config.has_loose_forms or self.fixed in ("number", "date")

    @property
    def has_further_forms(self) -> bool:
        """The opposite of `ReaderOption.FEWER_FORMS`."""
        return ReaderOption.FEWER_FORMS not in self.config.reader_options


def infer(name: str, evidence: Evidence, rules: Rules) -> Verdict:
    """Return the kind of a column.

    A few words among numbers or dates do not make it a category: reading then refuses these words.
    """
    typed, fixed = +evidence.types, rules.fixed
    if "other" in typed:
        return Verdict(Column(name, "other"))
    if rules.is_loose and (amounts := _as_amounts(name, evidence, rules)):
        return amounts
    if fixed in ("number", "category") or (not fixed and "category" in typed):
        return Verdict(Column(name, fixed or "category"))
    if rules.is_target and not fixed and (labels := _as_labels(name, evidence, rules)):
        return labels
    if fixed or "date" in typed:
        return _as_dates(name, evidence.words.read()[0], rules, is_sure=True) or Verdict(Column(name, "date"))
    if not evidence.words.n_rows or "duration" in typed:
        usual = "category" if "category" in evidence.types else "empty"
        return Verdict(Column(name, next((kind for kind in ("duration", "number", "boolean") if kind in typed), usual)))
    words, counts = evidence.words.read()
    is_number = ~np.isnan(cells.read_numbers(words, rules.decimal))
    if is_number.all():
        if not rules.is_target and cells.has_only_digits(words):
            return _of_digits(name, words.to_pylist(), evidence, rules)
        return Verdict(Column(name, "boolean" if cells.among(words, cells.TRUE + cells.FALSE).any() else "number"))
    dates = None if typed else _as_dates(name, words, rules)
    if dates is None and _are_unread_dates(words, rules):
        return _unread_dates(name, words)
    if dates:
        return dates
    is_like, n_typed = is_number | cells.matching(words, _like_number(words)), typed.total()
    n_like, n_words = int(is_like.sum()) + len(evidence.numbers.read()[0]), int((~is_like).sum())
    one_mistake = counts[~is_number].sum() == 1 and (is_number.any() or n_typed)
    if one_mistake or (n_like > MAX_CODES and n_words <= max(MAX_MISTAKES, n_like // 20)):
        return Verdict(Column(name, "number"))
    if n_typed or 2 * counts[is_like].sum() > counts.sum() or n_like > max(MAX_CODES, n_words):
        word = words[int((is_like if n_words else is_number).argmin())].as_py()
        return Verdict(
            Column(name, "category"),
            f"is read as categories, as {word[:60]!r} is not a number",
            f"To drop the {sign!r}, name it in data.numbers."
            if (sign := sign_of(texts([word])))
            else "If that marks a missing number, name it in data.missing.",
        )
    return Verdict(Column(name, "category"))


def _as_amounts(name: str, evidence: Evidence, rules: Rules) -> Verdict | None:
    """Return the reading of numbers with a sign. Unless a key says so, a few different ones are categories."""
    if rules.fixed not in (None, "number") or not evidence.words.n_rows:
        return None
    words = evidence.words.read()[0]
    if not (sign := sign_of(words)) or (sign in CURRENCIES and not rules.has_further_forms):
        return None
    n_numbers = int(np.isfinite(cells.read_numbers(without_sign(words, sign), rules.decimal)).sum())
    are_many = n_numbers > MAX_CODES and len(words) - n_numbers <= max(MAX_MISTAKES, n_numbers // 20)
    is_found = are_many and "category" not in +evidence.types
    return Verdict(Column(name, "number", sign=sign)) if rules.fixed or is_found else None


def _like_number(words: Any) -> str:
    """Return the pattern of numbers with units. Classes of Unicode take a millisecond to compile."""
    if text_of(words)[0].max(initial=0) > 127:
        return _LIKE_NUMBER
    return _LIKE_NUMBER.replace(r"\p{Sc}", r"\$").replace(r"\p{Nd}", r"\d").replace(r"\pL", "A-Za-z")


def _of_digits(name: str, words: list[str], evidence: Evidence, rules: Rules) -> Verdict:
    """Return whether digits are codes or numbers."""
    as_numbers, as_codes = "Or name it in data.numbers.", "If it holds codes, name it in data.categories."
    # A reader such as pandas leaves numbers as text if it does not know their mark for gaps.
    odd = sorted(mark for mark in evidence.marks if mark not in cells.NO_WORD and not mark.lstrip("-").isdigit())
    is_text = rules.is_typed and not +evidence.types
    if ReaderOption.NO_CODES in rules.config.reader_options:
        return Verdict(Column(name, "category" if is_text else "number"))
    padded = [word for word in words if word[0] == "0" and len(word) > 1]
    if is_text and not odd:
        finds_amounts = ReaderOption.NO_AMOUNTS not in rules.config.reader_options
        if not padded and finds_amounts and _are_amounts(name, words, evidence):
            doubt = "stores digits as text, and is read as numbers, as they hardly repeat"
            return Verdict(Column(name, "number"), doubt, as_codes)
        return Verdict(Column(name, "category"), "stores digits as text, and is read as categories", as_numbers)
    if padded:
        doubt = f"has leading zeros, as in {padded[0][:60]!r}, and is read as"
        if min(map(len, words)) >= CODE_DIGITS or _merged(words):
            return Verdict(Column(name, "category"), f"{doubt} categories", as_numbers)
        return Verdict(Column(name, "number"), f"{doubt} numbers", as_codes)
    if is_text:
        return Verdict(Column(name, "number"), f"has digits beside {listed(odd)}, and is read as numbers", as_codes)
    if min(map(len, words)) > cells.EXACT_DIGITS and 2 * evidence.words.n_different() <= evidence.words.n_rows:
        doubt = f"has more than {cells.EXACT_DIGITS} digits, and is read as"
        if len(set(map(float, words))) < len(words):
            return Verdict(Column(name, "category"), f"{doubt} categories", as_numbers)
        return Verdict(Column(name, "number"), f"{doubt} rounded numbers", as_codes)
    return Verdict(Column(name, "number"))


def _are_amounts(name: str, words: list[str], evidence: Evidence) -> bool:
    """Return whether digits are nearly all different, and neither their name nor their length suggests a code."""
    if any(pattern.fullmatch(name.strip()) for pattern in (IDENTIFIER, SERIAL, CODE)):
        return False
    are_different = evidence.words.n_different() >= AMOUNTS_PER_ROW * evidence.words.n_rows
    return are_different and max(map(len, words)) <= cells.EXACT_DIGITS


def _merged(words: list[str]) -> list[str]:
    """Return two words that are the same number, such as 042 and 0042, if there are any."""
    seen: dict[Decimal, str] = {}
    return next(([other, word] for word in words if (other := seen.setdefault(Decimal(word), word)) != word), [])


def _as_labels(name: str, evidence: Evidence, rules: Rules) -> Verdict | None:
    """Return a target as words if it is typed text, or if numbers would lose some of its labels."""
    column, sample = Column(name, "category"), evidence.words if evidence.words.n_rows else evidence.numbers
    marks = {mark for mark in evidence.marks if mark}
    if rules.is_typed and not +evidence.types and (marks or sample.n_rows):
        return Verdict(column)
    if ReaderOption.RAW_LABELS in rules.config.reader_options and not +evidence.types:
        is_number = cells.matching(sample.read()[0], r"^[-+]?(\d+\.?\d*|\.\d+)([eE][-+]?\d+)?$")
        is_boolean = cells.among(sample.read()[0], (*cells.TRUE, *cells.FALSE, "0", "1"))
        return Verdict(column) if marks or not (is_number.all() or is_boolean.all()) else None
    if not sample.n_rows:
        named = marks.intersection(cells.NO_NUMBER).difference(cells.NO_LABEL, rules.config.marks_of_all)
        return Verdict(column) if len(named) > 1 and not +evidence.types else None  # such as "none" and "missing"
    if rules.is_regression or ReaderOption.NO_CODES in rules.config.reader_options:
        return None
    words = sample.read()[0].to_pylist()
    if not all(re.fullmatch(r"(?!-0$)-?[0-9]+([eE][0-9]{1,3})?", word) for word in words):
        return None
    is_undecided = not (rules.config.skip_unlabelled or rules.config.missing or +evidence.types)
    if is_undecided and marks and marks <= NAMED_NOTHING and len(words) <= MAX_CODES:
        advice = "To leave out these rows, set data.skip_unlabelled = true. Or name the column in data.categories."
        return Verdict(column, f"has {listed(sorted(marks))} among numbers, which is read as a class", advice)
    advice, padded = "Or name it in data.numbers.", [word for word in words if word[0] == "0" and len(word) > 1]
    if pair := _merged(words) or (padded[:1] if not sample.is_whole and len(set(map(len, words))) > 1 else []):
        return Verdict(
            column, f"is read as words, as numbers would not tell labels such as {listed(pair)} from others", advice
        )
    long = [word for word in words if abs(float(word)) >= cells.EXACT]
    if long and 2 * sample.n_different() <= sample.n_rows:
        return Verdict(column, f"is read as words, as labels such as {long[0][:60]} are too long for numbers", advice)
    return None


def _as_dates(name: str, words: Any, rules: Rules, is_sure: bool = False) -> Verdict | None:
    """Return the reading of words as dates, if most are."""
    given, first_year = rules.config.date_format, rules.config.first_year
    forms = [given] if given and rules.fixed else _date_formats(words, rules)
    if rules.is_loose and not (given or rules.is_target or (forms and _n_dates(words, forms[0]) == len(words))):
        forms = [next((form for form in forms if day_of(form) == day), day) for day in _day_formats(words)] or forms
    if rules.is_loose and given and not forms and 2 * _n_dates(words, given, any_time=True) > len(words):
        forms = [given]
    if rules.has_further_forms and not (rules.is_target or (given and rules.fixed)):
        n_read = _n_dates(words, forms[0], rules.is_loose) if forms else 0
        forms = further_forms(words, n_read) or forms
    if not forms:
        return None
    form = forms[0]
    column = Column(name, "date", form, first_year=first_year if first_year and "%y" in form else cells.FIRST_YEAR)
    days = read_dates(words, form, column.first_year, rules.is_loose)
    is_date, others = np.isfinite(days), np.flatnonzero(np.isnan(days))
    if len({one[:2] for one in forms}) > 1:
        doubt = (
            f"has dates such as {words[int(is_date.argmax())].as_py()!r}, in which the day or the month may come first"
        )
        return Verdict(column, doubt, f"Set data.date_format = {forms[0]!r} or {forms[1]!r}.", is_refused=True)
    has_times = rules.is_loose and cells.has_character(words, ":")
    may_be_categories = not (is_sure or has_times) and form in _MONTHS + _RARE_DAYS + FURTHER_MONTHS
    if not is_sure and len(others) > (0 if may_be_categories else MAX_MISTAKES):
        if _are_unread_dates(words, rules) and len(unread := like_days(take(words, others))) > MAX_MISTAKES:
            return _unread_dates(name, unread)
        doubt = f"is read as categories, as {words[int(others[0])].as_py()[:60]!r} is not a date in the form {form}"
        return Verdict(Column(name, "category"), doubt, date_advice(words))
    if "%y" in form and not first_year and is_date.any():
        first, last = int(np.nanargmin(days)), int(np.nanargmax(days))
        read = (f"{words[at].as_py()!r} as {np.datetime64(int(days[at] // 1), 'D')}" for at in sorted({first, last}))
        years = np.sort(days[is_date]) / 365.25  # other centuries may put them closer together
        is_far = 1970 + years[-1] > FAR_YEAR and np.ptp(years) > 100 - np.diff(years).max(initial=0)
        doubts_century = ReaderOption.ANY_CENTURY not in rules.config.reader_options
        is_refused = bool(is_far or np.ptp(years) > MAX_YEARS) and doubts_century
        doubt = f"has years of two digits, which {'would be' if is_refused else 'are'} read from 1969 to 2068: "
        advice = "Set data.first_year to the first of the hundred years that are meant."
        advice += " For one effect per value, name it in data.categories." * may_be_categories
        return Verdict(column, doubt + ", ".join(read), advice, is_refused)
    if may_be_categories and form != given:
        doubt = f"has values such as {words[0].as_py()!r}, and is read as dates, with one trend"
        return Verdict(column, doubt, "For one effect per value, name it in data.categories; otherwise in data.dates.")
    return Verdict(column)


def _are_unread_dates(words: Any, rules: Rules) -> bool:
    """Return whether a feature has many days, whose trend it would lose as categories."""
    return rules.has_further_forms and not rules.is_target and len(words) > MAX_CODES and look_like_days(words)


def _unread_dates(name: str, unread: Any) -> Verdict:
    doubt = f"has dates such as {unread[len(unread) // 2].as_py()[:60]!r}, but not all in one known form"
    advice = (
        "Name it in data.dates, with their form in data.date_format and wrong dates in data.missing, or else in "
        "data.categories or data.ignore."
    )
    return Verdict(Column(name, "category"), doubt, advice, is_refused=True)


def _date_formats(words: Any, rules: Rules) -> list[str]:
    """Return the formats in which the most words are dates, if these are more than half."""
    if not len(words):
        return []
    given, finds_rare = rules.config.date_format, ReaderOption.USUAL_DATES not in rules.config.reader_options
    with_rare = finds_rare and not rules.is_target
    are_months = with_rare and cells.matching(words, _LIKE_MONTH).mean() > 0.5 and not _are_seasons(words)
    if given is None and not are_months and cells.matching(words, _LIKE_DATE).mean() <= 0.5:
        return []
    is_iso = np.isfinite(read_dates(words, cells.ISO))
    if not finds_rare and is_iso.mean() > 0.5:
        return [cells.ISO]
    if given:
        n_dates = np.isfinite(read_dates(words, given)).sum()
        if 2 * n_dates > len(words) and (n_dates > is_iso.sum() or given.startswith("%Y-%d")):
            return [given]
    rest = np.flatnonzero(~is_iso)
    some = take(words, rest[:: max(1, len(rest) // 12)]).to_pylist()
    characters, counts = set("".join(some)), {}
    forms = _MONTHS if are_months else _ALL_FORMS if with_rare else _USUAL_FORMS
    for form in forms if some else ():
        if set(re.sub("%.", "", form)) <= characters and np.isfinite(read_dates(texts(some), form)).any():
            counts[form] = int(np.isfinite(read_dates(words, form)).sum())
    counts = counts or {cells.ISO: int(is_iso.sum())}
    return [form for form, count in counts.items() if count == max(counts.values()) > len(words) / 2]


def _day_formats(words: Any) -> list[str]:
    """Return the formats of the day with which the most words are dates with any time, if these are more than half."""
    if not len(words) or cells.matching(words, _LIKE_DATE).mean() <= 0.5:
        return []
    some = take(words, np.arange(0, len(words), max(1, len(words) // 12)))
    likely = (day for day in (cells.ISO, *_DAYS, *_RARE_DAYS) if _n_dates(some, day, any_time=True))
    counts = {day: _n_dates(words, day, any_time=True) for day in likely}
    forms = [day for day, count in counts.items() if count == max(counts.values()) > len(words) / 2]
    return [cells.ISO] if cells.ISO in forms else forms


def _n_dates(words: Any, form: str, any_time: bool = False) -> int:
    return int(np.isfinite(read_dates(words, form, any_time=any_time)).sum())


def date_advice(words: Any) -> str:
    """Return the key that reads some words as dates; nothing unless most look like dates."""
    if not len(words) or cells.matching(words, _LIKE_TIME).mean() <= 0.5:
        return ""
    if any(_n_dates(words, form, any_time=True) == len(words) for form in _day_formats(words)):
        return "To read its dates, name it in data.dates."
    return "If it holds dates, name it in data.dates, with their form in data.date_format."


def _are_seasons(words: Any) -> bool:
    """Return whether words are like 2010-11 and 2011-12."""
    pairs = [re.fullmatch(r"\d\d(\d\d).(\d\d)", word) for word in words.to_pylist()]
    return all(pair and (int(pair[1]) + 1) % 100 == int(pair[2]) for pair in pairs)


class Vote(NamedTuple):
    """The evidence for the decimal mark of a table.

    Attributes
    ----------
    n_points, n_commas : int
        Different words that are numbers only with this decimal mark.
    has_commas : bool
        Whether any number has a comma.
    unclear : dict of str to list of str
        For columns that do not show their decimal mark: words such as 1,234 and 1.234.
    """

    n_points: int
    n_commas: int
    has_commas: bool
    unclear: dict[str, list[str]]

    def mark(self, usual: str) -> str:
        """Return the mark with which more words are numbers."""
        return usual if self.n_points == self.n_commas else "." if self.n_points > self.n_commas else ","


def vote(evidence: Mapping[str, Evidence], loose: Container[str]) -> Vote:
    """Return the evidence for the decimal mark in columns that mostly hold numbers, ``loose`` ones with a sign."""
    n_points, n_commas, has_commas, unclear = 0, 0, False, {}
    for name, one in evidence.items():
        if not one.words.n_rows or one.types["category"]:
            continue
        words = one.words.read()[0]
        if not (cells.has_character(words, ".") or cells.has_character(words, ",")):
            continue
        words = without_sign(words, sign_of(words)) if name in loose else words
        point, comma = (cells.matching(words, cells.NUMBER[mark]) for mark in ".,")
        if (point | comma).mean() > 0.5:
            n_points, n_commas = n_points + int((point & ~comma).sum()), n_commas + int((comma & ~point).sum())
            has_commas = has_commas or cells.has_character(take(words, np.flatnonzero(point | comma)), ",")
            if (point == comma).all():
                unclear[name] = take(words, np.flatnonzero(cells.matching(words, cells.UNCLEAR))).to_pylist()
    return Vote(n_points, n_commas, has_commas, {name: words for name, words in unclear.items() if words})


def is_identifier(column: Column, evidence: Evidence, share: float = DIFFERENT_SHARE) -> bool:
    """Return whether a column only identifies the rows: by its name, or as words that hardly repeat.

    ``share`` is the least number of different values per row.
    """
    is_named = bool(IDENTIFIER.fullmatch(column.name.strip()))
    if not evidence.n_rows or not (column.kind == "category" or (column.kind == "number" and is_named)):
        return False
    if column.kind == "number":
        samples = (evidence.words, evidence.numbers)
        if any((cells.read_numbers(one.read()[0], ".").clip(-1e18, 1e18) % 1 > 0).any() for one in samples):
            return False
        if column.name == "Unnamed: 0":
            return True
    n_different = evidence.words.n_different() + evidence.numbers.n_different()
    return n_different >= share * evidence.n_rows and (is_named or evidence.n_rows >= 10)
