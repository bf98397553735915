"""Read the experiment of a record without importing the method that it names. Others may have written the record."""

import contextlib
from collections.abc import Mapping
from typing import Any

from goco_mpi.config.reading import recorded_config
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.methods import is_outside_method
from goco_mpi.core.methods.options import GossipOptions, MethodOptions
from goco_mpi.errors import InputError

STAND_IN = "goco"
"""It takes the place of a method ``module:CLASS``. These are all gossip, with the same graph, placement and records."""


def readable_config(tables: Mapping[str, Any]) -> RunConfig:
    """Return `recorded_config` for a command that does not compute the run.

    The stand-in for an outside method has its options, unless that method gives their names another meaning.

    Examples
    --------
    >>> method = readable_config({"method": {"kind": "others:Method", "batch_size": 8, "beta": 0.5}}).method
    >>> method.kind, method.batch_size
    ('goco', 8)
    """
    given = tables.get("method", {})
    if not is_outside_method(given.get("kind")):
        return recorded_config(tables)
    lacking = {
        name: getattr(MethodOptions(kind=STAND_IN), name) for name in ("late_gradients", "late_messages", "rates")
    }
    shared = {
        name: value for name, value in given.items() if name in (*GossipOptions.__struct_fields__, "weights", "rates")
    }
    options = lacking | shared | {"kind": STAND_IN, "age_grows": given.get("age_grows") is True}
    with contextlib.suppress(InputError):
        return recorded_config({**tables, "method": options})
    return recorded_config({**tables, "method": {"kind": STAND_IN, "learning_rate": 1.0}})
