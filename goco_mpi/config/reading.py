"""Reading the experiment file: from TOML to one frozen, checked `RunConfig`.

The keys are in `goco_mpi.config.schema` and `goco_mpi.core.methods`, and what goes together in
`goco_mpi.config.compatibility`. Checks that need the number of ranks are in `goco_mpi.config.layout`.
"""

import difflib
import functools
import math
import operator
import os
import re
import reprlib
import sys
import tomllib
from collections.abc import Container, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import msgspec

from goco_mpi.config.compatibility import follows_nodes, has_effect, resolve, with_age_limit
from goco_mpi.config.data_source import NO_PATHS, check_not_hidden, matches, split_source
from goco_mpi.config.default_method import EXACT, default_method
from goco_mpi.config.families import family_of
from goco_mpi.config.given_weights import with_rate_of_schedule
from goco_mpi.config.gossip_defaults import with_converging_keys
from goco_mpi.config.keys import RECORDED_KEYS, Key, allowed, keys_of, value_of
from goco_mpi.config.matrix_input import with_matrix
from goco_mpi.config.own_model_keys import has_own_model, with_checksum, with_short_max_age, without_open_keys
from goco_mpi.config.penalty_search import PENALTIES, without_needless_search
from goco_mpi.config.schema import (
    NODE_KEYS,
    MethodOptions,
    PlacementConfig,
    RunConfig,
    builtin,
    replace,
)
from goco_mpi.config.size_limits import MAX_NESTING, check_nesting, check_shard_limit, too_deep
from goco_mpi.config.store_manifest import is_store, read_manifest
from goco_mpi.config.toml_text import parse_toml, read_text
from goco_mpi.core.methods import method_class, method_kinds
from goco_mpi.core.table import AUTO, Table
from goco_mpi.errors import InputError, shell_word
from goco_mpi.upgrade.experiments import given_experiment, keys_replaced_by, notices_of_given, recorded_experiment


def read_config(path: str | Path, overrides: Sequence[str] = (), quiet: bool = False) -> RunConfig:
    """Read an experiment file, and change keys by ``key=value``.

    Keys of the file that do not go with a changed one are dropped, such as the options of another method. A line on
    standard error names them.

    Parameters
    ----------
    path : str or Path
        A TOML file.
    overrides : sequence of str
        Such as ``"method.kind=dgd"``. The value is TOML; a single word is a string.
    quiet : bool
        Whether to leave out the line about dropped keys.

    Returns
    -------
    RunConfig

    Raises
    ------
    InputError
        If the file is missing, empty or not TOML, a key is unknown, or a value is not allowed.
    """
    path = Path(path)
    raw = read_toml(path, "experiment")
    if not raw and not overrides:  # perhaps goco init has failed
        raise InputError(f"The experiment file {str(path)!r} has no keys. goco init DATA writes one for your data.")
    settings = dict(map(parse_override, overrides))
    dropped = change_keys(raw, settings, "--set ") if overrides else []
    resolve_paths(raw, path.parent, settings)
    config = with_checksum(parse_config(raw))
    if not quiet:
        notify_of_old_keys(raw)
    if "model.search" in dropped and not quiet:
        print("goco: --set gives a fixed penalty, so the run does not search for one.", file=sys.stderr, flush=True)
    if (others := [key for key in dropped if key != "model.search"]) and not quiet:
        print(f"goco: not used with --set: {', '.join(others)}.", file=sys.stderr, flush=True)
    return config


def notify_of_old_keys(raw: Mapping[str, Any]) -> None:
    """Print a line if `parse_config` drops or replaces a key of an earlier release in the tables of an experiment."""
    for notice in notices_of_given(raw):
        print(f"goco: {notice}", file=sys.stderr, flush=True)


def default_method_of(path: str | Path, overrides: Sequence[str] = ()) -> tuple[str, str] | None:
    """Return the method of an experiment file and the reason for it; None if the file names a method."""
    raw = read_toml(Path(path), "experiment")
    change_keys(raw, dict(map(parse_override, overrides)), "--set ")
    return None if "kind" in raw.get("method", {}) else default_method(raw)


