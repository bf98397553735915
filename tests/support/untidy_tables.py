"""Seeded untidy tables whose true values are known, and their files and frames in any order and cut."""

import csv
import datetime
from dataclasses import dataclass, field

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

FILES = ("csv", "parquet", "parquet of text")
FRAMES = ("pandas", "polars", "arrow")
GAPS = ("", "", "NA", "?", "null", "-")
DAY_FORMS = ("%Y-%m-%d", "%d/%m/%Y", "%m/%d/%Y", "%d.%m.%Y", "%d%b%Y", "%m/%d/%Y %H:%M:%S.000", "%d/%m/%y")


@dataclass
class Untidy:
    """A column: its cells as text and as typed values, and the truth as numbers with NaN or as words.

    ``marks`` are those for ``data.missing``; in frames they are nulls. ``causes`` has, for the forms in which the cells
    do not show the truth, the words of the message that must name the cause.
    """

    text: list
    typed: pa.Array
    truth: np.ndarray | list
    marks: list = field(default_factory=list)
    causes: dict = field(default_factory=dict)


def rare(rng, n):
    """Return which rows are special: a few, many, or nearly all."""
    found = rng.random(n) < rng.choice([0.0, 0.1, 0.5, 0.9])
    found[:2], found[2:20] = True, False
    return rng.permutation(found)


def written(values, form, comma):
    swap = str.maketrans(".,", ",.") if comma else {}
    return [format(value, form).translate(swap) for value in values]


def with_gaps(rng, text, gaps):
    marks = rng.choice(GAPS, 2)
    return [str(rng.choice(marks)) if gap else cell for cell, gap in zip(text, gaps, strict=True)]


def amounts(rng, n, comma):
    values, gaps = rng.lognormal(5, 2, n).round(2), rare(rng, n)
    text = with_gaps(rng, written(values, rng.choice([".2f", ",.2f"]), comma), gaps)
    return Untidy(text, pa.array(values, mask=gaps), np.where(gaps, np.nan, values))


def weights_in_kg(rng, n, comma):
    """Only two rows show the decimal mark, if any."""
    values = rng.uniform(1, 30, n).round(3)
    text, causes = written(values, ".3f", comma), {}
    if rng.random() < 0.7:
        values[:2], text[:2] = [0.5, 0.25], written([0.5, 0.25], "g", comma)
    elif comma:
        causes = dict.fromkeys(("csv", "parquet of text"), "data.decimal")
    return Untidy(text, pa.array(values), values, causes=causes)


def counts(rng, n, comma):
    values = rng.poisson(rng.choice([3, 500]), n)
    causes = {"parquet of text": "stores digits as text"}
    return Untidy(list(map(str, values)), pa.array(values), values.astype(float), causes=causes)


def readings(rng, n, comma):
    values, gaps = (rng.integers(0, 400, n) / 4).astype(np.float32), rare(rng, n)
    stored = np.where(gaps, np.float32(-999.9), values)
    text = written(stored.tolist(), ".6g", comma)
    return Untidy(text, pa.array(stored), np.where(gaps, np.nan, values), written([-999.9], "g", comma))


def incomes(rng, n, comma):
    """A word among numbers, which a key may name. Typed forms store the text."""
    values, gaps = rng.permutation(n) + 0.25, rare(rng, n)
    text = np.where(gaps, "unknown", written(values, ".2f", comma)).tolist()
    if rng.random() < 0.7:
        return Untidy(text, pa.array(text), np.where(gaps, np.nan, values), ["unknown"])
    return Untidy(text, pa.array(text), values, causes=dict.fromkeys(FILES + FRAMES, "Got 'unknown'"))


def days(rng, n, comma):
    """Only one row shows whether the day comes first, if any. Some ends are open."""
    form, gaps, causes = str(rng.choice(DAY_FORMS)), rare(rng, n), {}
    values = [datetime.date(2020 + rng.integers(3), rng.integers(1, 13), rng.integers(1, 13)) for _ in range(n)]
    if rng.random() < 0.8:
        values[gaps.argmin()] = datetime.date(2021, 5, 28)
    elif "/" in form:
        causes = dict.fromkeys(("csv", "parquet of text"), "data.date_format")
    truth = np.where(gaps, np.nan, np.array(values, "datetime64[D]").astype(float))
    if rng.random() < 0.3 and "%y" not in form:
        values = [datetime.date(9999, 12, 31) if gap else value for value, gap in zip(values, gaps, strict=True)]
        text = [value.strftime(form) for value in values]
        return Untidy(text, pa.array(values), truth, ["9999-12-31"], causes)
    text = with_gaps(rng, [value.strftime(form) for value in values], gaps)
    return Untidy(text, pa.array(values, mask=gaps), truth, causes=causes)


def postcodes(rng, n, comma):
    codes = np.where(
        rare(rng, n), rng.choice(["01067", "00501"], n), rng.integers(80300, 80340, n).astype(str)
    ).tolist()
    return Untidy(codes, pa.array(codes), codes)


