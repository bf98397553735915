"""All keys of an experiment file as one list, with what their types say."""

import functools
from dataclasses import dataclass
from typing import Any, Literal, get_args, get_origin, get_type_hints

import msgspec

from goco_mpi.config.schema import MethodOptions, RunConfig
from goco_mpi.core.table import AUTO, FINITE, Auto, Table

RECORDED_KEYS = ("data.reader_options", "decided")
"""Keys that only records have. The manual, completion and reports leave them out."""


@dataclass(frozen=True)
class Key:
    """A key of the experiment file.

    Attributes
    ----------
    type : type
        With its annotations.
    default : object
    needs_key : str or None
        The key that this one depends on.
    needs_values : tuple of str
        The values of that key for which this one exists.
    """

    type: Any
    default: Any
    needs_key: str | None
    needs_values: tuple[str, ...]


@functools.cache
def keys_of(options: type[MethodOptions]) -> dict[str, Key]:
    """Return all keys by their names with dots, for a method with these options.

    Examples
    --------
    >>> key = keys_of(MethodOptions)["topology.degree"]
    >>> key.default, key.needs_key, key.needs_values
    (4, 'topology.kind', ('random_regular',))
    """
    return _keys(RunConfig, "", (None, ()), options)


def _keys(
    table: type[Table], prefix: str, condition: tuple[str | None, tuple[str, ...]], options: type[MethodOptions]
) -> dict[str, Key]:
    found: dict[str, Key] = {}
    hints, plain = get_type_hints(table, include_extras=True), get_type_hints(table)
    for field in msgspec.structs.fields(table):
        name, kind = prefix + field.name, options if prefix + field.name == "method" else plain[field.name]
        own = _annotation(hints[field.name], "only_with") or condition
        if isinstance(kind, type) and issubclass(kind, Table):
            found |= _keys(kind, f"{name}.", own, options)
        elif name not in RECORDED_KEYS:
            found[name] = Key(hints[field.name], field.default, *own)
    return found


def value_of(config: RunConfig, name: str) -> Any:
    """Return the value of a key by its name with dots."""
    return functools.reduce(getattr, name.split("."), config)


def metas(hint: Any) -> list[msgspec.Meta]:
    """Return the annotations of a type and of its parts."""
    own = [meta for meta in getattr(hint, "__metadata__", ()) if isinstance(meta, msgspec.Meta)]
    return own + [meta for part in get_args(hint) for meta in metas(part)]


def _annotation(hint: Any, name: str) -> Any:
    """Return the entry ``name`` of a type's annotations (`goco_mpi.core.table`); None without one."""
    return next((meta.extra[name] for meta in metas(hint) if meta.extra and name in meta.extra), None)


def names_in(hint: Any) -> tuple[Any, ...]:
    """Return the values that a type lists; none if it does not."""
    if values := _annotation(hint, "values"):
        return tuple(values)
    if get_origin(hint) is Literal:
        return get_args(hint)
    return next((names for part in get_args(hint) if (names := names_in(part))), ())


def allowed(hint: Any) -> str:
    """Return which values a type allows, in words.

    Examples
    --------
    >>> from typing import Annotated
    >>> allowed(Annotated[float, msgspec.Meta(ge=0.0, lt=1.0)]), allowed(Literal[2, 4])
    ('at least 0 and below 1', 'one of 2, 4')
    """
    if names := names_in(hint):
        of_bool = ("true", "false") if bool in get_args(hint) else ()
        return f"one of {', '.join(map(str, (*of_bool, *names)))}"
    bounds = []
    for meta in metas(hint):
        limits = (("above", meta.gt), ("at least", meta.ge), ("below", meta.lt), ("at most", meta.le))
        bounds += [
            "finite" if abs(limit) == FINITE else f"{word} {limit if isinstance(limit, int) else f'{limit:g}'}"
            for word, limit in limits
            if limit is not None
        ]
    return " and ".join(dict.fromkeys(bounds)) + f", or {AUTO!r}" * (Auto in get_args(hint))
