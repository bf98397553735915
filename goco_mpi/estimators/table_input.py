"""Files and data frames as the input of an estimator, with the encoding of their columns in ``encoding_``."""

from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from numpy.typing import NDArray
from sklearn.utils.validation import validate_data

from goco_mpi.config.data_source import NO_TARGET
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import DataConfig, builtin
from goco_mpi.config.size_limits import check_nesting
from goco_mpi.core.placement import of_pieces
from goco_mpi.data.first_look import skipping_unlabelled
from goco_mpi.data.load import HeldRows, load_rows, load_without_late
from goco_mpi.data.node_speeds import deal_for_files
from goco_mpi.data.readers import Location, estimated_size, keys_of_source, locate, open_source
from goco_mpi.data.samples import Samples
from goco_mpi.data.source import Source
from goco_mpi.data.split import Split
from goco_mpi.data.tasks import notify
from goco_mpi.errors import ArgumentError, InputError
from goco_mpi.estimators.row_offsets import with_offset_features
from goco_mpi.mpi.membership import own_signs
from goco_mpi.pieces.ranks import Ranks, equal_part
from goco_mpi.record import fit_directory

if TYPE_CHECKING:
    from goco_mpi.data.tables.reading import Identifiers

KEYS_OF_RUNS = ("partition", "shards", "intercept", "test_fraction")


def is_source(features: Any) -> bool:
    """Return whether the argument of ``fit`` is a path, or the keys of ``[data]``."""
    return isinstance(features, str | Path) or (type(features) is dict and "source" in features)


def note_files(model: Any, ranks: Ranks, features: Any) -> None:
    """Name the files of a fit for the probes of the disk."""
    source = features.get("source") if type(features) is dict else features
    if ranks.size > 1:
        own_signs.own.use_files(str(source) if is_source(features) else None, getattr(model, "out", None))


def reader_options(model: Any, ranks: Ranks) -> tuple[ReaderOption, ...]:
    """Return the options with which a fit that continues in ``out`` keeps its columns. Collective."""
    if getattr(model, "out", None) is None:
        return ()
    return ranks.answering().from_root(lambda: fit_directory.reader_options(Path(model.out)))


def load_source(
    model: Any,
    ranks: Ranks,
    source: str | Path | Mapping[str, Any],
    target: str | None,
    is_regression: bool,
    **keys: Any,
) -> tuple[HeldRows, str | None]:
    """Load the pieces that this rank holds from files or a shard store, and describe the model's columns. Collective.

    A table is read as ``goco init`` would choose. The test rows of a shard store are left out.
    With an empty ``target`` the source needs none. ``keys`` are further ones of ``[data]``.

    Returns
    -------
    rows : HeldRows
        If their preparation has labels, the targets are positions in them.
    held_out_by : {'groups', 'time'} or None

    Raises
    ------
    InputError
        If the source cannot be read; on all ranks.
    """
    finders = ranks.answering(is_first_look=True)
    finders.barrier()  # any rank may have written the files

    def find() -> tuple[DataConfig, Location]:
        config = _keys(source, NO_TARGET if target == "" else target, keys)
        return config, locate(config)

    config, location = finders.from_root(find)
    if not (needs_all := getattr(model, "solver", None) == "goco"):
        estimate = partial(estimated_size, config, 0, location)
        ranks.use(deal_for_files(ranks, ranks.holders.equal, location.n_bytes, estimate))
    placement = of_pieces(ranks.holders)
    is_guess = _is_guess(source)
    identifiers: Identifiers = "drop beside words" if is_guess else "keep"

    def divide(opened: Source, readers: Ranks) -> Samples:
        n_rows, n_pieces = opened.n_samples if opened.split is None else opened.split.n_train, ranks.holders.n_pieces
        split = Split(slice(0, n_rows), slice(0, 0), tuple(equal_part(n_rows, k, n_pieces) for k in range(n_pieces)))
        return Samples(split=split, has_fold_keys=bool(config.held_out_by))

    def load_on(readers: Ranks) -> HeldRows:
        with open_source(
            config,
            0,
            readers,
            is_guess=is_guess,
            identifiers=identifiers,
            is_regression=is_regression,
            location=location,
        ) as opened:
            for name, (reason, advice) in opened.unused_columns.items() if readers.root else ():
                keys = " fit takes keys as {'source': PATH, KEY: VALUE}." * bool(advice)
                notify(f"not used as features: {name!r}, as {reason}. {advice}{keys}".strip())
            return load_rows(opened, readers, placement, divide, "separate")

    rows = load_on(ranks) if needs_all else load_without_late(ranks, ranks.holders, location, load_on)
    describe_columns(model, rows.train.features.shape[1], rows.preparation.feature_names, rows.preparation.encoding)
    return rows, config.held_out_by


