"""Read the experiment that a program passes to `train`, `simulate` or `minimize`."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from goco_mpi.config.own_model_keys import kind_of_object, with_checksum
from goco_mpi.config.reading import notify_of_old_keys, parse_config, read_config
from goco_mpi.config.schema import RunConfig, builtin, to_dict
from goco_mpi.errors import InputError

type Experiment = RunConfig | Mapping[str, Any] | str | Path


def config_of(
    config: Experiment, overrides: Sequence[str] = (), verbose: bool = False, model: object = None
) -> RunConfig:
    """Return the checked experiment. A ``model`` replaces its ``model.kind``.

    Raises
    ------
    InputError
        If it is none, or has wrong keys.
    """
    if isinstance(config, str | Path):
        of_model = [] if model is None else [f"model.kind={kind_of_object(model)}"]
        return read_config(config, [*builtin(overrides), *of_model], quiet=not verbose)
    if builtin(overrides):
        raise InputError("overrides need the path of an experiment file. Got an experiment. Change its tables instead.")
    if isinstance(config, RunConfig):  # it may have been created without the checks
        tables = to_dict(config)
    elif isinstance(config, Mapping):
        tables = dict(config)
        if verbose:
            notify_of_old_keys(config)
    else:
        raise InputError(f"config must be the path of an experiment file, its tables, or a RunConfig. Got {config!r}.")
    if model is not None and isinstance(table := tables.get("model", {}), Mapping):
        tables["model"] = {**table, "kind": kind_of_object(model), "checksum": None}
    return with_checksum(parse_config(tables))


def check_out_given(config: RunConfig, out: str | Path | None, resume: bool) -> None:
    """Check that checkpoints are only used with a run directory, beside which they are written."""
    if out is None and (resume or config.checkpoint.every is not None or config.checkpoint.every_s is not None):
        raise InputError("[checkpoint] and resume need a run directory. Got out = None. Use train(..., out=...).")
