"""Numbers whose cells share a sign, such as ``13.56%`` or ``$1,200.00``. The sign is dropped: 13.56% is 13.56."""

import re
from typing import Any

import pyarrow.compute as pc

from goco_mpi.data.tables.arrays import to_numpy
from goco_mpi.data.tables.cells import has_character, matching

PERCENT = "%"
BRACKETS = "()"
"""Stands for the sign of plain numbers among which the negative ones are in brackets."""
DASHES = "-\N{EN DASH}\N{EM DASH}"
CURRENCIES = (
    "USD",
    "EUR",
    "GBP",
    "CHF",
    "JPY",
    "CNY",
    "INR",
    "CAD",
    "AUD",
    "NZD",
    "SEK",
    "NOK",
    "DKK",
    "PLN",
    "BRL",
    "MXN",
)
POINT_SIGNS = ("$", "US$", "£", "¥", "₹", "USD", "GBP", "JPY", "CNY", "INR", "AUD", "NZD")
"""Currencies that are usually written with a decimal point, and with commas between thousands."""
_CURRENCY = "|".join(CURRENCIES)
_SPACE = "[ \N{NO-BREAK SPACE}\N{NARROW NO-BREAK SPACE}]?"
_MINUS = "[-+\N{MINUS SIGN}]?"
_SIGN = rf"%|[A-Z]{{0,3}}\p{{Sc}}|{_CURRENCY}"
_DIGITS = r"[.,]?\d[^\pL\p{Sc}%]*?"


def sign_of(words: Any) -> str:
    """Return the sign that most of some words have beside a number, if there is one.

    Examples
    --------
    >>> from goco_mpi.data.tables.arrays import texts
    >>> sign_of(texts(["-$5", "$1,200.00", "free"])), sign_of(texts(["5 %"])), sign_of(texts(["5", "6", "7%"]))
    ('$', '%', '')
    """
    pattern = rf"^\(?{_MINUS}(?P<before>{_SIGN})?{_SPACE}\(?{_MINUS}{_DIGITS}{_SPACE}(?P<after>{_SIGN})?\)?$"
    if not len(words):
        return ""
    if matching(words, rf"[^-+\d.,A-Za-z _/:]|{_CURRENCY}").mean() > 0.5:  # classes of Unicode take long
        signs = [one["before"] + one["after"] for one in pc.extract_regex(words, pattern).to_pylist() if one]
        found = max(sorted(set(signs)), key=signs.count, default="")
        if found and 2 * signs.count(found) > len(words) and not (found in CURRENCIES and _are_codes(words, found)):
            return found
    if not has_character(words, "("):
        return ""
    is_plain, is_negative = matching(words, r"^\d[\d.,]*$"), matching(words, r"^\(\d[\d.,]*\)$")
    return BRACKETS if is_plain.any() and is_negative.any() and (is_plain | is_negative).mean() > 0.5 else ""


def is_money(sign: str) -> bool:
    """Return whether a sign is that of a currency."""
    return sign not in ("", PERCENT, BRACKETS)


def _are_codes(words: Any, currency: str) -> bool:
    """Return whether words with the letters of a currency are like AUD-17, PLN5 or USD 007."""
    is_spaced = matching(words, f"{currency}{_SPACE[:-1]}|{_SPACE[:-1]}{currency}")
    return bool(is_spaced.mean() <= 0.5 or matching(words, r"^[^\d.,]*0\d").any())


def replacements(sign: str) -> dict[str, str]:
    """Return the patterns that remove a sign, in their order.

    Accountants put a negative amount in brackets, and write 0 as a dash beside the sign.
    """
    own, negative = re.escape(sign), {r"^\((.*)\)$": r"-\1"}
    if sign == BRACKETS:
        return negative
    dash = f"{_SPACE[:-1]}*[{DASHES}]{_SPACE[:-1]}*"
    zero = {} if sign == PERCENT else {f"^(?:{own}{dash}|{dash}{own})$": "0"}
    space = _SPACE[:-1] if sign in CURRENCIES else _SPACE
    return zero | {rf"^(\(?{_MINUS})(?:{own}{space}(.+)|(.+?){space}{own}(\)?))$": r"\1\2\3\4"} | negative


def without_sign(words: Any, sign: str) -> Any:
    """Return words without their sign. Among percentages, another number than 0 may be a fraction, and is spoiled.

    Examples
    --------
    >>> from goco_mpi.data.tables.arrays import texts
    >>> without_sign(texts(["-$5", "($1,200)", "7", "5 €"]), "$").to_pylist()
    ['-5', '-1,200', '7', '5 €']
    """
    if not sign:
        return words
    if sign == PERCENT and not to_numpy(pc.ends_with(words, PERCENT), bool).all():
        words = pc.replace_substring_regex(words, r"^([^%]*[1-9][^%]*)$", r"\1?")
    for pattern, plain in replacements(sign).items():
        words = pc.replace_substring_regex(words, pattern, plain)
    return words
