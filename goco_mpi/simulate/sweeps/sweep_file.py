"""Read a sweep file: one experiment with many combinations of changed keys.

::

    ranks = 8
    base = "experiment.toml"            # or its tables, as [base], [base.data], ...

    [[variant]]                         # keys that change together, with a name
    name = "coded"
    placement.replication = 3
    [[variant]]
    name = "uncoded"
    placement.kind = "uncoded"

    [grid]                              # all combinations, for every variant
    data.synthetic.heterogeneity = [0.0, 1.0]
    seed = [0, 1, 2, 3, 4]

`goco_mpi.simulate.sweeps.sweep_runner` runs the members.
"""

import copy
import json
import math
from collections import Counter
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from goco_mpi.config.data_source import check_source
from goco_mpi.config.families.base import SCALING
from goco_mpi.config.own_model_keys import with_checksum
from goco_mpi.config.reading import (
    change_keys,
    flat,
    options_class,
    parse_config,
    put,
    read_toml,
    refuse_unknown_keys,
    resolve_paths,
)
from goco_mpi.config.scaling import SCALINGS, scaled
from goco_mpi.config.schema import RunConfig
from goco_mpi.config.size_limits import MAX_MEMBERS, check_ranks, check_shard_limit
from goco_mpi.core.methods import is_outside_method, method_class, method_kinds
from goco_mpi.errors import InputError, check_one_of, check_range
from goco_mpi.simulate.sweeps.sweep_identity import identity_of
from goco_mpi.upgrade.experiments import given_experiment, notices_of_given
from goco_mpi.upgrade.sweeps import Rules, member_tables

MODES = ("simulate", "mpi", "time")
KEYS = ("base", "ranks", "mode", "scaling", "variant", "grid")
RESULTS = "results.csv"
"""File name of the table of a sweep."""
OWN_COLUMNS = ("ranks", "seed")
"""Keys that always have a column in the table."""
DONE, FAILED, MISSING = "done", "failed", "missing"
"""Values of the column ``status``."""
RANKS = "ranks"
"""The only key of a grid or a variant that is not a key of the experiment file."""
DEFAULT_RANKS = 8


@dataclass(frozen=True)
class Member:
    """One run of a sweep.

    Attributes
    ----------
    variant : str
        Name of its ``[[variant]]``, empty where there are none.
    settings : dict
        Values of the grid's keys.
    workers : int
    config : RunConfig or None
        None if the experiment is invalid. It is decided when it runs; see `goco_mpi.simulate.sweeps.member_decisions`.
    config_error : str
        Why it is invalid, or empty.
    identity : str
        Name of the run directory; see `goco_mpi.simulate.sweeps.sweep_identity`. Empty if the experiment is invalid.
    lacks_source : bool
        Whether it is invalid because it names no data.
    notices : tuple of str
        About its keys.
    """

    variant: str
    settings: dict[str, Any]
    workers: int
    config: RunConfig | None
    config_error: str
    identity: str
    lacks_source: bool = False
    notices: tuple[str, ...] = ()

    @property
    def label(self) -> str:
        """The variant and the values of the grid's keys, in one line."""
        parts = [self.variant] if self.variant else []
        return ", ".join([*parts, *(f"{key}={text(value)}" for key, value in self.settings.items())]) or "the base"


@dataclass(frozen=True)
class Sweep:
    """All members of a sweep file.

    Attributes
    ----------
    file : Path
    mode : {'simulate', 'mpi', 'time'}
    keys : tuple of str
        The grid's keys.
    members : tuple of Member
    scaling : {'strong', 'weak'}, optional
        How the experiment changes with the ranks; see `goco_mpi.config.scaling`.
    only : int, optional
        The number of the member, if just one was read.
    """

    file: Path
    mode: str
    keys: tuple[str, ...]
    members: tuple[Member, ...]
    scaling: str | None = None
    only: int | None = None

    def check_source(self) -> None:
        """Raise one `InputError` for all members, if none names its data."""
        if all(member.lacks_source for member in self.members):
            raise InputError(self.members[0].config_error)