def _is_guess(source: str | Path | Mapping[str, Any]) -> bool:
    """Return whether the user leaves the choice of rows and columns to the fit."""
    return not isinstance(source, Mapping) or source.keys() == {"source", "encoding"}


def _keys(source: str | Path | Mapping[str, Any], target: str | None, keys: Mapping[str, Any]) -> DataConfig:
    if isinstance(source, Mapping):
        if other := [key for key in KEYS_OF_RUNS if key in source]:
            raise ArgumentError(f"The key {other[0]} is only for goco run. Leave it out.")
        from goco_mpi.config.reading import notify_of_old_keys

        notify_of_old_keys({"data": source})
        config = keys_of_source("", target, **{**source, **keys, "source": str(source["source"])})
        return skipping_unlabelled(config) if _is_guess(source) else config
    return skipping_unlabelled(keys_of_source(str(source), target, **keys))


def describe_columns(model: Any, n_features: int, names: Any, encoding: NDArray[np.uint8] | None) -> None:
    """Set ``n_features_in_``, ``feature_names_in_`` and ``encoding_`` of a model, or remove those that are None."""
    for name in ("feature_names_in_", "encoding_", "_column_means"):
        vars(model).pop(name, None)
    model.n_features_in_ = n_features if names is None else len(names)
    if names is not None:
        model.feature_names_in_ = np.array(names, dtype=object)
    if encoding is not None:
        from goco_mpi.data.tables.encoding import Encoding

        model.encoding_ = Encoding.from_array(encoding)


def classes_of(model: Any, labels: NDArray[Any]) -> NDArray[Any]:
    """Return the labels of a file as ``classes_``: words, whole numbers or booleans."""
    if labels.dtype.kind == "f" and (labels == np.round(labels)).all():
        labels = labels.astype(np.int64)
    return np.asarray(model.encoding_.typed_labels(labels)) if hasattr(model, "encoding_") else labels


def learn_encoding(model: Any, ranks: Ranks, features: Any, options: tuple[ReaderOption, ...]) -> None:
    """Give a model the encoding of a frame with gaps or more than numbers. Collective if it is distributed.

    Of another frame only the means are kept, for gaps in new rows.
    """
    for name in ("encoding_", "_column_means"):
        vars(model).pop(name, None)
    group = ranks if model.distributed else Ranks()
    keys = group.on_all_ranks(lambda: _keys_of_frame(model, features)) if derived_keys(model) else None
    has_words = keys is not None or (_is_frame(features) and not all(map(_holds_numbers, _types(features))))
    means = None if has_words else _means(features)
    has_gaps = means is not None and bool(np.isnan(means).any())
    parts: list[Any] = group.gather((has_words or has_gaps, means, 0 if means is None else features.shape[0]))
    if not any(needs_encoding for needs_encoding, _, _ in parts):
        n_rows = sum(n_own for _, _, n_own in parts)
        if n_rows and len({None if own is None else len(own) for _, own, _ in parts}) == 1:
            model._column_means = sum(own * (n_own / n_rows) for _, own, n_own in parts)
        return
    from goco_mpi.data.tables.frames import encoding_of

    try:
        encoding = encoding_of(features, group, options, keys)
    except InputError as error:
        raise ArgumentError(str(error).removeprefix("data.")) from None
    are_numbers = keys is None and all(
        column.kind == "number" and not (column.has_gaps or column.sign) for column in encoding.columns
    )
    if not are_numbers or encoding.decimal == "," or encoding.grouped or len(encoding.columns) < features.shape[1]:
        describe_columns(model, 0, [column.name for column in encoding.columns], encoding.to_array())