def towns(rng, n, comma):
    words, gaps = rng.choice(["Köln", "Bonn, Rhein", 'the "Ulm"', "St. Pölten", "a;b"], n), rare(rng, n)
    text = [
        "" if gap else f" {word}" if rng.random() < 0.2 else str(word) for word, gap in zip(words, gaps, strict=True)
    ]
    typed = pa.array(words, mask=gaps)
    return Untidy(text, typed.dictionary_encode() if rng.random() < 0.5 else typed, np.where(gaps, "", words).tolist())


def regions(rng, n, comma):
    words = np.where(rare(rng, n), "NA", rng.choice(["EU", "AS", ""], n)).tolist()
    return Untidy(
        words, pa.array([word or None for word in words]), words, causes={"csv": "all read as missing values"}
    )


def rooms(rng, n, comma):
    words = np.where(rare(rng, n), "more", rng.integers(1, 5, n).astype(str)).tolist()
    return Untidy(words, pa.array(words), words)


def flags(rng, n, comma):
    values, gaps = rng.random(n) < 0.5, rare(rng, n)
    text = with_gaps(rng, np.where(values, "TRUE", "FALSE").tolist(), gaps)
    return Untidy(text, pa.array(values, mask=gaps), np.where(gaps, np.nan, values))


def products(rng, n, comma):
    """A panel: in the original order, no product is repeated within a third of the rows."""
    words = [f"SKU-{row % (n // 3):04}" for row in range(n)]
    return Untidy(words, pa.array(words), words)


MAKERS = (amounts, weights_in_kg, counts, readings, incomes, days, postcodes, towns, regions, rooms, flags, products)


class Table:
    """Three to six untidy columns, a target ``y``, and perhaps a column that identifies the rows."""

    def __init__(self, seed):
        rng = np.random.default_rng(seed)
        self.n_rows = n = int(rng.integers(90, 240))
        self.comma = rng.random() < 0.4
        self.separator = str(rng.choice([";", "\t", ","] if self.comma else [",", ",", "|"]))
        makers = rng.choice(MAKERS, rng.integers(3, 7), replace=False)
        self.columns = {maker.__name__: maker(rng, n, self.comma) for maker in makers}
        self.marks = {name: column.marks for name, column in self.columns.items() if column.marks}
        self.y = rng.integers(-50, 50, n).astype(float)
        self.serials = None if self.marks or rng.random() < 0.5 else [f"r{row}x" for row in rng.permutation(n)]

    def features(self):
        """Return the true features, with means for gaps, their indicators, and one column for each word."""
        parts = []
        for column in self.columns.values():
            if isinstance(column.truth, list):
                parts.append(np.array(column.truth)[:, None] == np.unique(column.truth))
            else:
                gaps = np.isnan(column.truth)
                parts += [np.where(gaps, np.nanmean(column.truth), column.truth), gaps]
        return np.column_stack(parts).astype(float)

    def order(self, rng):
        """Return the rows as they were made, shuffled, or sorted by the text of a column."""
        text = self.columns[rng.choice(list(self.columns))].text
        order = [np.arange(self.n_rows), rng.permutation(self.n_rows), *[np.argsort(text, kind="stable")] * 3]
        return order[rng.integers(len(order))][:: rng.choice([-1, 1])]

    def write(self, directory, form, parts):
        """Write each part of the rows as a file."""
        directory.mkdir()
        text = {name: column.text for name, column in self.columns.items()}
        more = {} if self.serials is None else {"ticket": self.serials}
        for number, rows in enumerate(parts):
            if form == "csv":
                with (directory / f"{number}.csv").open("w", newline="", encoding="utf-8") as file:
                    cells = text | more | {"y": self.y.astype(int).tolist()}
                    lines = [list(cells), *([column[row] for column in cells.values()] for row in rows)]
                    csv.writer(file, delimiter=self.separator).writerows(lines)
                continue
            typed = {name: column.typed for name, column in self.columns.items()}
            table = pa.table((typed if form == "parquet" else text) | more | {"y": self.y}).take(rows)
            pq.write_table(as_pandas_stores(table), directory / f"{number}.parquet", row_group_size=50)

    def frame(self, form, rows):
        """Return some rows without the target, and with nulls in the place of marks."""
        columns = {}
        for name, column in self.columns.items():
            gaps = pa.array(np.isnan(column.truth)) if column.marks else None
            columns[name] = column.typed if gaps is None else pc.if_else(gaps, None, column.typed)
        table = as_pandas_stores(pa.table(columns).take(rows))
        return table.to_pandas() if form == "pandas" else pl.from_arrow(table) if form == "polars" else table


def as_pandas_stores(table):
    """Return a table in which columns without a value are floats."""
    gaps = pa.array(pd.Series(np.nan, range(len(table))))
    return pa.table(
        {name: gaps if one.null_count == len(one) else one for name, one in zip(table.schema.names, table, strict=True)}
    )
