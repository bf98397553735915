"""The periods and intervals of pandas in Arrow columns, as the text that pandas prints. pandas is not needed."""

import json
from typing import Any

import numpy as np
import pyarrow as pa
from numpy.typing import NDArray

from goco_mpi.data.tables.arrays import storage, texts, to_numpy, with_nulls

_UNITS = {"A": "Y", "H": "m", "h": "m", "T": "m", "min": "m", "S": "s", "L": "ms", "U": "us", "N": "ns"}
"""The units of numpy in which periods are printed, if pandas has or had another name."""
_WEEKDAYS = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")
_BRACKETS = {"right": "(]", "left": "[)", "both": "[]", "neither": "()"}


def as_printed(values: Any, metadata: dict[bytes, bytes] | None = None, as_numbers: bool = False) -> Any:
    """Return periods and intervals as text, and other columns as they are.

    Until pandas has registered its types, they are in the ``metadata`` of the field. With ``as_numbers``, periods
    other than years are counted from 1970.
    """
    if pa.types.is_dictionary(values.type) and isinstance(values.type.value_type, pa.ExtensionType):
        array = storage(values)
        return pa.DictionaryArray.from_arrays(array.indices, as_printed(array.dictionary))
    if isinstance(values.type, pa.ExtensionType):
        name, options = values.type.extension_name.encode(), values.type.__arrow_ext_serialize__()
    elif metadata:
        name, options = metadata.get(b"ARROW:extension:name"), metadata.get(b"ARROW:extension:metadata")
    else:
        return values
    if name == b"pandas.period":
        unit, _, end = json.loads(options)["freq"].lstrip("0123456789").partition("-")
        if as_numbers and unit not in ("A", "Y"):
            return storage(values)
        encoded = storage(values).dictionary_encode()
        return texts(_periods(to_numpy(encoded.dictionary, np.int64), unit, end)).take(encoded.indices)
    if name == b"pandas.interval" and not pa.types.is_duration((pairs := storage(values)).type[0].type):
        brackets = _BRACKETS[json.loads(options)["closed"]]
        ends = zip(*(side.to_pylist() for side in pairs.flatten()), strict=True)
        words = texts(f"{brackets[0]}{left}, {right}{brackets[1]}" for left, right in ends)
        return with_nulls(words, to_numpy(pairs.is_null(), bool))
    return values


def _periods(numbers: NDArray[np.int64], unit: str, end: str) -> list[str]:
    """Return the text of periods that are counted from 1970. ``end`` is the last day of a week."""
    if unit == "Q":
        return [f"{1970 + number // 4}Q{number % 4 + 1}" for number in numbers.tolist()]
    if unit == "W":
        firsts = 7 * numbers - 10 + _WEEKDAYS.index(end)
        return list(map("{}/{}".format, _periods(firsts, "D", ""), _periods(firsts + 6, "D", ""), strict=False))
    if unit == "B":
        times = np.busday_offset(np.datetime64(0, "D"), numbers)
    else:
        times = (numbers * (60 if unit in ("H", "h") else 1)).astype(f"datetime64[{_UNITS.get(unit, unit)}]")
    return [word.replace("T", " ") for word in times.astype(str).tolist()]