def derived_keys(model: Any, source: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return the parameters ``bins`` and ``pairs`` of a model as keys of ``[data]``, beside those of a source."""
    check_nesting("bins and pairs", [getattr(model, key, None) for key in ("bins", "pairs")])
    given = {key: builtin(getattr(model, key, None)) for key in ("bins", "pairs")}
    found = {key: value for key, value in given.items() if value not in (None, [], {})}
    for key in found.keys() & (source or {}):
        raise ArgumentError(f"{key} is given twice, as a parameter and as a key of X. Leave one out.")
    return found


def _keys_of_frame(model: Any, features: Any) -> DataConfig:
    from goco_mpi.config.reading import parse_config

    keys = derived_keys(model)
    if not _is_frame(features):
        got = type(features).__name__
        raise ArgumentError(f"{min(keys)} needs named columns: a data frame, or the path of a table. Got {got}.")
    try:
        return parse_config({"data": keys}).data
    except InputError as error:
        raise ArgumentError(str(error).removeprefix("data.")) from None


def name_offsets(
    model: Any, ranks: Ranks, features: Any, names: Mapping[str, str], options: tuple[ReaderOption, ...]
) -> None:
    """Note the columns of offsets and exposures in the encoding of a frame, which it then always has. Collective."""
    from msgspec.structs import replace

    from goco_mpi.data.tables.frames import encoding_of

    group = ranks if model.distributed else Ranks()
    try:
        encoding = replace(getattr(model, "encoding_", None) or encoding_of(features, group, options), **names)
    except InputError as error:
        raise ArgumentError(str(error)) from None
    describe_columns(model, 0, [column.name for column in encoding.columns], encoding.to_array())


def encoded(model: Any, features: Any) -> Any | None:
    """Return the features that the model's encoding gives for a frame or an array; None if it needs no encoding."""
    encoding = getattr(model, "encoding_", None) or _encoding_for_gaps(model, features)
    if encoding is None:
        return None
    names = getattr(features, "column_names", features.columns) if _is_frame(features) else [None]
    if encoding.is_plain and not all(isinstance(name, str) for name in names):
        return None
    from goco_mpi.data.tables.frames import features_of, features_of_array, has_names

    try:
        if has_names(features, encoding):
            return features_of(features, encoding)
        found = features_of_array(features, encoding)
        validate_data(model, features, reset=False, skip_check_array=True)  # it warns that the names are missing
        return found
    except InputError as error:
        raise ArgumentError(str(error)) from None


def _encoding_for_gaps(model: Any, features: Any) -> Any | None:
    """Return an encoding that fills the gaps of a frame, if the model has been fitted on a frame without any."""
    if not (hasattr(model, "_column_means") and hasattr(model, "feature_names_in_") and _is_frame(features)):
        return None
    means = _means(features) if all(map(_holds_numbers, _types(features))) else None
    if means is None or not np.isnan(means).any():
        return None
    from goco_mpi.data.tables.columns import Column
    from goco_mpi.data.tables.encoding import Encoding

    pairs = zip(model.feature_names_in_, model._column_means.tolist(), strict=False)
    return Encoding(tuple(Column(name, "number", mean=mean) for name, mean in pairs))


def with_encoding(plain: Any) -> Any:
    """Return a scikit-learn model that has got the attributes of ours, behind the encoding of its columns if any."""
    encoding, roles = vars(plain).pop("encoding_", None), vars(plain).pop("offsets_", {})
    if arrays := [role for role, name in roles.items() if name is None]:
        raise ArgumentError(
            f"scikit-learn's models have no argument {arrays[0]}. Fit a frame with the name of a column as "
            f"{arrays[0]}, or use coef_ and intercept_."
        )
    if encoding is None or (encoding.is_plain and not roles):
        return plain
    from goco_mpi.estimators.table_pipeline import pipeline

    describe_columns(plain, encoding.n_features, None, None)
    return with_offset_features(pipeline(encoding, plain), roles) if roles else pipeline(encoding, plain)


def _is_frame(features: Any) -> bool:
    return hasattr(features, "columns") and hasattr(features, "shape")


def _types(frame: Any) -> Any:
    return frame.dtypes if hasattr(frame, "dtypes") else frame.schema.types


def _means(frame: Any) -> NDArray[np.float64] | None:
    """Return the mean of each column of a frame of numbers, NaN if it has a gap; None for sparse frames and arrays."""
    if not _is_frame(frame) or any(str(kind).lower().startswith(("sparse", "complex")) for kind in _types(frame)):
        return None
    if not frame.shape[0]:
        return np.zeros(frame.shape[1])
    with np.errstate(all="ignore"):
        if hasattr(frame, "iloc"):
            return np.asarray(frame.mean(skipna=False).to_numpy(np.float64, na_value=np.nan))
        columns = frame.columns if hasattr(frame, "column_names") else frame.iter_columns()
        return np.array([np.asarray(column, np.float64).mean() for column in columns])


def _holds_numbers(kind: Any) -> bool:
    return str(kind).lower().startswith(
        ("float", "double", "int", "uint", "bool", "sparse", "complex")
    ) and "interval" not in str(kind)
