"""Tables of experiments for tests."""

import contextlib
import copy
from typing import Any

from goco_mpi.config.data_keys import WITHOUT_LOOK
from goco_mpi.config.reading import change_keys, flat, options_class, parse_config
from goco_mpi.config.schema import DataConfig, RunConfig, SyntheticConfig
from goco_mpi.errors import InputError


def changed(raw: dict[str, Any], **tables: Any) -> dict[str, Any]:
    """Return the tables of an experiment with others merged in; options that another method lacks are dropped."""
    raw = copy.deepcopy(raw)
    change_keys(raw, flat(tables))
    return raw


def data_config(**options: Any) -> DataConfig:
    """Return the table [data]; keys of [data.synthetic] may be among the options."""
    synthetic = {key: options.pop(key) for key in SyntheticConfig.__struct_fields__ if key in options}
    return DataConfig(**options, synthetic=SyntheticConfig(**synthetic))


def plain(tables: dict[str, Any] | None = None) -> dict[str, Any]:
    """Return an experiment with one fit of a known objective, by default softmax on the digits.

    It leaves no decision to the run, so that a test of something else neither searches nor prints. Gossip is plain.
    """
    defaults = {
        "data": {"source": "digits", "standardize": False, **WITHOUT_LOOK},
        "model": {"kind": "softmax", "search": False, "refit": False, "scaled_penalty": False},
    }
    tables = tables or {}
    with contextlib.suppress(InputError):  # the test expects it later
        if "preconditioned" in options_class(tables).__struct_fields__:
            defaults["method"] = {"preconditioned": False}
    return {**tables, **{name: {**keys, **tables.get(name, {})} for name, keys in defaults.items()}}


def plain_config(tables: dict[str, Any] | None = None) -> RunConfig:
    """Return the checked experiment of `plain`."""
    return parse_config(plain(tables))
