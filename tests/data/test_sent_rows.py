"""Each block of a file is parsed by one rank, which sends the rows to their holders."""

from collections import Counter
from functools import partial

import numpy as np
import pandas as pd
import pytest
from experiment_tables import plain_config
from reader_groups import run_on_ranks
from sample_files import dense
from sklearn.datasets import dump_svmlight_file

from goco_mpi.compute import threads
from goco_mpi.config.layout import lay_out
from goco_mpi.data import parsed_source, readers, run_samples, split
from goco_mpi.data.files import block_files, text_files
from goco_mpi.data.load import load_rows
from goco_mpi.data.readers.svmlight import SvmlightSource
from goco_mpi.data.readers.tables import TableSource
from goco_mpi.data.tables import parquet_files, summary

N, N_RANKS = 600, 4
RNG = np.random.default_rng(0)
TABLE = pd.DataFrame(
    {
        "row": np.arange(N) + 0.5,
        "x": np.where(RNG.random(N) < 0.2, np.nan, RNG.integers(0, 4, N)),
        "word": [f"w{k:02}" for k in np.arange(N) // 10],  # sorted, so that each rank sees other words
        "weight": RNG.integers(1, 9, N) / 8,
        "offset": RNG.integers(-9, 9, N) / 4,
        "customer": RNG.integers(50, size=N),
        "y": RNG.choice(["no", "yes"], N),
    }
)
FEATURES = np.column_stack(
    [TABLE.row, TABLE.x.fillna(TABLE.x.mean()), TABLE.x.isna(), pd.get_dummies(TABLE.word), np.ones(N)]
).astype(float)
WRITERS = {
    "t.csv": partial(TABLE.to_csv, index=False),
    "t.csv.gz": partial(TABLE.to_csv, index=False),
    "t.parquet": TABLE.to_parquet,
    "t.svm": lambda path: dump_svmlight_file(FEATURES[:, :-1], TABLE.y == "yes", str(path)),
}


@pytest.fixture(autouse=True)
def _small_blocks(monkeypatch):
    monkeypatch.setattr(readers, "SMALL_BYTES", 0)
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 700)
    monkeypatch.setattr(parquet_files, "PART_CELLS", 200)
    monkeypatch.setattr(parquet_files, "MIN_PART_ROWS", 1)
    monkeypatch.setattr(parsed_source, "SENT_BLOCKS", 2)
    monkeypatch.setattr(split, "SPAN_ROWS", 64)
    monkeypatch.setattr("goco_mpi.data.row_size.ALWAYS_TILED_COLUMNS", 1)


@pytest.fixture
def parsed(monkeypatch):
    """Count how often each block is parsed."""
    counts = Counter()
    for kind in TableSource, SvmlightSource:

        def parse(source, block, *given, original=kind.parse):
            counts.update([block])
            return original(source, block, *given)

        monkeypatch.setattr(kind, "parse", parse)
    return counts


def load(path, n_ranks=N_RANKS, **keys):
    WRITERS[path.name](path)
    if path.suffix != ".svm":
        keys = {"target": "y", "weights": "weight", "offset": "offset", "columns": ["row", "x", "word"], **keys}
    config = plain_config({"data": {"source": str(path), **keys}, "model": {"kind": "logistic"}})
    layout = lay_out(config, n_ranks)

    def on_rank(group):
        source = readers.open_data(layout.config, group)
        return load_rows(source, group, layout.placement, partial(run_samples.divide, layout.config))

    return run_on_ranks(n_ranks, on_rank)


def numbers_of(rows):
    return dense(rows.features[:])[:, 0].astype(int)


def check_rows(held, has_weights=True):
    """Check every row of every rank against the table, and that each is used once."""
    train = np.concatenate([numbers_of(own.piece(piece)) for own in held for piece in own.summed])
    assert sorted([*train, *np.concatenate([numbers_of(own.test) for own in held])]) == list(range(N))
    for rows in (one for own in held for one in (own.train, own.test)):
        expected = TABLE.iloc[numbers_of(rows)]
        np.testing.assert_allclose(dense(rows.features[:]), FEATURES[expected.index], rtol=1e-14)
        np.testing.assert_array_equal(rows.targets, np.where(expected.y == "yes", 1.0, -1.0))
        if has_weights:
            np.testing.assert_allclose(rows.weights, expected.weight / TABLE.weight[train].sum(), rtol=1e-14)
            np.testing.assert_array_equal(rows.offsets, expected.offset)
    return train


@pytest.mark.variants(8)
@pytest.mark.parametrize("options", [[], ["one_span", "csr_rows"]], ids=["new", "unfinished"])
@pytest.mark.parametrize("partition", ["in_order", "iid", "by_label"])
@pytest.mark.parametrize("name", WRITERS)
def test_all_ranks_together_parse_a_block_once(tmp_path, parsed, name, partition, options):
    held = load(tmp_path / name, partition=partition, reader_options=options)
    check_rows(held, has_weights=name != "t.svm")
    assert sum(own.train.n_rows for own in held) == 2 * 0.8 * N
    assert len(parsed) > 2 * N_RANKS
    assert set(parsed.values()) == {1}


@pytest.mark.medium
@pytest.mark.variants("all")
@pytest.mark.parametrize(("key", "column"), [("groups", "customer"), ("time", "row")])
def test_test_rows_by_a_column_need_no_further_parsing(tmp_path, parsed, key, column):
    train = check_rows(load(tmp_path / "t.csv", **{key: column}))
    assert set(parsed.values()) == {1}
    trained, tested = TABLE[column][train], TABLE[column].drop(train)
    assert trained.max() < tested.min() if key == "time" else set(trained).isdisjoint(tested)
    assert np.array_equal(train, check_rows(load(tmp_path / "t.csv", n_ranks=1, **{key: column})))


def test_the_words_of_a_column_are_merged_by_one_rank(tmp_path, monkeypatch):
    union, merged = summary.Vocabulary.union, []
    monkeypatch.setattr(summary.Vocabulary, "union", lambda parts: (merged.append(len(parts)), union(parts))[1])
    check_rows(load(tmp_path / "t.csv"))
    assert merged == [N_RANKS] * 2  # the labels and the words


@pytest.mark.variants("all")
@pytest.mark.parametrize("n_threads", [1, 3])
def test_a_large_row_group_is_decoded_once_in_parts(tmp_path, monkeypatch, n_threads):
    monkeypatch.setattr(threads, "_n_threads", n_threads)
    parts, decoded = parquet_files.ParquetFiles._parts, Counter()

    def counted(files, *given):
        for table in parts(files, *given):
            decoded.update(dict.fromkeys(table.column_names, table.num_rows))
            yield table

    monkeypatch.setattr(parquet_files.ParquetFiles, "_parts", counted)
    (held,) = load(tmp_path / "t.parquet", n_ranks=1)
    check_rows([held])
    assert len(held.source.blocks) > 10
    assert [decoded[name] for name in ("x", "weight", "offset")] == [N] * 3


def test_a_sample_has_whole_row_groups(tmp_path, monkeypatch):
    monkeypatch.setattr(block_files, "UNSAMPLED_BYTES", 0)
    TABLE.to_parquet(path := tmp_path / "t.parquet")
    source = readers.open_source(readers.keys_of_source(str(path), "y"), 0, streaming=True, sample=True)
    assert (source.n_samples, source.content.left_out) == (N, 0.0)
