"""A first look at data for which there is no experiment yet: the target, the kind of model, and the scaling."""

from __future__ import annotations

import re
from dataclasses import dataclass

import numpy as np

from goco_mpi.config.data_source import NO_PATHS
from goco_mpi.core.objectives import LeastSquares, Logistic, Softmax
from goco_mpi.data.readers import format_of, keys_of_source, open_source
from goco_mpi.data.readers.arrow_tables import column_names

TARGETS = ("target", "label", "class", "y", "outcome")
"""Names of columns that are taken for the target, in this order; otherwise the last column."""
IDENTIFIER = re.compile(r"(?i:(.*[_ ])?id|index|unnamed: 0|)|.*[a-z]I[dD]")
"""Names of columns that probably number the rows, such as ``id``, ``customer_id`` or ``PassengerId``."""
MAX_CLASSES = 100
"""Whole numbers with more different values are taken for quantities."""
SAMPLED_ROWS = 10_000
SCALE_RATIO = 10.0
"""Ratio of the sizes of two features from which scaling is recommended."""


@dataclass(frozen=True)
class FirstLook:
    """The result of a first look at data.

    Attributes
    ----------
    target : str or None
        Value for ``data.target``; None if the format needs none.
    model : str
        Value for ``model.kind``.
    classes : tuple of str
        The different labels; empty for a regression.
    n_samples, n_features : int
    has_test : bool
        Whether the source itself has test rows, as a shard store.
    scales_differ : bool
        Whether the features have very different sizes.
    identifiers : tuple of str
        Features whose names suggest that they only number the rows.
    """

    target: str | None
    model: str
    classes: tuple[str, ...]
    n_samples: int
    n_features: int
    has_test: bool
    scales_differ: bool
    identifiers: tuple[str, ...]


def look_at(source: str, target: str | None) -> FirstLook:
    """Examine the data that ``source`` names.

    Raises
    ------
    InputError
        If they cannot be read.
    """
    config = keys_of_source(source, target)
    kind = None if source in NO_PATHS else format_of(config)
    if target is None and kind in ("csv", "parquet"):
        names = column_names(source, kind)
        by_name = {name.lower(): name for name in names}
        target = next((by_name[name] for name in TARGETS if name in by_name), names[-1])
        config = keys_of_source(source, target)
    with open_source(config, 0) as samples:
        targets = samples.targets(0, samples.n_samples)
        values = np.unique(targets)
        labels = samples.words if samples.words is not None else values
        is_classification = samples.words is not None or (
            len(values) <= min(MAX_CLASSES, max(2, samples.n_samples // 10))
            and bool((values == np.round(values)).all())
        )
        some = samples.features(0, min(SAMPLED_ROWS, samples.n_samples))
        sizes = abs(some).max(axis=0).toarray().ravel() if samples.sparse else some.std(axis=0)
        sizes = sizes[sizes > 0]
        model = LeastSquares.name
        if is_classification:
            model = Logistic.name if len(labels) == 2 else Softmax.name
        names = [label if isinstance(label, str) else f"{label:g}" for label in labels.tolist()]
        return FirstLook(
            target,
            model,
            tuple(names) if is_classification else (),
            samples.n_samples,
            samples.n_features,
            samples.split is not None,
            bool(sizes.size and sizes.max() > SCALE_RATIO * sizes.min()),
            tuple(filter(IDENTIFIER.fullmatch, samples.feature_names or ())),
        )
