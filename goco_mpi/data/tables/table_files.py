"""The interface of files with named columns."""

from abc import abstractmethod
from collections.abc import Mapping, Sequence
from typing import Any

import pyarrow as pa

from goco_mpi.config.schema import DataConfig
from goco_mpi.data.files.block_files import Block, BlockFiles
from goco_mpi.data.tables.arrays import texts
from goco_mpi.data.tables.cells import check_cells
from goco_mpi.data.tables.columns import Names, folded, listed
from goco_mpi.errors import InputError


class TableFiles(BlockFiles):
    """Files of one table. Their columns are found by name.

    Attributes
    ----------
    config : DataConfig
    is_typed, has_header, has_titles : bool
    index : sequence of str
        Columns that hold the row index of pandas.
    declared : mapping or None
        See `Reading`.
    backslashes : bool
        See `TextFiles`.
    decimal : str
        With which numbers are parsed. The reader of the table sets it.
    separator : str or None
    may_have_commas : bool
        Whether the first rows of text may have decimal commas. `first_rows` then returns text, unless it is wide.
    begins_padded : bool
        Whether `first_rows` has found a column that is `maybe_padded`.
    keeps_empty_lines : bool
        Whether an empty line is a row if there is only one column.
    skips_totals : bool
        Whether rows of totals at the end of a text file are left out.
    notices : list of str
        Guesses about the form of the files that the user should know.
    """

    config: DataConfig
    is_typed = has_titles = backslashes = False
    has_header = True
    index: Sequence[str] = ()
    declared: Mapping[str, str] | None = None
    decimal = "."
    separator: str | None = None
    may_have_commas = begins_padded = keeps_empty_lines = skips_totals = False
    notices: list[str]

    @property
    def has_parts(self) -> bool:
        """Whether a file that this rank has opened has a row group of several blocks."""
        return False

    @abstractmethod
    def stored_names(self, file: int) -> list[str]:
        """Return the names of the columns within a file."""

    @abstractmethod
    def stored_columns(self, block: Block, content: Any, places: Mapping[int, bool]) -> tuple[int, list[Any]]:
        """Return the number of rows and some Arrow columns. ``places`` says for each whether numbers are expected."""

    @abstractmethod
    def first_rows(self, names: Sequence[str]) -> dict[str, Any]:
        """Return some values of columns, which propose their kinds. Typed numbers may come without rows."""

    def skip_totals(self) -> None:
        """Leave out the totals at the end of each file, if the format may have any."""

    def maybe_padded(self, file: int, content: Any, names: Sequence[str]) -> list[str]:
        """Return those of some columns in which a block may have leading zeros, as a reader of numbers loses them."""
        return []

    def quoted(self, block: Block, name: str, words: Sequence[str]) -> set[str]:
        """Return those of some words that a column of a block has within quotes."""
        return set()

    def names(self, file: int = 0) -> Names:
        """Return the names of the columns of a file, with those in the names of its directories."""
        stored = self.stored_names(file)
        return Names(
            self.subject(file), [*stored, *(key for key, _ in self.files[file].constants if key not in stored)]
        )

    def columns(self, block: Block, content: Any, wanted: Mapping[str, bool]) -> dict[str, Any]:
        """Return Arrow columns of a block by their names, in any thread; see `Plan.wanted`."""
        names, n_stored = self.names(block.file), len(self.stored_names(block.file))
        places = dict(zip(wanted, names.places(wanted), strict=True))
        stored = {place: wanted[name] for name, place in places.items() if place < n_stored}
        n_rows, columns = self.stored_columns(block, content, stored or {0: False})
        for place, column in zip(stored, columns, strict=False):
            check_cells(names.subject, names.all[place], column)
        found, constants = dict(zip(stored, columns, strict=False)), dict(self.files[block.file].constants)
        return {
            name: found[place] if place in found else pa.repeat(texts([constants[names.all[place]]])[0], n_rows)
            for name, place in places.items()
        }

    def check_names(self, file: int, left_out: Sequence[str] = ()) -> None:
        """Check that a file has the same columns as the first, apart from unused ones."""
        if self.config.columns:
            return
        first, own = ({folded(name): name for name in self.names(one).all} for one in (0, file))
        unused = {folded(name) for name in (*self.config.ignored, *self.index, *left_out)}
        differing = sorted((first.keys() ^ own.keys()) - unused)
        if differing := [name for name in differing if not name.startswith(("__index_level_", "unnamed: "))]:
            raise InputError(
                f"{self.subject(file)} must have the same columns as {self.files[0].path!r}. Only one of them has "
                f"{listed((first | own)[name] for name in differing)}. Name the common ones in data.columns."
            )
