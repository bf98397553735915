"""Compute how each feature changes a model's outputs from a *base row*, which has the base of each column."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.estimators.contrasts import INTERCEPT, Contrasts, bases_with_errors, mapped, named_bases

if TYPE_CHECKING:
    from goco_mpi.data.tables.encoding import Encoding


class Changes(NamedTuple):
    """The result of `changes`, which begins like `Contrasts`.

    Attributes
    ----------
    has_estimate : ndarray of bool, shape (n_features + 1,)
    base_bins : dict of str to int
        The bin of the base row for each number whose bins only serve its pairs.
    """

    table: Array
    bases: list[int]
    uncertainty: Array | None
    notices: Sequence[str]
    has_estimate: NDArray[np.bool_]
    base_bins: dict[str, int]


def changes(model: Any, named: Sequence[str], merits: Array, is_infinite: NDArray[np.bool_]) -> Changes:
    """Return by how much the outputs of a row with all bases change with each feature. The intercept has its outputs.

    Unlike `Contrasts`, these also hold for combinations that training has not seen. A combination has what it adds
    to the changes of its two columns. Without errors, a column has the base with the highest of the ``merits``.
    ``is_infinite`` marks the coefficients that have no optimum.

    Raises
    ------
    InputError
        If a name does not fit.
    """
    encoding: Encoding | None = getattr(model, "encoding_", None)
    bases, notices = named_bases(encoding, named, True, "--base") if named else {}, list[str]()
    if encoding is None:
        return _as_changes(np.asarray, mapped(model, np.asarray, bases, notices), is_infinite, {})
    starts, places = encoding.starts, {column.name: place for place, column in enumerate(encoding.categorical)}
    for name, position in _parts_of_bases(encoding, bases).items():
        if name in places:
            bases.setdefault(places[name], starts[places[name]] + position)
    if (covariance := getattr(model, "_covariance", None)) is not None:
        bases, notices = bases_with_errors(encoding, covariance, bases)

    positions, stand_ins = _parts_of_bases(encoding, bases), encoding.stand_ins()
    for name, place in list(places.items())[: len(places) - len(encoding.pairs)]:
        start, stop = starts[place : place + 2]
        bases[place] = int(stand_ins[bases.get(place, start + merits[start:stop].argmax())])
        positions[name] = bases[place] - start
    for pair in encoding.pairs:
        for name, parts in zip(pair.names, pair.parts(), strict=True):
            positions.setdefault(name, int(np.bincount(parts, minlength=1).argmax()))
        bases.pop(places[pair.name], None)
        if not pair.n_hashes and (cell := int(pair.positions(*map(positions.get, pair.names)))) >= 0:
            bases[places[pair.name]] = starts[places[pair.name]] + cell
    move = partial(_from_base_row, encoding, positions)
    base_bins = {name: position for name, position in positions.items() if name not in places}
    return _as_changes(move, mapped(model, move, bases, notices), is_infinite, base_bins)


def _as_changes(
    move: Callable[[Array], Array], found: Contrasts, is_infinite: NDArray[np.bool_], base_bins: dict[str, int]
) -> Changes:
    """Return the result of `changes`. One that contains an infinite coefficient has no estimate."""
    if found.uncertainty is not None:
        return Changes(*found, ~np.isnan(found.uncertainty[:, 0]), base_bins)
    marks = np.append(is_infinite * np.sqrt(2.0 + np.arange(len(is_infinite))), 0.0)  # different ones do not cancel
    return Changes(*found, np.abs(move(marks[:, None])[:, 0]) < 1e-9, base_bins)


def _parts_of_bases(encoding: Encoding, bases: dict[int, int]) -> dict[str, int]:
    """Return the positions of the two categories of each pair that has a base."""
    found = dict[str, int]()
    for place, pair in enumerate(encoding.pairs, len(encoding.categorical) - len(encoding.pairs)):
        if place in bases and not pair.n_hashes:
            cell = bases[place] - encoding.starts[place]
            found |= {name: int(parts[cell]) for name, parts in zip(pair.names, pair.parts(), strict=True)}
    return found


class _Gap(NamedTuple):
    """The indicator of a number's gaps, and the positions of its mean and of a gap among its bins."""

    feature: int
    bins: NDArray[np.intp]


def _gaps_in_pairs(encoding: Encoding) -> dict[str, _Gap]:
    bins = {one.name: one for one in encoding.bins}
    with_gaps = enumerate((column for column in encoding.numeric if column.has_gaps), len(encoding.numeric))
    return {
        column.name: _Gap(feature, bins[column.name].positions(np.array([column.mean, np.nan])))
        for feature, column in with_gaps
        if column.name in bins
    }


def _from_base_row(encoding: Encoding, positions: Mapping[str, int], table: Array) -> Array:
    """Return the table of `changes`. The features of a hashed pair have no meaning in it."""
    blocks = np.split(table, encoding.starts)[1:-1]
    columns = dict(zip((column.name for column in encoding.categorical), blocks, strict=True))
    gaps = _gaps_in_pairs(encoding)
    for pair in encoding.pairs:
        cells, base = columns.pop(pair.name), [positions[name] for name in pair.names]
        known = np.pad(cells, ((0, 1), (0, 0)))  # a new combination has the position -1, and adds nothing
        level = known[pair.positions(*base)]
        table[INTERCEPT] += level
        cells -= level
        for side, name in enumerate(pair.names):
            if name in columns:
                values = [np.arange(len(columns[name])) if one == side else base[one] for one in (0, 1)]
                change = known[pair.positions(*values)] - level
                columns[name] += change
                cells -= 0.0 if pair.n_hashes else change[pair.parts()[side]]
            elif gap := gaps.get(name):  # its indicator gets the step from the bin of the mean to that of a gap
                ends = [gap.bins if one == side else base[one] for one in (0, 1)]
                step = np.diff(known[pair.positions(*ends)], axis=0)[0]
                table[gap.feature] += step
                if not pair.n_hashes:
                    cells[pair.parts()[side] == gap.bins[1]] -= step
    for name, own in columns.items():
        table[INTERCEPT] += own[positions[name]]
        own -= own[positions[name]].copy()
    return table
