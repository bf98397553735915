"""The choice of a table's columns, and the kind of each, from the keys of ``[data]`` and some rows."""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property
from typing import Any

import msgspec
import numpy as np

from goco_mpi.config.data_source import NO_TARGET
from goco_mpi.config.schema import DataConfig
from goco_mpi.data.tables import cells
from goco_mpi.data.tables.arrays import take
from goco_mpi.errors import InputError

MAX_COLUMNS = 1 << 21
MAX_MISTAKES = 3
"""Different words among numbers or dates that are taken for mistakes."""
MAX_CODES = 12
"""Numbers beside words are the names of categories (1, 2, "more") if there are at most so many different ones."""
ROLES = ("weights", "offset", "exposure")
"""Keys that name a column of numbers which is no feature."""
IDENTIFIER = re.compile(r"(?i:(.*[_ .])?(id|uuid)|index|row[_ .]?(names?|number)|unnamed: 0(\.\d)?)|.*[a-z]I[dD]")
"""Names of columns that may only identify the rows, such as ``id``, ``customer_id`` or ``PassengerId``."""

_DAYS = (
    *(
        f"{order}{year}"
        for order in ("%d/%m/", "%m/%d/", "%d-%m-", "%m-%d-", "%d.%m.", "%d-%b-")
        for year in ("%Y", "%y")
    ),
    *("%Y/%m/%d", "%Y.%m.%d", "%d %b %Y", "%d %B %Y", "%b %d, %Y", "%B %d, %Y"),
)
_TIMES = (" %H:%M", " %H:%M:%S", " %I:%M %p", " %I:%M:%S %p")
_LIKE_DATE = r"^(\d+[-/ ]\w+[-/ ]\d\d|\d\d+\.\d\d\.\d\d|\d+\.\d+\.\d{4}|\w+ \d+, \d{4})"
_LIKE_NUMBER = r"^[-+(]?\p{Sc}? ?\p{Nd}[\p{Nd}.,]*( ?[%\p{Sc}]|[-)]| [\pL°/]{1,4})?$"


class Column(msgspec.Struct, frozen=True, omit_defaults=True):
    """A column of a table, and its encoding once all rows are known.

    Attributes
    ----------
    name : str
    kind : {'number', 'boolean', 'date', 'duration', 'category', 'empty', 'other'}
    date_format : str
    mean : float
        Replaces missing numbers.
    has_gaps : bool
        Whether a second feature marks missing numbers.
    words : tuple of str
        The categories in ascending order; the empty word stands for missing values.
    n_hashes : int
        If not 0: the number of features into which the categories are hashed.
    """

    name: str
    kind: str
    date_format: str = cells.ISO
    mean: float = 0.0
    has_gaps: bool = False
    words: tuple[str, ...] = ()
    n_hashes: int = 0


class Plan(msgspec.Struct, frozen=True):
    """The columns to read, and how their text is written.

    Attributes
    ----------
    features : tuple of Column
    target, weights, offset, exposure : Column or None
    decimal : str
    missing : tuple of str
        Further marks for missing values.
    no_label : tuple of str
        The usual marks for a missing label; none in a typed file.
    """

    features: tuple[Column, ...]
    target: Column | None = None
    weights: Column | None = None
    decimal: str = "."
    missing: tuple[str, ...] = ()
    no_label: tuple[str, ...] = ()
    offset: Column | None = None
    exposure: Column | None = None

    def wanted(self) -> dict[str, bool]:
        """Return the name of each column, and whether a reader of text may return numbers for it."""
        found = {column.name: column.kind == "number" for column in self.features}
        return found | {
            column.name: False for column in (self.target, self.weights, self.offset, self.exposure) if column
        }


def folded(name: str) -> str:
    """Return a name without the differences of case, spaces and Unicode forms."""
    return " ".join(unicodedata.normalize("NFKC", name).casefold().split())


def listed(names: Iterable[str], most: int = 5) -> str:
    """Return some names in one line.

    Examples
    --------
    >>> listed("abc", 2)
    "'a', 'b' and 1 more"
    """
    names = list(names)
    return ", ".join(repr(name[:60]) for name in names[:most]) + f" and {len(names) - most} more" * (len(names) > most)


