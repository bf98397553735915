"""The checksum that names the run directory of a member, in this release and in earlier ones.

Numbers would change with the sweep file, and names hide the base experiment. A checksum changes when the run would.
"""

from __future__ import annotations

import hashlib
import json
from typing import Any

from goco_mpi.config.compatibility import rates_depend_on_time, with_age_limit
from goco_mpi.config.data_keys import TABLE_KEYS
from goco_mpi.config.schema import RunConfig, replace, to_dict
from goco_mpi.core.methods.goco import GocoOptions, age_grows
from goco_mpi.core.methods.options import common_option, owner_of

ADDED_KEYS = (
    (
        *("inject.per_copy", "method.momentum", "data.table_rules", "data.groups", "data.time", "data.backslashes"),
        *("path.rules", "path.weights_are_counts", "stop.sum_wait_s", "edition", "model.search", "inject.freezes"),
        *("record.rank_loss", "model.refit", "model.scaled_penalty", "model.guessed"),
        *(
            "topology.matrix",
            "topology.schedule",
            "data.bins",
            "data.pairs",
            "model.standard_errors",
            "placement.nodes",
        ),
    ),
    ("data.offset", "data.exposure", "data.first_year", "method.average", "method.tolerance", "path"),
    (*(f"data.{key}" for key in TABLE_KEYS), "method.preconditioned", "model.l1", "model.positive", "model.power"),
)
"""The keys that 0.2.0, commit 3e35bb6 and 0.1.0 lack, each beside those before. New keys go into the first row."""


def identities(config: RunConfig, n_ranks: int, mode: str) -> list[str]:
    """Return the checksum of a member, and those that earlier releases have given it.

    An added key only counts if it is set, so that sweeps find the runs that were stored without it.
    """
    tables, defaults, found = to_dict(config), to_dict(RunConfig()), []
    del tables["check"]
    if owner_of(config.method, "age_grows") is GocoOptions:
        _hide_new_defaults(tables["method"], config, mode)
    defaults["method"] = {"average": False, "tolerance": None, "preconditioned": False}
    if common_option(config.method, "momentum", GocoOptions) == 0.0:  # another method has always had a momentum
        defaults["method"]["momentum"] = 0.0
    for keys in ADDED_KEYS:
        for key in keys:
            _remove_default(tables, defaults, key)
        document = {"mode": mode, "ranks": n_ranks, "config": tables}
        found.append(hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()[:16])
    return found


def _hide_new_defaults(method: dict[str, Any], config: RunConfig, mode: str) -> None:
    """Give the defaults for late ranks the keys that they had in 0.4.0. A member that asks for those gets others."""
    usual = with_age_limit(replace(config, method=replace(config.method, age_grows=None)), has_max_age=False)
    is_lockstep = mode == "simulate"
    if method["age_grows"] == age_grows(usual.method) or (is_lockstep and not method["age_grows"]):
        del method["age_grows"]
    if method["rates"] is None:
        method["rates"] = "stated"
    elif method["rates"] == "stated" and rates_depend_on_time(config) and not is_lockstep:
        method["rates"] = "stated, not by default"


def _remove_default(tables: dict[str, Any], defaults: dict[str, Any], key: str) -> None:
    name, _, inner = key.partition(".")
    if inner:
        _remove_default(tables[name], defaults[name], inner)
    elif name in tables and name in defaults and tables[name] == defaults[name]:
        del tables[name], defaults[name]
