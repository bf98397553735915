"""Options with which the reader gives an unfinished run or fit the rows and columns that it began with.

Only `goco_mpi.upgrade` sets them, and records store them by name. They are no keys for users, and new runs have none.
"""

import enum


class ReaderOption(enum.StrEnum):
    """A departure from the usual reading of a table."""

    PLAIN_LAYOUT = enum.auto()
    """A CSV file has its header in the first line, and commas unless a key names the separator."""
    INDEX_AS_FEATURE = enum.auto()
    """The index that pandas has stored in a Parquet file is a feature."""
    RAW_LABELS = enum.auto()
    """A label keeps its outer spaces, and is never a mark for a gap."""
    FIRST_ROWS = enum.auto()
    """The first rows decide about the kind of a column and the decimal mark."""
    NO_CODES = enum.auto()
    """Digits in a CSV file are numbers, even with leading zeros."""
    USUAL_DATES = enum.auto()
    """Rare forms of dates are not tried, and a majority of ISO dates decides alone."""
    ANY_CENTURY = enum.auto()
    """Years of two digits are accepted even if their century is in doubt."""
    UNTYPED_TEXT = enum.auto()
    """Text in a frame may be numbers, and NA in typed text is a gap."""
    MARKS_ARE_NO_CLASSES = enum.auto()
    """A mark such as NA in the target of a CSV file is always a gap."""
    MARKS_AS_WRITTEN = enum.auto()
    """The opposite of `Encoding.marks_by_value`."""
    SECOND_HEADER = enum.auto()
    """As `Encoding.allows_second_header`."""
    NANOSECONDS = enum.auto()
    """The `Encoding.time_unit` is ``"ns"``."""
    NO_AMOUNTS = enum.auto()
    """Digits that are stored as text are categories, even if they hardly repeat."""
    NO_BACKSLASHES = enum.auto()
    """The default of ``data.backslashes`` is false."""
    STORED_VALUES = enum.auto()
    """The opposite of `Encoding.as_printed`."""
    RAW_EDGES = enum.auto()
    """The edges of bins are not rounded for float32, their number has no limit, and an empty bin has no stand-in."""
    UNCHECKED_QUOTES = enum.auto()
    """As ``data.quotes = "unchecked"``, for a source of any format."""
    STRICT_FORMS = enum.auto()
    """Only the columns in ``data.numbers`` and ``data.dates`` may have signs such as $, or times of several forms."""
    EARLY_HASHES = enum.auto()
    """The default of ``data.max_categories`` is 65,536."""
    CSR_ROWS = enum.auto()
    """A wide table is never kept as `CategoricalRows`, which have another checksum."""
    ONE_SPAN = enum.auto()
    """Test rows and ``iid`` shards are drawn from all rows at once, and their weights are added in one sum."""
    ROW_NUMBERS = enum.auto()
    """Whole numbers only identify the rows under a name such as ``id``."""
    CODES_AS_NUMBERS = enum.auto()
    """Whole numbers under a name such as ``store_id`` are quantities."""
    TOTALS_AS_ROWS = enum.auto()
    """As ``data.skip_totals = false``."""
    FEWER_FORMS = enum.auto()
    """Dates such as ``Jun 21 2021`` and amounts such as ``USD 6`` are words, and a dash in a target is always a gap.

    Labels such as ``?`` and amounts such as ``1.284 €`` are not refused. A no-break space is no ordinary one.
    """
    UNCHECKED_NAMES = enum.auto()
    """``data.source`` may be a table with versions, or hide a directory. ``data.n_categories`` may have any names."""