class Names:
    """The names of a table's columns. Case and spaces only matter where they distinguish two columns."""

    def __init__(self, subject: str, names: Sequence[str]) -> None:
        self.subject, self.all = subject, list(names)
        self._places = {name: place for place, name in enumerate(names)}
        if len(names) > MAX_COLUMNS:
            raise InputError(f"{subject} must have at most {MAX_COLUMNS} columns. Got {len(names)}.")
        if len(self._places) < len(names):
            name = Counter(names).most_common(1)[0][0]
            raise InputError(f"{subject} must have columns of different names. Several are called {name!r}.")

    @cached_property
    def _similar(self) -> dict[str, int | None]:
        found: dict[str, int | None] = {}
        for place, name in enumerate(map(folded, self.all)):
            found[name] = None if name in found else place
        return found

    def place(self, name: str) -> int | None:
        """Return the position of a column, if there is one of this name."""
        return self._places[name] if name in self._places else self._similar.get(folded(name) or "unnamed: 0")

    def of_key(self, key: str, name: str) -> str:
        """Return the column that a key of ``[data]`` names."""
        place = self.place(name)
        if place is None:
            known = ", ".join(repr(name[:60])[1:-1] for name in self.all[:40]) + ", ..." * (len(self.all) > 40)
            raise InputError(f"data.{key} = {name!r}: {self.subject} has no such column. It has {known or 'none'}.")
        return self.all[place]

    def places(self, names: Iterable[str]) -> list[int]:
        """Return the positions of the columns of the training data."""
        places = {name: self.place(name) for name in names}
        uses = Counter(places.values())
        absent = [name for name, at in places.items() if at is None or (uses[at] > 1 and name not in self._places)]
        if absent:
            raise InputError(f"{self.subject} must have the columns of the training data. It has no {listed(absent)}.")
        return [place for place in places.values() if place is not None]


def number_columns(names: Mapping[str, str | None]) -> dict[str, Any]:
    """Return the columns that some of `ROLES` name, as arguments of a `Plan`."""
    return {role: Column(name, "number") for role, name in names.items() if name is not None}


def choose(
    config: DataConfig, names: Names, index: Sequence[str]
) -> tuple[list[str], str, dict[str, str], dict[str, str]]:
    """Return the features, the target, the columns of `ROLES`, and the kinds that keys have fixed.

    ``index`` is that of pandas.
    """
    target = NO_TARGET if config.target == NO_TARGET else names.of_key("target", config.target or "target")
    roles = {key: names.of_key(key, getattr(config, key)) for key in ROLES if getattr(config, key) is not None}
    for key, name in roles.items():
        if target == NO_TARGET:
            raise InputError(f"data.{key} needs a target. Leave it out.")
        if name == target or (key == "exposure" and name == roles.get("offset")):
            other = "target" if name == target else "offset"
            raise InputError(f"data.{key} must name another column than data.{other}. Got {name!r} for both.")
    unused = {target, *roles.values(), *(names.of_key("ignore", name) for name in config.ignore)}
    if config.partition_column is not None:
        unused.add(names.of_key("partition", config.partition_column))
    chosen = [names.of_key("columns", name) for name in config.columns] or [n for n in names.all if n not in index]
    features = [name for name in dict.fromkeys(chosen) if name not in unused]
    if not features:
        raise InputError(f"{names.subject} is empty: it has no column of features beside {target!r}.")
    fixed: dict[str, str] = {}
    for key, kind in (("numbers", "number"), ("categories", "category"), ("dates", "date")):
        for name in getattr(config, key):
            if fixed.setdefault(names.of_key(key, name), kind) != kind:
                raise InputError(f"Column {name!r} must be in only one of data.numbers, data.categories, data.dates.")
    return features, target, roles, fixed


