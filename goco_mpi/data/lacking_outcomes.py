"""Name the values without events in a warning, and prepare the model for them; see `goco_mpi.linear.without_events`."""

from dataclasses import replace
from typing import TYPE_CHECKING

import numpy as np
from msgspec import structs
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.without_events import lacking

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding

MAX_NAMED = 5


def examined(prepared: Preparation, counts: Array, intercept: bool, has_errors: bool) -> Preparation:
    """Return the preparation with a warning and the counts of its categories, if some value lacks an outcome.

    A gap in a column of 0 and 1 gets the mean, and so a part of an infinite coefficient. If training had no gaps there,
    the encoding now fills them with the value that has all outcomes.

    Parameters
    ----------
    prepared : Preparation
    counts : ndarray
        The `goco_mpi.linear.without_events.value_counts` of all training rows, before any scaling.
    intercept : bool
        Whether the model has one. Otherwise a new value has no usual output.
    has_errors : bool
        Standard errors allow no penalty, so that the warning does not advise one.
    """
    is_regression, seen = prepared.labels is None, counts[0, -1] > 0.0
    if is_regression and not seen[1]:
        return replace(prepared, warning=np.array("No training row has a target above 0, so that all rates tend to 0."))
    if not (is_regression or seen.all()):  # the solver warns of a class without weight
        return prepared
    ones, others = counts[0, :-1], (counts[1] - counts[0])[:-1]
    by_value = np.stack([counts[1, -1] - counts[1, :-1], ones], axis=1)
    lacks = lacking(by_value.reshape(-1, len(seen)), is_regression).reshape(by_value.shape)
    if not lacks.any():
        return prepared
    encoding, is_binary = None, ~others.any(axis=1)
    n_dense = len(ones)
    if prepared.encoding is not None:
        from goco_mpi.data.tables.encoding import Encoding

        encoding = Encoding.from_array(prepared.encoding)
        n_dense, with_gaps = encoding.starts[0], [k for k, one in enumerate(encoding.numeric) if one.has_gaps]
        is_binary[with_gaps] |= (others[with_gaps] == ones[len(encoding.numeric) : n_dense]).all(axis=1)
    is_lacking = lacks.any(axis=2) & is_binary[:, None]
    is_lacking[n_dense:, 0] = False  # the rows of the other categories are named by those
    if not is_lacking.any():
        return prepared
    features, values = np.nonzero(is_lacking)
    sizes = by_value[features, values].sum(axis=1)
    named = []
    for place in np.argsort(-sizes, kind="stable")[:MAX_NAMED].tolist():
        feature, value, size = int(features[place]), int(values[place]), int(sizes[place])
        outcome = ""
        if prepared.labels is not None:
            label = prepared.labels.tolist()[lacks[feature, value].argmax()]
            outcome = f", none of class {label:g}" if isinstance(label, float) else f", none of class {label!r}"
        named.append(f"{_name(prepared, encoding, feature, value)} ({size} row{'s' * (size > 1)}{outcome})")
    more = f", and {len(sizes) - MAX_NAMED} more" * (len(sizes) > MAX_NAMED)
    subject, result = ("have no events", "rate") if is_regression else ("lack a class", "probability")
    text = f"Some values {subject} in the training rows: {', '.join(named)}{more}. Their {result} tends to 0."
    if encoding is not None:
        prepared = replace(
            prepared, encoding=_with_usual_gaps(encoding, is_lacking & ~others.any(axis=1)[:, None]).to_array()
        )
    if encoding is not None and is_lacking[n_dense:].any():
        prepared = replace(prepared, category_counts=ones, category_starts=np.array(encoding.starts))
        is_hash = np.repeat([column.n_hashes > 0 for column in encoding.categorical], np.diff(encoding.starts))
        if is_lacking[n_dense:][is_hash].any():
            text += f" A new value with such a hash also gets a {result} near 0."
        elif intercept:
            text += f" New values get a usual {result}."
    advice = (
        "Merge rare values to get their errors." if has_errors else "Use a stronger L2 penalty, or merge rare values."
    )
    return replace(prepared, warning=np.array(f"{text} {advice}"))


def _name(prepared: Preparation, encoding: Encoding | None, feature: int, value: int) -> str:
    """Return the value of a column for which a feature is 0 or 1."""
    if encoding is None:
        names = prepared.feature_names
        return f"{value} in " + (f"feature {feature}" if names is None else f"column {str(names[feature])!r}")
    if feature < len(encoding.numeric):
        column = encoding.numeric[feature]
        return f"{('false', 'true')[value] if column.kind == 'boolean' else value} in column {column.name!r}"
    if feature < encoding.starts[0]:
        column = [one for one in encoding.numeric if one.has_gaps][feature - len(encoding.numeric)]
        return f"{('any number', 'a missing value')[value]} in column {column.name!r}"
    place = int(np.searchsorted(encoding.starts, feature, side="right")) - 1
    column, position = encoding.categorical[place], feature - encoding.starts[place]
    if column.n_hashes:
        return f"those of hash {position} in column {column.name!r}"
    word = repr(column.words[position][:60]) if column.words[position] else "a missing value"
    return f"{word} in column {column.name!r}"


def _with_usual_gaps(encoding: Encoding, is_lacking: NDArray[np.bool_]) -> Encoding:
    """Return the encoding in which a new gap in a column of 0 and 1 gets the value that lacks no outcome."""
    usual = {
        column.name: float(own[0])
        for column, own in zip(encoding.numeric, is_lacking, strict=False)
        if own[0] != own[1] and not np.isnan(column.mean)
    }
    columns = (structs.replace(one, mean=usual[one.name]) if one.name in usual else one for one in encoding.columns)
    return structs.replace(encoding, columns=tuple(columns))
