"""The encoding of a table as a scikit-learn pipeline for pandas frames, whose pickle does not refer to this package."""

import functools
import re
from collections.abc import Callable
from operator import attrgetter, methodcaller
from typing import Any

import numpy as np
from sklearn.compose import ColumnTransformer
from sklearn.feature_extraction import FeatureHasher
from sklearn.impute import MissingIndicator, SimpleImputer
from sklearn.pipeline import Pipeline, make_pipeline, make_union
from sklearn.preprocessing import FunctionTransformer, OneHotEncoder

from goco_mpi.data.tables import cells
from goco_mpi.data.tables.amounts import replacements
from goco_mpi.data.tables.bins import Bins
from goco_mpi.data.tables.columns import Column
from goco_mpi.data.tables.encoding import Encoding, other_spellings
from goco_mpi.data.tables.pairs import Pair
from goco_mpi.data.tables.table_rows import marked_days, marked_numbers
from goco_mpi.errors import InputError

try:
    import pandas as pd
except ImportError:
    raise InputError("to_sklearn needs pandas for a model that encodes columns: pip install pandas.") from None

Steps = list[Callable[[Any], Any]]
CENTURY_DAYS = 36525


def pipeline(encoding: Encoding, model: Any) -> Pipeline:
    """Return a fitted pipeline of the steps ``columns`` and ``model``, given the model of the encoded features."""
    parts: list[tuple[Column, Steps, Any]] = []
    for column in encoding.numeric:
        imputer = SimpleImputer(strategy="constant", fill_value=column.mean, keep_empty_features=True)
        parts.append((column, _to_numbers(column, encoding), imputer))
    parts += [(column, steps, MissingIndicator(features="all")) for column, steps, _ in parts if column.has_gaps]
    transformers: list[tuple[Any, Any]] = [(_chain(steps, last), column.name) for column, steps, last in parts]
    single = encoding.categorical[: len(encoding.categorical) - len(encoding.pairs)]
    transformers += [_one_hot(column.name, encoding) for column in single]
    transformers += [_one_hot_pair(pair, encoding) for pair in encoding.pairs]
    columns = _side_by_side(transformers)
    columns.fit(pd.DataFrame({column.name: [None] for column in encoding.columns}))  # all parameters are given
    return Pipeline([("columns", columns), ("model", model)])


def _chain(steps: Steps, last: Any, *first: Any) -> Pipeline:
    return make_pipeline(*first, *map(FunctionTransformer, [*steps, methodcaller("reshape", -1, 1)]), last)


def _side_by_side(transformers: list[tuple[Any, Any]]) -> ColumnTransformer:
    return ColumnTransformer([(f"part{place}", *one) for place, one in enumerate(transformers)], sparse_threshold=1.0)


def _encoder(categories: Any) -> OneHotEncoder:
    return OneHotEncoder(categories=[categories], handle_unknown="ignore")


def _one_hot(name: str, encoding: Encoding) -> tuple[Pipeline, str]:
    """Return the transformer of a column of words, or of one with bins."""
    column = encoding.parts[name]
    for bins in (bins for bins in encoding.bins if bins.name == name):
        steps = _to_numbers(next(one for one in encoding.columns if one.name == name), encoding)
        lowest: Steps = [methodcaller("min", axis=1), functools.partial(np.take, bins.nearest)]
        return _chain(lowest, _encoder(np.arange(column.width)), _intervals(bins, steps)), name
    encoder = _encoder(list(column.words))
    if column.n_hashes:
        encoder = FeatureHasher(column.n_hashes, input_type="string", alternate_sign=False)
    return _chain(_to_words(column, encoding), encoder), name


def _intervals(bins: Bins, to_numbers: Steps) -> Any:
    """Return a transformer whose lowest column is `Bins.intervals`. The second has gaps where it does not apply."""
    ways: list[Steps] = [[*to_numbers, functools.partial(np.searchsorted, bins.upper_edges)]]
    if bins.rounding != "never" and (bins.rounded_edges != bins.upper_edges).any():
        steps: Steps
        if bins.rounding == "always":
            steps = [*to_numbers, pd.Series, methodcaller("where", methodcaller("isin", bins.rounded_edges))]
        else:
            steps = [pd.DataFrame, methodcaller("select_dtypes", "float32"), methodcaller("max", axis=1), *to_numbers]
        ways.append([*steps, functools.partial(np.searchsorted, bins.rounded_edges)])
    return make_union(*(_chain(steps, FunctionTransformer()) for steps in ways))


