"""The checksum that names the run directory of a member, in this release and in earlier ones.

Numbers would change with the sweep file, and names hide the base experiment. A checksum changes when the run would.
"""

import copy
import hashlib
import json
from collections.abc import Mapping
from typing import Any

import numpy as np

from goco_mpi.config.compatibility import with_rates
from goco_mpi.config.data_keys import TABLE_KEYS
from goco_mpi.config.schema import RunConfig, to_dict
from goco_mpi.core.methods.allreduce import AllreduceOptions
from goco_mpi.core.methods.goco import GocoOptions, age_grows
from goco_mpi.core.methods.options import ScheduleOptions, owner_of, schedule_keys
from goco_mpi.upgrade.tables import in_checksum

UNSET_SUM_WAIT_S = 3600.0
"""The value in a checksum for a ``stop.sum_wait_s`` that is not set. It must never change, not even with the default:
sweeps would no longer find their stored runs."""
ADDED_KEYS = (
    (
        *("inject.per_copy", "method.momentum", "data.groups", "data.time", "data.backslashes"),
        *("path.rules", "path.weights_are_counts", "stop.sum_wait_s", "edition", "model.search", "inject.freezes"),
        *("record.rank_loss", "model.refit", "model.scaled_penalty", "model.guessed", "model.searched_l2"),
        *(
            "model.arguments",
            "model.checksum",
            "topology.matrix",
            "topology.schedule",
            "data.bins",
            "data.pairs",
            "data.loose_forms",
            "data.n_categories",
            "model.standard_errors",
            "placement.nodes",
        ),
    ),
    ("data.offset", "data.exposure", "data.first_year", "method.average", "method.tolerance", "path"),
    (*(f"data.{key}" for key in TABLE_KEYS), "method.preconditioned", "model.l1", "model.positive", "model.power"),
)
"""The keys that 0.2.0, commit 3e35bb6 and 0.1.0 lack, each beside those before. New keys go into the first row."""


def identities(config: RunConfig, n_ranks: int, mode: str, given: Mapping[str, Any] | None = None) -> list[str]:
    """Return the checksum of a member, and those that earlier releases have given it.

    An added key only counts if it is set, so that sweeps find the runs that were stored without it. ``given`` are the
    tables of the member as the sweep file has them.
    """
    tables = to_dict(with_rates(config, has_time=False))
    if not config.data.reader_options:
        del tables["data"]["reader_options"]
    earlier = in_checksum(copy.deepcopy(tables), given or {})
    return [name for one in filter(None, (tables, earlier)) for name in _checksums(one, config, n_ranks, mode)]


def _checksums(tables: dict[str, Any], config: RunConfig, n_ranks: int, mode: str) -> list[str]:
    """Return the `identities` of the tables of a member, which are changed."""
    defaults, found = to_dict(RunConfig()), []
    if config.method.kind != "lbfgs":
        tables["stop"]["sum_wait_s"] = config.stop.sum_wait_s or UNSET_SUM_WAIT_S
    defaults["method"] = {"average": False, "tolerance": None, "preconditioned": False}
    if owner_of(config.method, "momentum") in (GocoOptions, AllreduceOptions):  # others have always had a momentum
        defaults["method"]["momentum"] = 0.0
    for name in ScheduleOptions.__struct_fields__:
        if owner_of(config.method, name) is ScheduleOptions and name not in schedule_keys(config.method):
            del tables["method"][name]
    if has_age_key := owner_of(config.method, "age_grows") is GocoOptions:
        del tables["method"]["age_grows"]
    for keys in ADDED_KEYS:
        for key in keys:
            _remove_default(tables, defaults, key)
        found.append(_checksum({"mode": mode, "ranks": n_ranks, "config": tables}))
    # Where messages can be old, several members may have been one in 0.4.0. No new run gets that name.
    if has_age_key and (mode != "simulate" or np.any(config.inject.message_loss)):
        rules = {"age_grows": age_grows(config.method), "rates": config.method.rates}
        found.insert(0, _checksum({"member": found[0], **rules}))
    return found


def _checksum(document: dict[str, Any]) -> str:
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()[:16]


def _remove_default(tables: dict[str, Any], defaults: dict[str, Any], key: str) -> None:
    name, _, inner = key.partition(".")
    if inner:
        _remove_default(tables[name], defaults[name], inner)
    elif name in tables and name in defaults and tables[name] == defaults[name]:
        del tables[name], defaults[name]
