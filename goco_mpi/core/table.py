"""The base class of all tables of an experiment file, and the types of their keys.

A key's type says its unit, the values that it may have, and with which values of another key it exists. The reference
of the experiment file and the messages about wrong values are made from that.
"""

import sys
from typing import Annotated, Any

import msgspec


class Table(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A table of the experiment file."""


def replace[T: Table](table: T, **changes: Any) -> T:
    """Return a copy of a table with some keys changed."""
    return msgspec.structs.replace(table, **changes)


def unit(name: str) -> msgspec.Meta:
    """Return the part of a key's type that names its unit."""
    return msgspec.Meta(extra={"unit": name})


def one_of(*names: str, pattern: str = "") -> msgspec.Meta:
    """Return the part of a key's type that lists its values.

    ``pattern`` is given if the key also accepts values that are not in the list.
    """
    return msgspec.Meta(pattern=rf"^({pattern or '|'.join(names)})$(?!\n)", extra={"values": names})


def only_with(key: str, *values: str) -> msgspec.Meta:
    """Return the part of a key's type that says with which values of another key it exists."""
    return msgspec.Meta(extra={"only_with": (key, values)})


AUTO = "auto"
Auto = Annotated[str, msgspec.Meta(pattern=f"^{AUTO}$")]
"""The value of a key that follows from the data."""
FINITE = sys.float_info.max
POSITIVE = msgspec.Meta(gt=0.0, le=FINITE)
NOT_NEGATIVE = msgspec.Meta(ge=0.0, le=FINITE)
FRACTION = msgspec.Meta(gt=0.0, le=1.0)
COUNT = msgspec.Meta(ge=1, le=2**52)
"""For whole numbers."""

Seconds = Annotated[float, unit("s")]
BytesPerSecond = Annotated[float, unit("bytes/s")]
Rounds = Annotated[int, unit("rounds")]
Rows = Annotated[int, unit("rows")]
Columns = Annotated[int, unit("columns")]
Shards = Annotated[int, unit("shards")]
Ranks = Annotated[int, unit("ranks")]
Probability = Annotated[float, unit("probability"), msgspec.Meta(ge=0.0, le=1.0)]
Number = Annotated[float, unit("")]
