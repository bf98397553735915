"""The arguments ``offset`` and ``exposure`` of the linear models: numbers for each row, or the name of a column."""

from collections.abc import Container, Mapping
from dataclasses import dataclass
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError, InputError

Roles = dict[str, str | None]
"""For ``'offset'`` and ``'exposure'``, if a model has them: the name of the column, or None if they were numbers."""


@dataclass(frozen=True, eq=False)
class RowOffsets:
    """The arguments as the user has given them."""

    offset: Any = None
    exposure: Any = None

    @property
    def roles(self) -> Roles:
        """The arguments that are given."""
        given = {role: value for role, value in vars(self).items() if value is not None}
        return {role: str(value) if isinstance(value, str) else None for role, value in given.items()}

    @property
    def names(self) -> dict[str, str]:
        """The arguments that are names of columns."""
        return {role: name for role, name in self.roles.items() if name is not None}

    def description(self) -> str:
        """Return the arguments in words, which must be the same on all ranks."""
        words = [f"numbers as {role}" if name is None else f"{role} = {name!r}" for role, name in self.roles.items()]
        return " and ".join(words) or "no offset or exposure"

    def without_columns(self, x: Any, features: Container[str] = ()) -> Any:
        """Return a frame without the named columns, unless they are ``features`` too."""
        for role, name in self.names.items():
            if name not in column_names(x):
                raise ArgumentError(f"X must be a frame with the column {name!r} as {role}. Or give numbers as {role}.")
        return without(x, [name for name in self.names.values() if name not in features])

    def total(self, x: Any, n_rows: int, model: Any) -> Array | None:
        """Return the offset plus the logarithm of the exposure of each row. Exposure 0 gives minus infinity."""
        parts = [_numbers(role, getattr(self, role), n_rows) for role, name in self.roles.items() if name is None]
        if self.names and n_rows:
            from msgspec.structs import replace

            from goco_mpi.data.tables.encoding import Encoding
            from goco_mpi.data.tables.frames import offsets_of

            named = replace(getattr(model, "encoding_", Encoding(())), **dict.fromkeys(vars(self)) | self.names)
            try:
                parts.append(np.asarray(offsets_of(x, named)))
            except InputError as error:
                raise ArgumentError(str(error)) from None
        return sum(parts, np.zeros(n_rows)) if self.roles else None

    def for_model(self, trained: Roles, x: Any) -> RowOffsets:
        """Return these arguments for new rows, with the columns of the training in the place of those left out."""
        found = dict(vars(self))
        for role, value in vars(self).items():
            if value is not None and role not in trained:
                raise ArgumentError(f"{role} needs a model that was fitted with one. Leave it out.")
            if value is None and role in trained:
                if (name := trained[role]) is None or name not in column_names(x):
                    column = "" if name is None else f", or a frame with the column {name!r}"
                    neutral = "For rates, give exposure=1" if role == "exposure" else "To leave it out, give offset=0"
                    raise ArgumentError(f"This model needs the argument {role}, as in training{column}. {neutral}.")
                found[role] = name
        return RowOffsets(**found)


NO_OFFSETS = RowOffsets()


def named_roles(model: Any) -> Roles:
    """Return the roles for which the encoding of a model has a column."""
    encoding = getattr(model, "encoding_", None)
    return {} if encoding is None else RowOffsets(encoding.offset, encoding.exposure).roles


def take_roles(model: Any, roles: Roles) -> None:
    """Set ``offsets_`` of a model, or remove it."""
    vars(model).pop("offsets_", None)
    if roles:
        model.offsets_ = roles


def column_names(x: Any) -> list[Any]:
    """Return the labels of the columns of a frame, and none for an array."""
    return list(getattr(x, "column_names", getattr(x, "columns", ())))


def without(x: Any, names: list[str]) -> Any:
    """Return a frame without some columns."""
    if not names:
        return x
    if set(column_names(x)) <= set(names):
        raise ArgumentError(f"X must have a column of features beside {' and '.join(map(repr, names))}.")
    if hasattr(x, "iloc"):
        return x.drop(columns=names)
    return x.select([name for name in column_names(x) if name not in names])


def as_keys(arguments: Mapping[str, Any], given: Mapping[str, Any]) -> dict[str, Any]:
    """Return arguments that name columns as further keys of ``[data]``, for a source that has the ``given`` ones."""
    for role, name in arguments.items():
        if not isinstance(name, str):
            raise ArgumentError(f"{role} must be the name of a column if X is the path of a file.")
        if given.get(role, name) != name:
            raise ArgumentError(f"{role} is given twice, as {name!r} and as {given[role]!r}. Leave one out.")
    return dict(arguments)


def _numbers(role: str, given: Any, n_rows: int) -> Array:
    try:
        values = np.asarray(given, np.float64)
    except TypeError, ValueError:
        raise ArgumentError(f"{role} must be numbers without missing values, or the name of a column.") from None
    if values.shape not in ((), (n_rows,)):
        raise ArgumentError(f"{role} must have one number for each of {n_rows} samples. Got shape {values.shape}.")
    is_valid = np.isfinite(values) & ((values >= 0.0) | (role == "offset"))
    if not is_valid.all():
        rule = "finite numbers" + " that are not negative" * (role == "exposure")
        raise ArgumentError(f"{role} must have {rule}. Got {values[~is_valid][0]}.")
    with np.errstate(divide="ignore"):
        return values if role == "offset" else np.log(values)


def without_unexposed(targets: Array, weights: Array, offsets: Array | None) -> tuple[Array, Array | None]:
    """Return the weights and offsets with which rows of exposure 0 do not count."""
    if offsets is None or not (is_unexposed := np.isneginf(offsets)).any():
        return weights, offsets
    if (wrong := is_unexposed & (weights > 0.0) & (targets != 0.0)).any():
        raise ArgumentError(
            f"exposure must be above 0 unless the target is 0. Got 0 for sample {wrong.argmax()}. Correct or remove "
            "such rows."
        )
    return np.where(is_unexposed, 0.0, weights), np.where(is_unexposed, 0.0, offsets)


def with_offset_features(steps: Any, roles: Roles) -> Any:
    """Return a pipeline of columns and a model, with the offset and the log of the exposure as last features."""
    import pandas as pd
    import scipy.sparse as sp
    from sklearn.compose import ColumnTransformer
    from sklearn.pipeline import FeatureUnion, Pipeline
    from sklearn.preprocessing import FunctionTransformer

    functions = {"offset": None, "exposure": np.log}
    offsets = ColumnTransformer(
        [(role, FunctionTransformer(functions[role], validate=True), [name]) for role, name in roles.items()]
    ).fit(pd.DataFrame({name: [1.0] for name in roles.values()}))
    columns, model = steps["columns"], steps["model"]
    table = model.coef_.toarray() if sp.issparse(model.coef_) else model.coef_
    model.coef_ = np.concatenate([table, np.ones((*table.shape[:-1], len(roles)), table.dtype)], axis=-1)
    model.n_features_in_ += len(roles)
    return Pipeline([("columns", FeatureUnion([("features", columns), ("offsets", offsets)])), ("model", model)])
