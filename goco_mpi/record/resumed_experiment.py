"""The experiment of a resumed run or simulation, which keeps the decisions of its first job."""

import contextlib
from pathlib import Path
from typing import Any

from goco_mpi.config.data_keys import UNCHECKED
from goco_mpi.config.families import family_of
from goco_mpi.config.families.base import CONVERGING_KEYS
from goco_mpi.config.keys import keys_of, value_of
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import RunConfig
from goco_mpi.errors import InputError
from goco_mpi.record import checkpoint_files
from goco_mpi.record.resumable import resumable_checkpoints


def documents_of(out: Path) -> list[dict[str, Any]]:
    """Return the document of each checkpoint of a run directory, newest first, or else that of its result."""
    from goco_mpi.record.run_directory import read_run

    documents = [found.document for found in resumable_checkpoints(checkpoint_files.directory_of(out))]
    return [read_run(out).run] if not documents and (out / "run.json").exists() else documents


def with_recorded_decisions(config: RunConfig, out: Path, is_study: bool = False) -> RunConfig:
    """Return an experiment with the decisions of the run in ``out``, for the keys that it leaves open."""
    from goco_mpi.config.readable_config import readable_config  # only the rank that resumes a run needs it

    with contextlib.suppress(InputError, OSError):  # the search for a checkpoint reports that
        for document in documents_of(out)[:1]:
            return _as_recorded(config, readable_config(document.get("config", {})), is_study)
    return config


def _as_recorded(config: RunConfig, recorded: RunConfig, is_study: bool) -> RunConfig:
    known = keys_of(type(config.method))

    def is_open(key: str) -> bool:
        if key == "model.search" and config.model.search is True:  # a trial has taken its place
            return "model.l2" in recorded.decided and (is_study or not config.searches)
        if key == "model.l2" and recorded.model.l2 and config.model.search is False:  # it is that of a trial
            return False
        if key == "model.refit" and recorded.method.kind != "lbfgs":  # its release ignored the key
            return True
        if key.startswith("method.") and config.method.kind != recorded.method.kind:
            return False
        if key in family_of(config.method.kind).converging_keys:
            return False  # the plain method is a choice of the user
        return key in known and key != "rounds" and value_of(config, key) == known[key].default

    keys = [key for key in recorded.decided if is_open(key)]
    if config.method.kind == recorded.method.kind:
        keys += [key for key in (*CONVERGING_KEYS, "method.learning_rate_scale") if key in config.decided]
        if "method.max_age" in config.decided:
            keys += [key for key in ("method.max_age", "method.age_grows") if key in known]
    decided = config.with_decided({key: value_of(recorded, key) for key in keys})
    options = recorded.data.reader_options
    if ReaderOption.UNCHECKED_QUOTES in options and config.data.quotes == UNCHECKED and recorded.data.quotes is True:
        decided = decided.with_keys({"data.quotes": True})  # the same in other words
    return decided.with_keys({"data.reader_options": options})
