"""Convert the state of a run to JSON and named arrays, and restore it.

A state consists of objects of the folders that have no input or output, containers, numbers and arrays. Anything
else is refused, when writing and when reading. Restoring an object sets its attributes and runs none of its code, so
that a forged checkpoint cannot run a program. An object or array that is referenced twice is restored as one object; a
container is copied for each reference.

Only the version of goco that has written a state restores its objects. Other versions read the `portable_part`.
"""

import importlib
import json
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np
from numpy.typing import NDArray

NOT_SAVED = ("WorkerContext", "Codec", "Computation", "HeldShares")
"""Classes of constant objects that follow from the experiment: `restore` takes one of each from a new state.

They are given by name, so that ranks import the codecs only if their method uses them."""
_PACKAGES = tuple(f"goco_mpi.{name}." for name in ("core", "linear", "pieces", "protocol", "exact_sums.rules"))
_PLAIN = (bool, int, float, str, type(None))
_CONTAINERS: dict[type, str] = {list: "list", tuple: "tuple", deque: "deque"}


def flatten(root: object) -> tuple[str, dict[str, NDArray[Any]]]:
    """Convert an object to JSON and copies of its arrays, by name.

    Raises
    ------
    TypeError
        If it contains an object of another package.

    Examples
    --------
    >>> text, arrays = flatten({"round": 3, "params": np.ones(2)})
    >>> text, arrays
    ('{"dict": [["round", 3], ["params", {"array": "0"}]]}', {'0': array([1., 1.])})
    >>> restore(text, arrays)["round"]
    3
    """
    encoder = _Encoder()
    return json.dumps(encoder.node(root)), encoder.arrays


def restore(text: str, arrays: Mapping[str, NDArray[Any]], like: object = None) -> Any:
    """Restore an object from the ``text`` and ``arrays`` that `flatten` returned.

    Parameters
    ----------
    text : str
    arrays : mapping of str to ndarray
        They become part of the object, without a copy.
    like : object
        A new state of the same experiment, from which objects of the types ``NOT_SAVED`` are taken.

    Raises
    ------
    ValueError
        If the text was not written by `flatten`, an array is missing, or ``like`` lacks an object that was not saved.
    """
    try:
        return _Decoder(arrays, {_kind(found): found for found in _not_saved(like, set())}).value(json.loads(text))
    except (KeyError, TypeError, AttributeError, ImportError, IndexError) as error:
        raise ValueError(f"this version of goco_mpi cannot read the state ({error})") from None


def portable_part(text: str, arrays: Mapping[str, NDArray[Any]]) -> dict[str, Any]:
    """Restore those entries of a flattened dict that have no objects.

    Examples
    --------
    >>> from goco_mpi.protocol.counters import RunCounts
    >>> portable_part(*flatten({"round": 3, "counts": [RunCounts()]}))
    {'round': 3}
    """
    decoder = _Decoder(arrays, {})
    return {key: decoder.value(node) for key, node in json.loads(text)["dict"] if not _has_objects(node)}


def _has_objects(node: Any) -> bool:
    if isinstance(node, dict):
        return not node.keys().isdisjoint(("object", "reference", "not_saved")) or _has_objects(list(node.values()))
    return isinstance(node, list) and any(map(_has_objects, node))


def _kind(value: object) -> str:
    """Return the class of ``NOT_SAVED`` to which an object belongs; empty if there is none."""
    names = (kind.__name__ for kind in type(value).__mro__ if kind.__module__.startswith(_PACKAGES))
    return next((name for name in names if name in NOT_SAVED), "")


def _attributes(value: object) -> dict[str, Any]:
    """Return the attributes of an object, with or without ``__slots__``."""
    if hasattr(value, "__dict__"):
        return vars(value)
    names = [name for kind in type(value).__mro__ for name in getattr(kind, "__slots__", ())]
    return {name: getattr(value, name) for name in names}


def _not_saved(value: object, seen: set[int]) -> Iterator[object]:
    """Yield all objects of the types ``NOT_SAVED`` in a state."""
    if id(value) in seen or isinstance(value, (*_PLAIN, np.ndarray, np.generic)):
        return
    seen.add(id(value))
    if _kind(value):
        yield value
        return
    parts: Iterable[object]
    if isinstance(value, list | tuple | deque):
        parts = value
    else:
        parts = value.values() if isinstance(value, Mapping) else _attributes(value).values()
    for part in parts:
        yield from _not_saved(part, seen)


class _Encoder:
    """Converts objects to JSON nodes and collects their arrays."""

    def __init__(self) -> None:
        self.arrays: dict[str, NDArray[Any]] = {}
        self._known: dict[int, tuple[dict[str, Any], object]] = {}

    def node(self, value: Any) -> Any:
        if type(value) in _PLAIN:
            return value
        if id(value) in self._known:
            return self._known[id(value)][0]
        if _kind(value):
            return {"not_saved": _kind(value)}
        if isinstance(value, np.ndarray | np.generic):
            name = str(len(self.arrays))
            self.arrays[name] = np.array(value)
            return self._remember(value, {"array" if isinstance(value, np.ndarray) else "scalar": name})
        if type(value) is dict:
            return {"dict": [[self.node(key), self.node(item)] for key, item in value.items()]}
        if type(value) in _CONTAINERS:
            node: dict[str, Any] = {_CONTAINERS[type(value)]: [self.node(item) for item in value]}
            return {**node, "maxlen": value.maxlen} if isinstance(value, deque) else node
        kind = type(value)
        if not kind.__module__.startswith(_PACKAGES):
            raise TypeError(f"{kind.__module__}.{kind.__qualname__} cannot be saved in a checkpoint")
        name = f"{kind.__module__}:{kind.__qualname__}"
        number = len(self._known)
        self._remember(value, {"reference": number})
        return {
            "object": number,
            "class": name,
            "attributes": [[k, self.node(v)] for k, v in _attributes(value).items()],
        }

    def _remember(self, value: object, node: dict[str, Any]) -> dict[str, Any]:
        self._known[id(value)] = node, value  # a reference, so that its id stays unique
        return node


class _Decoder:
    """Restores objects from JSON nodes."""

    def __init__(self, arrays: Mapping[str, NDArray[Any]], not_saved: Mapping[str, object]) -> None:
        self._arrays = arrays
        self._not_saved = not_saved
        self._built: dict[int, object] = {}

    def value(self, node: Any) -> Any:
        if not isinstance(node, dict):
            return node
        kind = next(iter(node), "")
        content = node[kind]
        match kind:
            case "array":
                return self._arrays[content]
            case "scalar":
                return self._arrays[content][()]
            case "dict":
                return {self.value(key): self.value(item) for key, item in content}
            case "list":
                return [self.value(item) for item in content]
            case "tuple":
                return tuple(self.value(item) for item in content)
            case "deque":
                return deque((self.value(item) for item in content), node["maxlen"])
            case "not_saved":
                return self._not_saved[content]
            case "reference":
                return self._built[content]
            case "object":
                built = self._built[content] = object.__new__(_class(node["class"]))
                for name, item in node["attributes"]:
                    object.__setattr__(built, name, self.value(item))
                return built
        raise ValueError(f"the state has an unknown kind of node: {kind!r}")


def _class(name: str) -> type[Any]:
    """Return a class of the packages that may be saved, by its name ``module:qualname``."""
    module, _, qualname = name.partition(":")
    found = getattr(importlib.import_module(module), qualname) if module.startswith(_PACKAGES) else None
    if not isinstance(found, type) or found.__module__ != module:
        raise ValueError(f"the state has an object of {name!r}, which may not be in a checkpoint")
    return found
