"""Tables of experiments for tests."""

import copy
from typing import Any

from goco_mpi.config.reading import change_keys, flat
from goco_mpi.config.schema import DataConfig, SyntheticConfig


def changed(raw: dict[str, Any], **tables: Any) -> dict[str, Any]:
    """Return the tables of an experiment with others merged in; options that another method lacks are dropped."""
    raw = copy.deepcopy(raw)
    change_keys(raw, flat(tables))
    return raw


def data_config(**options: Any) -> DataConfig:
    """Return the table [data]; keys of [data.synthetic] may be among the options."""
    synthetic = {key: options.pop(key) for key in SyntheticConfig.__struct_fields__ if key in options}
    return DataConfig(**options, synthetic=SyntheticConfig(**synthetic))
