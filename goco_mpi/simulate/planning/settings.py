"""Find the options ``--set`` that turn the experiment of a plan into one of its candidates."""

import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from goco_mpi.config.keys import value_of
from goco_mpi.config.reading import flat, parse_config, read_config
from goco_mpi.config.schema import RunConfig, to_dict
from goco_mpi.config.toml_text import inline
from goco_mpi.errors import InputError

Tables = Mapping[str, Any]
DEPEND_ON_METHOD = ("data.shards", "data.partition", "data.standardize")
"""The keys of other tables whose defaults follow the method."""


class ExperimentFile:
    """The file to which the user adds the settings, and the options ``--set`` with which it was planned."""

    def __init__(self, path: Path, overrides: Sequence[str] = ()) -> None:
        self._path, self._overrides = path, overrides
        self._planned = read_config(path, overrides, quiet=True)

    def settings(self, tables: Tables, n_rounds: int) -> list[str]:
        """Return the ``key=value`` that replace these tables of the experiment, and allow for so many rounds.

        The reader of experiments checks them. No value removes a key of the file, so whole tables are given if single
        keys are not enough.

        Raises
        ------
        InputError
            If these tables do not go with the other keys of the experiment.
        """
        wanted = with_tables(self._planned, tables)
        kept = [one for one in self._overrides if one.partition("=")[0].strip().partition(".")[0] not in tables]
        with contextlib.suppress(InputError):
            return self._completed([*kept, *assignments(flat(dict(tables)))], wanted, n_rounds)
        return self._completed([*kept, *assignments(tables)], wanted, n_rounds)

    def _completed(self, settings: list[str], wanted: RunConfig, n_rounds: int) -> list[str]:
        """Return the settings, followed by each key in which their experiment still differs from the wanted one."""
        differing = _differences(read_config(self._path, settings, quiet=True), wanted)
        settings = settings + assignments({key: value for key, value in differing.items() if value is not None})
        found = read_config(self._path, settings, quiet=True)
        if remaining := _differences(found, wanted):
            raise InputError(f"--set cannot change {', '.join(remaining)}. Remove that from {str(self._path)!r}.")
        return [*settings, f"rounds={n_rounds}"] if n_rounds > found.rounds else settings


def with_tables(config: RunConfig, tables: Tables) -> RunConfig:
    """Return an experiment with some tables replaced. As in a file, the others lack the keys that have no value."""
    kept = {
        name: {key: value for key, value in table.items() if value is not None} if isinstance(table, dict) else table
        for name, table in to_dict(config).items()
    }
    return parse_config({**kept, **tables})


def settings_of_record(config: RunConfig, tables: Tables, n_rounds: int) -> list[str]:
    """Return `ExperimentFile.settings` for a recorded run. Its file is unknown, and may have or lack any key."""
    keys = {key: value for key in DEPEND_ON_METHOD if (value := value_of(config, key)) is not None}
    return assignments({**tables, **keys, "rounds": max(config.rounds, n_rounds)})


def assignments(keys: Mapping[str, Any]) -> list[str]:
    """Return ``key=value`` for each key. The value is TOML, or a word without quotes.

    Examples
    --------
    >>> assignments({"method.kind": "goco", "method.decay_at": (10, 20)})
    ['method.kind=goco', 'method.decay_at=[10, 20]']
    """
    return [f"{key}={value if isinstance(value, str) else inline(value)}" for key, value in keys.items()]


def _differences(found: RunConfig, wanted: RunConfig) -> dict[str, Any]:
    """Return the wanted value of each key that has another one. Each method keeps its own default rounds."""
    values = flat(to_dict(found))
    return {
        key: value
        for key, value in flat(to_dict(wanted)).items()
        if value != values.get(key) and key not in ("decided", "rounds")
    }