def _one_hot_pair(pair: Pair, encoding: Encoding) -> tuple[Pipeline, list[str]]:
    """Return the transformer of a pair. A key is the sum of one number for each of its two one-hot columns."""
    first, second = (np.arange(encoding.parts[name].width) for name in pair.names)
    numbers = np.concatenate([pair.keys_of(first, np.array(-1)), pair.keys_of(np.array(-1), second)])
    steps = [methodcaller("dot", numbers), *(pair.hashing() if pair.n_hashes else ()), methodcaller("astype", np.int64)]
    parts = _side_by_side([_one_hot(name, encoding) for name in pair.names])
    return _chain(steps, _encoder(np.arange(pair.n_hashes) if pair.n_hashes else pair.keys), parts), list(pair.names)


def _on_text(method: str, *arguments: Any, **options: Any) -> Steps:
    return [attrgetter("str"), methodcaller(method, *arguments, **options)]


def _pattern(marks: tuple[str, ...]) -> str:
    return rf"^\s*(?:{'|'.join(map(re.escape, marks))})\s*$"


def _cleaned(marks: tuple[str, ...]) -> Steps:
    """Return the steps from any column to text, which is empty for a missing value."""
    return [
        methodcaller("astype", "string"),
        methodcaller("fillna", ""),
        *_on_text("strip"),
        *_on_text("replace", _pattern(marks), "", regex=True),
    ]


def _to_words(column: Column, encoding: Encoding) -> Steps:
    steps = [*_cleaned(encoding.plan.word_marks(column)), *_on_text("normalize", "NFC")]
    steps += _on_text("replace", cells.WHOLE_WITH_POINT, r"\1", regex=True)
    if encoding.as_printed:
        for pattern, shorter in cells.SHORTER_TIMES.items():
            steps += _on_text("replace", pattern, shorter, regex=True)
    if encoding.has_plain_spaces:
        steps += _on_text("replace", cells.NO_BREAK_SPACE, " ", regex=True)
    if column.n_digits > 0:
        for length in range(1, column.n_digits):
            steps += _on_text(
                "replace", rf"^([0-9]{{{length}}})$", "0" * (column.n_digits - length) + r"\1", regex=True
            )
    if spellings := other_spellings(column):
        steps.append(methodcaller("replace", spellings))
    return [*steps, methodcaller("to_numpy", object)]


def _to_numbers(column: Column, encoding: Encoding) -> Steps:
    further = encoding.missing + column.missing
    marks, days = cells.NO_NUMBER + further, methodcaller("div", pd.Timedelta(days=1))
    steps: Steps
    gaps = methodcaller("replace", _pattern(marks), np.nan, regex=True)
    if column.kind == "date":
        form = column.date_format
        steps = [gaps]
        steps += [
            functools.partial(pd.to_datetime, format=form, utc=True),
            methodcaller("sub", pd.Timestamp(0, unit="s", tz="UTC")),
            days,
        ]
        if column.first_year != cells.FIRST_YEAR:  # pandas has its own century
            first = (pd.Timestamp(column.first_year, 1, 1) - pd.Timestamp(0)).days
            steps += [methodcaller("sub", first), methodcaller("mod", CENTURY_DAYS), methodcaller("add", first)]
        for start, stop in marked_days(column, further) if encoding.marks_by_value else ():
            steps += [methodcaller("mask", methodcaller("between", start, stop))]
    elif column.kind == "duration":
        steps = [pd.to_timedelta, days]
    elif column.kind == "boolean":
        steps = [*_cleaned(marks), *_on_text("lower"), methodcaller("replace", {"true": "1", "false": "0", "": None})]
    else:
        of_digits = {cells.THOUSANDS[encoding.decimal]: "", ",": "."}
        plain = {r"^\s+|\s+$": ""} | replacements(column.sign) | of_digits if column.sign else {}
        steps = [gaps, *(methodcaller("replace", *one, regex=True) for one in plain.items()), pd.to_numeric]
        if further:
            steps.append(methodcaller("mask", methodcaller("isin", marked_numbers(further, encoding.decimal).tolist())))
    return [*steps, methodcaller("astype", "Float64"), methodcaller("to_numpy", np.float64, na_value=np.nan)]
