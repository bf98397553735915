"""Read a square matrix from a text, as numpy, pandas or a spreadsheet saves it."""

import csv
import itertools
import warnings
from collections.abc import Sequence

import numpy as np

from goco_mpi.compute.vectors import Array

Cells = Sequence[Sequence[str]]

SEPARATORS = ";\t, "


def parse_matrix(text: str) -> Array:
    r"""Return the numbers of a text. Its separator is the first one that gives a square of numbers.

    Raises
    ------
    ValueError
        If the text is no matrix.

    Examples
    --------
    >>> parse_matrix(";a;b\na;0,5;\nb;;1").tolist()
    [[0.5, 0.0], [0.0, 1.0]]
    """
    lines = text.splitlines()
    reasons = []
    for separator in SEPARATORS:
        try:
            if len(square := _without_headers(_cells(lines, separator))) > 1:
                return np.array([[_number(cell) for cell in row] for row in square])
        except (ValueError, csv.Error) as error:
            reasons.append(str(error))
    try:  # commas and spaces in any mixture, and comments after the numbers
        with warnings.catch_warnings(action="ignore"):  # an empty file gets the error about the size
            return np.loadtxt([line.replace(",", " ") for line in lines], ndmin=2)
    except ValueError as error:
        reasons.append(str(error).partition("; use")[0])
    raise ValueError(reasons[0])


def _cells(lines: Sequence[str], separator: str) -> Cells:
    """Return the rows and columns that are not empty. Only spaces cannot stand around an empty cell."""
    lines = [line for line in lines if not line.startswith(("# ", "sep="))]
    if separator == " ":
        rows = [line.split() for line in lines if line.strip()]
        return rows if len(set(map(len, rows))) == 1 else []
    rows = [[cell.strip() for cell in row] for row in csv.reader(lines, delimiter=separator)]
    columns = itertools.zip_longest(*filter(any, rows), fillvalue="")
    return list(zip(*filter(any, columns), strict=True))


def _without_headers(cells: Cells) -> Cells:
    """Return the square of a table that may have names above it, at its left, or both; nothing if there is none."""
    if len(cells) < 2 or len(cells[0]) < 2:
        return []
    top, left = [cell.casefold() for cell in cells[0]], [row[0].casefold() for row in cells]
    if len(left) == len(top) + 1 and _are_names(top):
        return cells[1:]
    if len(top) == len(left) + 1 and _are_names(left):
        return [row[1:] for row in cells]
    if len(top) != len(left):
        return []
    if _is_number(top[0]) or not (_are_names(top[1:]) and _are_names(left[1:])):
        return cells
    if top != left and sorted(top) == sorted(left):
        raise ValueError("its rows have another order than its columns")
    return [row[1:] for row in cells[1:]]


def _are_names(cells: Sequence[str]) -> bool:
    """Return whether cells are words, or rising whole numbers."""
    if all(cell.isdecimal() for cell in cells):
        numbers = list(map(int, cells))
        are_distinct = len(set(numbers)) == len(numbers)
        if are_distinct and len(numbers) > 2 and numbers != sorted(numbers):
            raise ValueError("the numbers in its headers do not rise, so that their ranks are unclear")
        return are_distinct and numbers == sorted(numbers)
    return all(cell and not _is_number(cell) for cell in cells)


def _is_number(cell: str) -> bool:
    try:
        _number(cell)
    except ValueError:
        return False
    return bool(cell)


def _number(cell: str) -> float:
    return float(cell.replace(",", ".").replace("\N{MINUS SIGN}", "-") or 0.0)