def read_sweep(path: str | Path, only: int | None = None, rules: Rules | None = None) -> Sweep:
    """Read a sweep file; with ``only`` just the member of that number, and with ``rules`` as an earlier release did.

    A member with an invalid experiment is included, with the error.

    Raises
    ------
    InputError
        If the file cannot be read, or has unknown keys, wrong values or too many members.
    """
    path = Path(path)
    raw = read_toml(path, "sweep")
    for key in raw:
        check_one_of(f"A key of the sweep file {str(path)!r}", key, KEYS)
    mode = raw.get("mode", "simulate")
    if not isinstance(mode, str):
        raise InputError(f"mode must be one of {', '.join(MODES)}. Got {mode!r}.")
    check_one_of("mode", mode, MODES)
    if (scaling := raw.get("scaling")) is not None:
        check_one_of("scaling", text(scaling), SCALINGS)
        if mode == "simulate":
            raise InputError("scaling compares seconds, and needs mode = 'mpi' or 'time'. Set the mode.")
    base = _base(raw.get("base", {}), path.parent)
    if RANKS in raw:
        base[RANKS] = raw[RANKS]
    variants, grid = _variants(raw.get("variant", []), base), _grid(raw.get("grid", {}), base)
    for name, changes in variants:
        for key in changes.keys() & grid.keys():
            raise InputError(f"A key may change by variant or by grid. {key} does both, in variant {name!r}.")
    if scaling and not any(RANKS in changes for _, changes in [*variants, ("", grid)]):
        raise InputError("scaling needs the numbers of ranks, such as grid.ranks = [1, 2, 4]. Got none.")
    n_points = math.prod(map(len, grid.values()))
    _check_count(n_members := len(variants) * n_points)
    if only is not None:
        check_range("--member", only, 0, n_members - 1, "Members count from 0, in the order of the table.")
    _check_sizes(flat(base), variants, grid)
    sweep = Sweep(path, mode, tuple(grid), (), scaling, only)
    members = [
        _member(sweep, base, *variants[number // n_points], _point(grid, number % n_points), rules)
        for number in (range(n_members) if only is None else [only])
    ]
    return replace(sweep, members=tuple(members))


def _check_count(n_members: int) -> None:
    if n_members > MAX_MEMBERS:
        count = n_members if n_members < 10**18 else "far more"
        raise InputError(f"A sweep must have at most {MAX_MEMBERS} members. Got {count}. Shorten the lists of [grid].")


def _check_sizes(base: dict[str, Any], variants: list[tuple[str, dict[str, Any]]], grid: dict[str, list[Any]]) -> None:
    """Check the ranks and the shards of all members, without building them."""

    def values(key: str, default: int) -> list[Any]:
        return grid.get(key) or [changes.get(key, base.get(key, default)) for _, changes in variants]

    for n_ranks in values(RANKS, DEFAULT_RANKS):
        if not isinstance(n_ranks, int) or isinstance(n_ranks, bool):
            raise InputError(f"ranks must be a whole number. Got {n_ranks!r}.")
        check_ranks(RANKS, n_ranks)
    for n_shards in values("data.shards", 1):
        if isinstance(n_shards, int):
            check_shard_limit(n_shards)


def _point(grid: dict[str, list[Any]], number: int) -> dict[str, Any]:
    """Return one combination of the values of a grid. The last key changes fastest."""
    places = {}
    for key in reversed(grid):
        number, places[key] = divmod(number, len(grid[key]))
    return {key: values[places[key]] for key, values in grid.items()}


def text(value: Any) -> str:
    """Return a value as it appears in the table.

    Examples
    --------
    >>> text("goco"), text(0.5), text([1, 2])
    ('goco', '0.5', '[1, 2]')
    """
    return value if isinstance(value, str) else json.dumps(value)


def _base(base: Any, directory: Path) -> dict[str, Any]:
    if isinstance(base, str):
        file = directory / base
        tables = read_toml(file, "base experiment")
        resolve_paths(tables, file.parent)
    elif isinstance(base, dict):
        tables = base
    else:
        raise InputError(f"base must be the name of an experiment file, or its tables. Got {base!r}.")
    refuse_unknown_keys(tables, [options_class(tables)])
    return tables


def _variants(tables: Any, base: dict[str, Any]) -> list[tuple[str, dict[str, Any]]]:
    """Return the name and the changed keys of every variant, or one empty variant if there are none."""
    if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
        raise InputError("variant must be a list of tables: write [[variant]].")
    _check_count(len(tables))
    variants = []
    for number, table in enumerate(tables, 1):
        name = table.get("name")
        if not isinstance(name, str) or not name:
            raise InputError(f"Every [[variant]] must have a name. Number {number} has {name!r}.")
        changes = flat({key: value for key, value in table.items() if key != "name"})
        _check_known(changes, f"variant {name!r}", base)
        variants.append((name, changes))
    for name, count in Counter(name for name, _ in variants).items():
        if count > 1:
            raise InputError(f"Every [[variant]] must have a name of its own. {name!r} is there twice.")
    return variants or [("", {})]


def _grid(tables: Any, base: dict[str, Any]) -> dict[str, list[Any]]:
    if not isinstance(tables, dict):
        raise InputError(f"grid must be a table. Got {tables!r}.")
    grid = flat(tables)
    for key, values in grid.items():
        if not isinstance(values, list) or not values:
            raise InputError(f"grid.{key} must be a list of at least one value. Got {values!r}.")
    _check_known({key: values[0] for key, values in grid.items()}, "grid", base)
    return grid


def _check_known(settings: dict[str, Any], where: str, base: dict[str, Any]) -> None:
    """Refuse keys that no experiment has. Those that a member's method lacks are refused with the member."""
    tables: dict[str, Any] = {}
    for key, value in settings.items():
        if key != RANKS:
            put(tables, key, value, where)
    named = [str(given.get("method.kind")) for given in (settings, flat(base))]
    outside = filter(is_outside_method, named)
    refuse_unknown_keys(tables, [method_class(kind).options for kind in (*method_kinds(), *outside)])


def _member(
    sweep: Sweep,
    base: dict[str, Any],
    variant: str,
    changes: dict[str, Any],
    settings: dict[str, Any],
    rules: Rules | None,
) -> Member:
    raw, changed = copy.deepcopy(base), {**changes, **settings}
    workers = changed.pop(RANKS, raw.pop(RANKS, DEFAULT_RANKS))
    config = None
    try:
        change_keys(raw, changed)
        resolve_paths(raw, sweep.file.parent)
        if rules is not None:
            raw = member_tables(raw, rules, options_class(raw).__struct_fields__)
        config = _with_same_objective(parse_config(raw))
        if not config.model.is_own:
            check_source(config.data.source)
        named = flat(given_experiment(raw, config.method.kind)).keys()
        if sweep.scaling:
            change_keys(raw, scaled(config, sweep.scaling, workers, is_simulated=sweep.mode == "time"))
            config = _with_same_objective(parse_config(raw))
        config = with_checksum(config)
    except InputError as error:
        lacks_source = config is not None and not (config.model.is_own or config.data.source)
        return Member(variant, settings, workers, None, str(error), "", lacks_source)
    identity = identity_of(config, named, workers, sweep.mode, sweep.scaling)
    return Member(variant, settings, workers, config, "", identity, notices=tuple(notices_of_given(raw)))


def _with_same_objective(config: RunConfig) -> RunConfig:
    """Return an experiment without the scaling that only its method asks for. That would change its penalty."""
    if SCALING not in config.decided:
        return config
    return config.with_keys({SCALING: False, "decided": tuple(key for key in config.decided if key != SCALING)})
