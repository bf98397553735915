"""The keys with which a method converges on a built-in model, if the experiment gives no learning rate."""

from typing import Any

from goco_mpi.config.data_source import SYNTHETIC
from goco_mpi.config.families import family_of
from goco_mpi.config.families.base import SCALING
from goco_mpi.core.methods import is_outside_method, method_class
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE


def with_converging_keys(tables: dict[str, Any], kind: str) -> dict[str, Any]:
    """Return the tables of an experiment with these keys, which ``decided`` then lists.

    Examples
    --------
    >>> with_converging_keys({"data": {"source": "t.csv"}}, "goco")["method"]
    {'preconditioned': True, 'control_variates': True, 'average': True, 'tolerance': 0.03}
    >>> with_converging_keys({"data": {"source": "t.csv"}, "method": {"learning_rate": 0.1}}, "goco")["method"]
    {'learning_rate': 0.1}
    """
    data, options, stop = (tables.get(name, {}) for name in ("data", "method", "stop"))
    has_rows = isinstance(data, dict) and isinstance(data.get("source"), str)  # a model of the user has none
    is_plain = options.get("learning_rate") is not None or "preconditioned" in options or stop.get("gradient_norm")
    if is_plain or not (has_rows and data["source"]) or is_outside_method(kind):
        return tables
    found = {**tables, "data": dict(data), "method": dict(options)}
    decided = list(tables.get("decided", ()))
    for key, value in _converging_keys(kind, ends_at_loss=stop.get("target_loss") is not None).items():
        table, _, name = key.partition(".")
        is_needless = key not in family_of(kind).converging_keys or (key == SCALING and data["source"] in SYNTHETIC)
        if not (name in found[table] or is_needless):
            found[table][name] = value
            decided.append(key)
    return found | {"decided": sorted(decided)}


def _converging_keys(kind: str, ends_at_loss: bool) -> dict[str, Any]:
    method = method_class(kind)
    if "preconditioned" not in method.options.__struct_fields__:
        return {SCALING: True}
    found: dict[str, Any] = {"method.preconditioned": True}
    if not method.reaches_optimum:
        found["method.control_variates"] = True
    if not (ends_at_loss or method.reaches_optimum):
        found["method.average"] = True
    if not ends_at_loss:
        found["method.tolerance"] = DEFAULT_TOLERANCE
    if "compression" in method.options.__struct_fields__:  # messages are compressed in the units of the features
        found[SCALING] = True
    return found