def infer(
    name: str,
    values: Any,
    config: DataConfig,
    is_typed: bool = False,
    fixed: str | None = None,
    notice: Callable[[str], None] = lambda text: None,
) -> Column:
    """Return the kind of a column from some of its values.

    A few words among numbers or dates do not make it a category: reading then refuses these words.

    Parameters
    ----------
    name : str
    values : pyarrow.Array
    config : DataConfig
    is_typed : bool
        Whether the writer could have stored numbers. Text of digits is then a code.
    fixed : str, optional
        The kind that a key has set.
    notice : callable (text) -> None
        Receives doubts.
    """
    kind = cells.typed_kind(values.type)
    if fixed == "date" and config.date_format:
        return Column(name, fixed, config.date_format)
    if kind == "other" or (kind and not fixed) or fixed in ("number", "category"):
        return Column(name, "other" if kind == "other" else str(fixed or kind))
    found = cells.words_of(values, cells.NO_WORD + config.missing)
    counts = found.counts()
    rows = np.flatnonzero(~cells.among(found.words, cells.NO_NUMBER) & (counts > 0))
    if not len(rows):
        return Column(name, fixed or "empty")
    words, counts = take(found.words, rows), counts[rows]
    is_number = ~np.isnan(cells.read_numbers(words, config.decimal or "."))
    if is_number.all() and not fixed:
        if is_typed and cells.matching(words, r"^\d+$").all():
            notice(f"column {name!r} stores digits as text, and is read as categories. Or name it in data.numbers.")
            return Column(name, "category")
        return Column(name, "boolean" if cells.among(words, cells.TRUE + cells.FALSE).any() else "number")
    if (form := _date_format(name, words, config.date_format)) or fixed:
        others = np.flatnonzero(np.isnan(cells.read_dates(words[:2000], form or cells.ISO)))
        if fixed or len(others) <= MAX_MISTAKES:
            return Column(name, "date", form or cells.ISO)
        notice(
            f"column {name!r} is read as categories, as {words[int(others[0])].as_py()[:60]!r} is not a date "
            f"in the form {form}."
        )
        return Column(name, "category")
    is_like = is_number | cells.matching(words, _LIKE_NUMBER)
    n_like, n_words = int(is_like.sum()), int((~is_like).sum())
    one_mistake = counts[~is_number].sum() == 1 and is_number.any()
    if one_mistake or (n_like > MAX_CODES and n_words <= max(MAX_MISTAKES, n_like // 20)):
        return Column(name, "number")
    if 2 * counts[is_like].sum() > counts.sum():
        notice(
            f"column {name!r} is read as categories, as {words[int(is_number.argmin())].as_py()[:60]!r} is not a "
            "number. If that marks a missing number, name it in data.missing."
        )
    return Column(name, "category")


def _date_format(name: str, words: Any, given: str | None) -> str | None:
    """Return the format in which most words are dates, if there is one."""
    if given is None and cells.matching(words, _LIKE_DATE).mean() <= 0.5:
        return None
    some = take(words, np.arange(0, len(words), max(1, len(words) // 200)))
    times = _TIMES if cells.matching(some, ":").mean() > 0.5 else ("",)
    for forms in ([cells.ISO], [given] if given else [], [day + time for day in _DAYS for time in times]):
        days = {form: cells.read_dates(some, form) for form in forms}
        counts = {form: int(np.isfinite(values).sum()) for form, values in days.items()}
        best = [form for form in forms if counts[form] == max(counts.values()) > len(some) / 2]
        if len({form[:2] for form in best}) > 1:
            raise InputError(
                f"Column {name!r} has dates such as {some[0].as_py()!r}, in which the day or the month may come first. "
                f"Set data.date_format = {best[0]!r} or {best[1]!r}."
            )
        if best:
            return best[0]
    return None


def is_identifier(column: Column, values: Any) -> bool:
    """Return whether a column only identifies the rows: by its name, or as words that hardly repeat."""
    is_named = bool(IDENTIFIER.fullmatch(column.name.strip()))
    if column.kind not in ("number", "category") or not (is_named or column.kind == "category"):
        return False
    words = cells.categories_of(values, ()).used()
    if column.kind == "number" and (cells.read_numbers(words, ".").clip(-1e18, 1e18) % 1 > 0).any():
        return False
    is_index = column.name == "Unnamed: 0" and column.kind == "number"
    return is_index or (len(words) >= 0.95 * len(values) and (is_named or len(values) >= 10))