def read_toml(path: Path, what: str) -> dict[str, Any]:
    """Read the tables of a TOML file; ``what`` names the kind of file in errors.

    Raises
    ------
    InputError
        If the file is missing or not TOML.
    """
    try:
        return parse_toml(read_text(path), f"The {what} file {str(path)!r}")
    except OSError as error:
        advice = f" {_write_one(path)}" * (what == "experiment" and isinstance(error, IsADirectoryError))
        raise InputError(f"The {what} file {str(path)!r} cannot be read: {error.strerror}.{advice}") from None
    except (tomllib.TOMLDecodeError, UnicodeError) as error:
        advice = f" {_write_one(path)}" * (what == "experiment" and path.suffix != ".toml")
        raise InputError(f"The {what} file {str(path)!r} is not valid TOML: {error}.{advice}") from None


def _write_one(data: Path) -> str:
    return f"If it holds data, write an experiment for it first: goco init {shell_word(data)} > EXPERIMENT.toml"


def recorded_config(tables: Mapping[str, Any]) -> RunConfig:
    """Return the experiment that a run or a checkpoint has stored, with the reading of its table."""
    return _parsed(builtin(with_matrix(recorded_experiment(tables))))


def recorded_keys(tables: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys of a stored experiment that a user can set, with dots."""
    return {key: value for key, value in flat(recorded_experiment(tables)).items() if key not in RECORDED_KEYS}


def parse_config(raw: dict[str, Any]) -> RunConfig:
    """Convert the tables of an experiment to a checked `RunConfig`. They may have numpy's scalars and arrays.

    Raises
    ------
    InputError
        If a key is unknown, a value is not allowed, or keys do not go together.

    Examples
    --------
    >>> parse_config({"rounds": 5, "method": {"kind": "dgd"}}).placement.kind
    'uncoded'
    """
    check_nesting("The experiment", raw)
    raw = builtin(with_matrix(raw))
    kind = _kind(raw)
    config = _parsed(with_converging_keys(given_experiment(_with_store(raw), kind), kind))
    check_shard_limit(config.data.n_shards)
    return config


def _parsed(raw: dict[str, Any]) -> RunConfig:
    """Do `parse_config` without the limits on sizes, which earlier releases did not have."""
    options = options_class(raw)
    _refuse_unknown(raw, [RunConfig], "", [options])
    given = {"kind": _kind(raw), **raw.get("method", {})}
    given = {key: math.inf if value == "inf" else value for key, value in given.items()}  # as `to_dict` writes it
    method = _convert(given, options, "method.")
    tables = {key: table for key, table in raw.items() if key != "method"}
    tables["data"] = family_of(method.kind).data_defaults | tables.get("data", {})
    config = without_open_keys(without_needless_search(replace(_convert(tables, RunConfig), method=method)))
    if "rounds" not in tables:
        config = config.with_decided({"rounds": config.default_rounds})
    config = with_short_max_age(config, given)
    if "learning_rate_scale" not in given:
        config = with_rate_of_schedule(config)
    for name, key in keys_of(options).items():
        if value_of(config, name) != key.default:
            _check_goes_with(name, key, config)
    return with_age_limit(resolve(config), "max_age" in given)


def parse_override(override: str) -> tuple[str, Any]:
    """Return the key and the value of ``key=value``.

    Raises
    ------
    InputError
        If it has another form.

    Examples
    --------
    >>> parse_override("rounds=5"), parse_override("method.kind = dgd")
    (('rounds', 5), ('method.kind', 'dgd'))
    """
    key, separator, text = override.partition("=")
    if not separator or not key.strip():
        raise InputError(f"--set takes key=value, such as method.kind=dgd. Got {override!r}.")
    try:
        return key.strip(), parse_toml(f"value = {text}", f"--set {key.strip()[:60]}")["value"]
    except tomllib.TOMLDecodeError:
        return key.strip(), text.strip()


def data_keys(overrides: Sequence[str], command: str, quiet: bool = False) -> dict[str, Any]:
    """Return the table ``[data]`` of the options ``--set`` of a command that takes no other keys."""
    raw: dict[str, dict[str, Any]] = {"data": {}}
    for override in overrides:
        if not override.strip().startswith("data."):
            raise InputError(
                f"--set of goco {command} takes keys of [data], such as data.header=false. Got {override!r}."
            )
        change_keys(raw, dict([parse_override(override)]), "--set ")
    if not quiet:
        notify_of_old_keys(raw)
    return dict(given_experiment(raw, EXACT)["data"])


def change_keys(raw: dict[str, Any], settings: Mapping[str, Any], where: str = "") -> list[str]:
    """Change keys in the tables of an experiment, and drop those that do not go with the new values.

    Parameters
    ----------
    raw : dict
        The tables, which are changed.
    settings : mapping
        Keys with dots, and their values.
    where : str
        Beginning of errors.

    Returns
    -------
    list of str
        The dropped keys.

    Examples
    --------
    >>> raw = {"method": {"kind": "qg_momentum", "momentum": 0.9, "max_age": 5}}
    >>> change_keys(raw, {"method.kind": "dgd"})
    ['method.momentum']
    >>> raw
    {'method': {'kind': 'dgd', 'max_age': 5}}
    """
    before = options_class(raw)
    for key, value in settings.items():
        put(raw, key, value, f"{where}{key}")
    given = flat(raw)
    known, known_before = keys_of(options_class(raw)), keys_of(before)
    replaced = keys_replaced_by(given, settings.keys())

    def is_dropped(name: str) -> bool:
        if name in settings:
            return False
        if name in replaced:
            return True
        if name == "model.search":
            return any(key in settings for key in PENALTIES)
        if name == "model.l2" and settings.get("model.search"):
            return True
        if name in NODE_KEYS and settings.keys() & {"method.kind", "placement.kind"} and not _follows_nodes(raw):
            return True
        if name.startswith("model.arguments."):
            return "model.kind" in settings and not has_own_model(raw)
        if name in ("model.guessed", "model.checksum"):
            return "model.kind" in settings
        if name == "method.momentum" and _kind(raw) in ("allreduce", "choco"):  # elsewhere it has another meaning
            return before not in [method_class(kind).options for kind in ("allreduce", "choco", "goco")]
        if name == "method.tolerance" and given[name] == AUTO:
            return before is method_class(EXACT).options and _kind(raw) != EXACT
        if name not in known:
            return name in known_before
        if "method.kind" in settings and not has_effect(name, given[name], _kind(raw)):
            return True
        needed = known[name].needs_key
        return needed is not None and needed in settings and given[needed] not in known[name].needs_values

    dropped = [name for name in given if is_dropped(name)]
    for name in dropped:
        *tables, last = name.split(".")
        del functools.reduce(operator.getitem, tables, raw)[last]
    return dropped


def _with_store(raw: dict[str, Any]) -> dict[str, Any]:
    """Fill in the keys of ``[data]`` that a shard store has fixed."""
    data = raw.get("data", {})
    source = data.get("source") if isinstance(data, dict) else None
    if not isinstance(source, str) or source in NO_PATHS or not is_store(source):
        return raw
    manifest = read_manifest(source)
    return {**raw, "data": {"dtype": manifest.dtype, **manifest.cut, **data}}


def put(raw: dict[str, Any], key: str, value: Any, where: str) -> None:
    """Set a key with dots in the tables of an experiment; ``where`` begins an error.

    Examples
    --------
    >>> raw = {"rounds": 5}
    >>> put(raw, "method.kind", "dgd", "--set method.kind")
    >>> raw
    {'rounds': 5, 'method': {'kind': 'dgd'}}
    """
    *tables, last = key.split(".")
    if len(tables) >= MAX_NESTING:
        raise too_deep(where[:60])
    for table in tables:
        inner = raw.setdefault(table, {})
        if not isinstance(inner, dict):
            raise InputError(f"{where}: {table!r} is a value, not a table.")
        raw = inner
    raw[last] = value


def resolve_paths(raw: dict[str, Any], base: Path, of_command: Container[str] = ()) -> None:
    """Look for relative paths in the current directory, and in that of the experiment file.

    If both have the path, the keys ``of_command`` mean the first, and the file of a model is the second.

    Raises
    ------
    InputError
        If another key names different files in the two directories.
    """
    if has_own_model(raw):
        file, _, function = raw["model"]["kind"].rpartition(":")
        if os.path.isfile(base / file):  # noqa: PTH113
            raw["model"]["kind"] = f"{base / file}:{function}"
    for section, key in (("data", "source"), ("data", "target"), ("simulate", "trace"), ("topology", "matrix")):
        table = raw.get(section)
        value = table.get(key) if isinstance(table, dict) else None
        is_of_file = f"{section}.{key}" not in of_command
        if key == "source" and isinstance(value, str) and is_of_file and base.resolve() != Path.cwd():
            check_not_hidden(value, base)
        if not isinstance(value, str) or value in NO_PATHS or (key == "target" and not value.endswith(".npy")):
            continue
        path, name = split_source(value) if key == "source" else (value, None)
        # os.path: a name that is too long for a file is no error here.
        here, there = (
            {os.path.realpath(found) for found in ([one] if os.path.exists(one) else matches(one))}  # noqa: PTH110
            for one in (path, str(base / path))
        )
        if here and there and here != there and is_of_file:
            raise InputError(
                f"{section}.{key} = {value!r} names both {str(Path(path).absolute())!r} and "
                f"{str((base / path).absolute())!r}. Write the one that you mean."
            )
        if there and not here:
            raw[section][key] = str(base / path) + ("" if name is None else f":{name}")


def options_class(raw: dict[str, Any]) -> type[MethodOptions]:
    """Return the class of the options that ``[method]`` may have in the tables of an experiment.

    Raises
    ------
    InputError
        If there is no such method.
    """
    return method_class(_kind(raw)).options


def _kind(raw: dict[str, Any]) -> str:
    """Return the method in the tables of an experiment, or the default one."""
    for name in ("method", "inject", "stop", "checkpoint"):
        if not isinstance(raw.get(name, {}), dict):
            raise InputError(f"{name} must be a table. Got {raw[name]!r}.")
    kind = raw.get("method", {}).get("kind", default_method(raw)[0])
    if not isinstance(kind, str):
        raise InputError(f"method.kind must be a text. Got {kind!r}.")
    return kind


def _follows_nodes(raw: dict[str, Any]) -> bool:
    """Return whether the holders of the shards depend on the nodes, by the tables of an experiment."""
    return follows_nodes(_kind(raw), flat(raw).get("placement.kind", PlacementConfig().kind))


def refuse_unknown_keys(raw: dict[str, Any], options: Sequence[type[MethodOptions]]) -> None:
    """Refuse an experiment with an unknown key.

    Parameters
    ----------
    raw : dict
        Its tables.
    options : sequence of type
        The classes of options that ``[method]`` may have.

    Raises
    ------
    InputError
        With similar keys, or with the methods that have this option.
    """
    _refuse_unknown(given_experiment(raw, ""), [RunConfig], "", options)


@functools.cache
def _type_hints(table: type[Table]) -> dict[str, Any]:
    """Return the types of a table's keys; computing them takes a millisecond, and sweeps read many experiments."""
    return get_type_hints(table)


def _refuse_unknown(
    raw: dict[str, Any], tables: Sequence[type[Table]], prefix: str, options: Sequence[type[MethodOptions]]
) -> None:
    types = {name: hint for table in tables for name, hint in _type_hints(table).items()}
    for key, value in raw.items():
        if key not in types:
            raise _unknown_key(str(key), prefix, [name for name in types if prefix + name not in RECORDED_KEYS])
        inner = types[key]
        if isinstance(inner, type) and issubclass(inner, Table):
            if not isinstance(value, dict):
                raise InputError(f"{prefix + key} must be a table. Got {value!r}.")
            _refuse_unknown(value, options if inner is MethodOptions else [inner], f"{prefix}{key}.", options)


def _unknown_key(key: str, prefix: str, known: list[str]) -> InputError:
    if prefix == "method.":
        kinds = [kind for kind in method_kinds() if key in method_class(kind).options.__struct_fields__]
        if kinds:
            return InputError(
                f"method.{key} is no option of this method. These have it: {', '.join(kinds)}. Leave it out, or change "
                "method.kind."
            )
    near = difflib.get_close_matches(key, known, n=3, cutoff=0.5)
    where = f"in [{prefix[:-1]}]" if prefix else "at the top level"
    advice = f"Did you mean {' or '.join(near)}?" if near else f"Known keys: {', '.join(known)}."
    return InputError(f"Unknown key {prefix + key!r} {where}. {advice}")


def _check_goes_with(name: str, key: Key, config: RunConfig) -> None:
    """Refuse a key that does not exist with the value of another one."""
    if key.needs_key is None:
        return
    value = value_of(config, key.needs_key)
    if value not in key.needs_values:
        values = " or ".join(map(repr, key.needs_values))
        raise InputError(
            f"{name} goes with {key.needs_key} = {values}. Got {key.needs_key} = {value!r}. Set {key.needs_key} "
            f"{'to one of these' if key.needs_values[1:] else f'= {values}'}, or leave {name} out."
        )


_WORDS = {
    "int": "a whole number",
    "float": "a number",
    "str": "a text",
    "bool": "true or false",
    "array": "a list",
    "object": "a table",
    "null": "nothing",
}


def _convert[T: Table](tables: dict[str, Any], kind: type[T], prefix: str = "") -> T:
    """Convert tables to their class."""
    try:
        return msgspec.convert(tables, kind)
    except msgspec.ValidationError as error:
        raise InputError(prefix + _explain(str(error), tables, kind)) from None


def _explain(message: str, tables: dict[str, Any], kind: type[Table]) -> str:
    """Return an error of msgspec with parameter, rule and value."""
    found = re.fullmatch(r"(.*?)(?: - at `\$\.?(.*?)`)?", message, re.DOTALL)
    assert found is not None  # the pattern matches any text
    rule, where = found[1], found[2] or "experiment"
    value: Any = tables
    hint: Any = kind
    for key in re.findall(r"[^.\[\]]+", where):
        if isinstance(value, dict):
            value = value.get(key)
            table = get_args(hint)[0] if get_origin(hint) is Annotated else hint
            hint = get_type_hints(table, include_extras=True).get(key) if isinstance(table, type) else hint
        elif isinstance(value, list) and key.isdigit():
            value = value[int(key)]
    expected = re.match(r"Expected `([^`]*)`, got|Expected `([^`]*)` of length (\d+)", rule)
    if expected:
        names = [_WORDS.get(name.strip(), name.strip()) for name in (expected[1] or expected[2]).split("|")]
        rule = "must be " + " or ".join(name for name in names if name != "nothing")
        rule += f" of length {expected[3]}" if expected[3] else ""
    else:
        rule = f"must be {allowed(hint)}"
    return f"{where} {rule}. Got {reprlib.repr(value) if isinstance(value, list) else repr(value)}."


def flat(tables: dict[str, Any], prefix: str = "") -> dict[str, Any]:
    """Return nested tables as one table, whose keys have dots.

    Examples
    --------
    >>> flat({"seed": 1, "data": {"shards": 4}})
    {'seed': 1, 'data.shards': 4}
    """
    found: dict[str, Any] = {}
    for key, value in tables.items():
        is_table = isinstance(value, dict) and key not in ("missing", "bins", "n_categories")  # their keys are columns
        found |= flat(value, f"{prefix}{key}.") if is_table else {f"{prefix}{key}": value}
    return found
