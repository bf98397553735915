import errno
import json
import os
import tracemalloc
from pathlib import Path

import msgspec
import numpy as np
import pytest
import scipy.sparse as sp
from hypothesis import given, settings
from hypothesis import strategies as st
from reader_groups import run_on_ranks
from sample_files import dense, read_all

from goco_mpi.cli.main import main
from goco_mpi.config import store_manifest
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import DataConfig
from goco_mpi.data import store_format, store_writer
from goco_mpi.data.files import text_files
from goco_mpi.data.readers import open_source, shared_bytes
from goco_mpi.data.split import split
from goco_mpi.data.store_writer import make_store
from goco_mpi.errors import InputError, RunError
from goco_mpi.linear.objectives.weighted_rows import nbytes

pytestmark = pytest.mark.variants(3)

N, D = 230, 6


def write_input(path, sparse):
    """Write a file of samples and return its keys of [data]. The first feature is the row, counted from 1."""
    rng = np.random.default_rng(3)
    features = np.where(rng.random((N, D)) < 0.4, rng.integers(1, 9, (N, D)), 0.0)
    features[:, 0] = np.arange(1.0, N + 1)
    targets = rng.integers(0, 3, N).astype(float)
    if sparse:
        from sklearn.datasets import dump_svmlight_file

        dump_svmlight_file(sp.csr_array(features), targets, str(path / "data.svm"), zero_based=True)
        return {"source": str(path / "data.svm")}
    np.savez(path / "data.npz", features=features, targets=targets)
    return {"source": str(path / "data.npz")}


@pytest.fixture(params=[False, True], ids=["dense", "csr"])
def data(request, tmp_path):
    return write_input(tmp_path, request.param)


@pytest.fixture(autouse=True)
def small_steps(monkeypatch):
    """Many blocks and chunks even for small data."""
    monkeypatch.setattr(store_writer, "BLOCK_BYTES", 1500)
    monkeypatch.setattr(store_format, "CHUNK_BYTES", 700)


def made(data, out, seed=0, force=False, **options):
    config = parse_config({"seed": seed, "data": {"shards": 5, **data, **options}})
    return make_store(config.data, seed, Path(out), force, {})


def opened(out, **options):
    config = parse_config({"data": {"source": str(out), **options}})
    return open_source(config.data, config.seed)


def refusal(action):
    """Return the message of the `InputError` that an action raises."""
    with pytest.raises(InputError) as refused:
        action()
    assert "\n" not in str(refused.value)
    return str(refused.value)


@pytest.mark.parametrize("partition", ["iid", "by_label", "in_order", "dirichlet", "dirichlet_equal:0.2"])
def test_a_store_has_the_shards_of_a_run(data, tmp_path, partition):
    made(data, tmp_path / "store", seed=4, partition=partition)
    config = parse_config({"seed": 4, "data": {**data, "shards": 5, "partition": partition}}).data
    with open_source(config, 4) as source, opened(tmp_path / "store") as stored:
        features, targets = read_all(source)
        expected = split(config, N, 4, targets)
        stored_features, stored_targets = read_all(stored)
        assert len(stored.split.shards) == 5
        for shard, rows in enumerate(stored.split.shards):
            original = np.sort(np.r_[expected.shard_rows(shard)])
            np.testing.assert_array_equal(stored_features[rows], features[original])
            np.testing.assert_array_equal(stored_targets[rows], targets[original])
        np.testing.assert_array_equal(stored_features[stored.split.test], features[expected.test])
        assert stored.sparse == source.sparse
        assert stored.labels.tolist() == [0.0, 1.0, 2.0]


def test_the_size_of_a_store_is_known_beforehand(data, tmp_path):
    made(data, tmp_path / "store")
    with opened(tmp_path / "store") as stored:
        features = stored.features(0, N)
    last_end = features.indptr.itemsize if stored.sparse else 0
    config = parse_config({"data": {"source": str(tmp_path / "store")}})
    assert shared_bytes(config.data, config.seed) == nbytes(features) - last_end


@pytest.mark.parametrize("sparse", [False, True])
def test_any_range_of_a_store_can_be_read(tmp_path, sparse):
    made(write_input(tmp_path, sparse), tmp_path / "store")
    rng = np.random.default_rng(0)
    with opened(tmp_path / "store") as stored, opened(tmp_path / "store") as parts:
        features, targets = read_all(stored)
        for _ in range(40):
            start, stop = np.sort(rng.choice(N + 1, 2, replace=False)).tolist()
            np.testing.assert_array_equal(dense(parts.features(start, stop)), features[start:stop])
            np.testing.assert_array_equal(parts.targets(start, stop), targets[start:stop])


def test_a_store_by_column_keeps_each_site_in_one_shard(tmp_path):
    sites = np.random.default_rng(1).choice(["oslo", "bonn", "rome"], N)
    lines = [f"{row},{site},{row % 2}" for row, site in enumerate(sites)]
    (tmp_path / "data.csv").write_text("\n".join(["number,site,target", *lines]) + "\n")
    keys = {"partition": "column:site", "shards": 3, "test_fraction": 0.25}
    made({"source": str(tmp_path / "data.csv")}, tmp_path / "store", **keys)
    assert parse_config({"data": {"source": str(tmp_path / "store")}}).data.partition_column == "site"
    with opened(tmp_path / "store") as stored:
        assert stored.n_features == 1
        numbers = read_all(stored)[0][:, 0].astype(int)
        assert [set(sites[numbers[rows]]) for rows in stored.split.shards] == [{"bonn"}, {"oslo"}, {"rome"}]
        assert stored.split.test == slice(N - 58, N)


def test_a_store_of_synthetic_data_has_the_same_samples(tmp_path):
    size = {"n_samples": 500, "n_features": 4, "heterogeneity": 1.0}
    keys = {"partition": "in_order", "synthetic": size}
    for kind in ("synthetic_regression", "synthetic_sparse"):
        made({"source": kind}, tmp_path / kind, seed=2, **keys)
        with (
            opened(tmp_path / kind) as stored,
            open_source(parse_config({"data": {"source": kind, "shards": 5, **keys}}).data, 2) as source,
        ):
            for found, wanted in zip(read_all(stored), read_all(source), strict=True):
                np.testing.assert_array_equal(found, wanted)
            assert (stored.split.shards, stored.split.test) == (source.split.shards, source.split.test)
            assert (stored.labels is None) == (kind == "synthetic_regression")


@pytest.mark.parametrize("stored_as", ["float64", "float32"])
@pytest.mark.parametrize("wanted", [None, "float64", "float32"])
def test_features_have_the_requested_type(data, tmp_path, stored_as, wanted):
    made(data, tmp_path / "store", dtype=stored_as)
    with opened(tmp_path / "store", **({} if wanted is None else {"dtype": wanted})) as stored:
        assert stored.features(0, N).dtype == stored.dtype == (wanted or stored_as)
        assert sorted(read_all(stored)[0][:, 0]) == list(range(1, N + 1))


def test_values_too_large_for_the_requested_type_are_refused(tmp_path):
    features = np.ones((20, 3))
    features[7, 1] = 1e60
    np.savez(tmp_path / "data.npz", features=features, targets=np.arange(20.0))
    made({"source": str(tmp_path / "data.npz")}, tmp_path / "store", partition="in_order", test_fraction=0.0)
    with opened(tmp_path / "store", dtype="float32") as stored:
        assert "feature in row 7" in refusal(lambda: stored.features(0, 20))


def test_the_scaling_is_computed_from_the_training_rows(data, tmp_path):
    made(data, tmp_path / "store")
    with opened(tmp_path / "store") as stored:
        train = read_all(stored)[0][: stored.split.test.start]
        if stored.sparse:
            assert not stored.scaling.shift.any()
            np.testing.assert_allclose(stored.scaling.scale, np.sqrt((train**2).mean(axis=0)), rtol=1e-12)
        else:
            np.testing.assert_allclose(stored.scaling.shift, train.mean(axis=0), rtol=1e-12)
            np.testing.assert_allclose(stored.scaling.scale, train.std(axis=0), rtol=1e-12)


def test_a_rank_reads_only_its_shards(data, tmp_path):
    sizes = made(data, tmp_path / "store").sizes
    with opened(tmp_path / "store") as stored:
        assert stored.bytes_read == 0
        rows = stored.split.shards[3]
        for start in range(rows.start, rows.stop, 4):
            stored.features(start, min(start + 4, rows.stop))
        features = stored.features(rows.start, rows.stop)
        n_bytes = features.nbytes if not stored.sparse else 12 * features.nnz + 8 * sizes[3]
        # The shard is read twice. Of each CSR chunk the end of the last row is read too.
        assert 2 * n_bytes <= stored.bytes_read <= 2 * (n_bytes + (8 * 40 if stored.sparse else 0))
        before = stored.bytes_read
        stored.targets(rows.start, rows.stop)
        assert stored.bytes_read - before == 8 * sizes[3]


def test_all_ranks_read_the_same_samples(data, tmp_path):
    made(data, tmp_path / "store")
    config = parse_config({"data": {"source": str(tmp_path / "store")}}).data

    def read(group):
        with open_source(config, 0, group) as source:
            return read_all(source)

    with opened(tmp_path / "store") as source:
        expected = read_all(source)
    for found in run_on_ranks(2, read):
        for mine, theirs in zip(found, expected, strict=True):
            np.testing.assert_array_equal(mine, theirs)


def test_a_store_is_made_with_a_few_blocks_in_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(store_writer, "BLOCK_BYTES", 1 << 20)
    monkeypatch.setattr(store_format, "CHUNK_BYTES", 1 << 18)
    tracemalloc.start()
    try:
        made({"source": "synthetic_regression"}, tmp_path / "store", synthetic={"n_samples": 40_000, "n_features": 100})
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert sum(path.stat().st_size for path in (tmp_path / "store").iterdir()) > 32e6
    assert peak < 8e6


def test_a_large_csr_shard_needs_no_more_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(store_writer, "BLOCK_BYTES", 1 << 20)
    monkeypatch.setattr(store_format, "CHUNK_BYTES", 1 << 18)
    n = 500_000
    tracemalloc.start()
    try:
        size = {"n_samples": n, "n_features": 10, "density": 0.1}
        made({"source": "synthetic_sparse"}, tmp_path / "store", shards=1, synthetic=size)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 8e6 + 12 * n  # the shard of each sample, and the targets, which the source keeps


@pytest.mark.medium
def test_an_svmlight_file_is_never_completely_in_memory(tmp_path, monkeypatch):
    monkeypatch.setattr(text_files, "BLOCK_BYTES", 1 << 13)
    monkeypatch.setattr(store_writer, "BLOCK_BYTES", 1 << 13)
    monkeypatch.setattr(store_format, "CHUNK_BYTES", 1 << 13)
    n, values = 2000, " ".join(f"{column}:1.5" for column in range(20))
    (tmp_path / "data.svm").write_text("".join(f"{row % 2} {values}\n" for row in range(n)))
    open_source(DataConfig(source=str(tmp_path / "data.svm")), 0).close()  # imports scikit-learn
    tracemalloc.start()
    try:
        made({"source": str(tmp_path / "data.svm")}, tmp_path / "store")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 0.6 * 12 * 20 * n


def test_an_experiment_takes_the_fixed_keys_from_the_store(data, tmp_path):
    made(data, tmp_path / "store", partition="dirichlet:0.25", test_fraction=0.3)
    found = parse_config({"data": {"source": str(tmp_path / "store")}}).data
    assert (found.shards, found.partition, found.test_fraction) == (5, "dirichlet:0.25", 0.3)


@pytest.mark.parametrize(
    ("key", "value", "rule"),
    [
        ("shards", 6, "data.shards must be 5"),
        ("partition", "by_label", "data.partition must be 'in_order'"),
        ("test_fraction", 0.5, "data.test_fraction must be 0.2"),
    ],
)
def test_other_values_of_the_fixed_keys_are_refused(tmp_path, key, value, rule):
    made(write_input(tmp_path, False), tmp_path / "store")
    message = refusal(lambda: opened(tmp_path / "store", **{key: value}))
    assert rule in message
    assert f"Got {value!r}" in message
    assert "make another store" in message


def flip_bit(path, place):
    content = bytearray(path.read_bytes())
    content[place] ^= 16
    path.write_bytes(content)


def test_changed_bytes_are_found_and_their_shard_is_named(data, tmp_path):
    made(data, tmp_path / "store")
    rng = np.random.default_rng(0)
    with opened(tmp_path / "store") as stored:
        first, changed = stored.split.shards[0], stored.split.shards[2]
        sparse, n_values = stored.sparse, changed.start * D
        if sparse:
            n_values = stored.features(0, changed.start).nnz
    # The bytes before the numbers of shard 2 in each file.
    starts = {"targets.npy": 8 * changed.start} | (
        {"data.npy": 8 * n_values, "indices.npy": 4 * n_values, "indptr.npy": 8 * changed.start}
        if sparse
        else {"features.npy": 8 * n_values}
    )
    for name, start in starts.items():
        for _ in range(8):
            place = 128 + start + 8 + int(rng.integers(150))
            flip_bit(tmp_path / "store" / name, place)
            with opened(tmp_path / "store") as stored:
                stored.features(first.start, first.stop)  # other shards can be read
                stored.targets(first.start, first.stop)
                read = stored.targets if name == "targets.npy" else stored.features
                message = refusal(lambda read=read: read(changed.start, changed.stop))
            assert "is damaged" in message
            assert name in message
            assert "shard 2" in message
            assert "goco shard" in message
            flip_bit(tmp_path / "store" / name, place)


@pytest.mark.parametrize("name", ["manifest.json", "chunks.npy", "scaling.npy"])
def test_changed_bytes_in_small_files_are_found_on_opening(data, tmp_path, name):
    made(data, tmp_path / "store")
    size = (tmp_path / "store" / name).stat().st_size
    for place in (size // 4, size // 2, size - 20):
        flip_bit(tmp_path / "store" / name, place)
        message = refusal(lambda: opened(tmp_path / "store"))
        assert "is damaged" in message or "has schema version" in message
        assert name in message or "schema version" in message
        flip_bit(tmp_path / "store" / name, place)
    opened(tmp_path / "store").close()


@pytest.mark.parametrize("change", ["short", "long", "missing", "directory"])
def test_files_of_a_wrong_size_are_named(data, tmp_path, change):
    for name in made(data, tmp_path / "store").files:
        path = tmp_path / "store" / name
        content = path.read_bytes()
        path.unlink()
        if change == "directory":
            path.mkdir()
        elif change != "missing":
            path.write_bytes(content[:-1] if change == "short" else content + b"\0")
        message = refusal(lambda: opened(tmp_path / "store"))
        assert "is damaged" in message
        assert name in message
        if change == "directory":
            path.rmdir()
        path.write_bytes(content)


def test_files_that_shrink_after_opening_are_named(tmp_path):
    made(write_input(tmp_path, False), tmp_path / "store")
    with opened(tmp_path / "store") as stored:
        os.truncate(tmp_path / "store" / "features.npy", 3000)
        assert "features.npy' ends early, at byte 3000" in refusal(lambda: stored.features(0, N))


def test_replaced_arrays_of_the_same_size_are_noticed(tmp_path):
    made(write_input(tmp_path, False), tmp_path / "store")
    np.save(tmp_path / "store" / "targets.npy", np.zeros(N, np.int64))
    with opened(tmp_path / "store") as stored:
        assert "the checksum of targets.npy in shard 0" in refusal(lambda: stored.targets(0, N))


def rewritten(path, **changes):
    content = json.loads((path / "manifest.json").read_text()) | changes
    content.pop("checksum")
    (path / "manifest.json").write_text(json.dumps({**content, "checksum": store_manifest._checksum(content)}))


def test_manifests_of_another_version_are_refused(tmp_path):
    made(write_input(tmp_path, False), tmp_path / "store")
    rewritten(tmp_path / "store", sizes="many")
    assert "manifest.json: Expected" in refusal(lambda: opened(tmp_path / "store"))
    rewritten(tmp_path / "store", schema_version=7)
    assert "has schema version 7, but this version of goco reads 2" in refusal(lambda: opened(tmp_path / "store"))
    for text, message in (("{", "manifest.json is not JSON"), ("[]", "version None"), ("\xff", "is not JSON")):
        (tmp_path / "store" / "manifest.json").write_text(text, encoding="latin-1")
        assert message in refusal(lambda: opened(tmp_path / "store"))


def test_directories_without_a_manifest_are_refused(tmp_path):
    assert "without Parquet, CSV or svmlight files, and not a shard store" in refusal(lambda: opened(tmp_path))


def contents(path):
    return {file.name: file.read_bytes() for file in path.iterdir()}


def test_force_replaces_only_shard_stores(tmp_path):
    data = write_input(tmp_path, False)
    made(data, tmp_path / "store")
    before = contents(tmp_path / "store")
    assert "exists. Choose another OUT, or replace it with --force" in refusal(lambda: made(data, tmp_path / "store"))
    assert contents(tmp_path / "store") == before
    made(data, tmp_path / "store", seed=9, force=True)
    assert contents(tmp_path / "store") != before
    (tmp_path / "mine").mkdir()
    (tmp_path / "mine" / "thesis.tex").write_text("all of it")
    made(data, tmp_path / "mine", force=True)
    assert (tmp_path / "mine" / "thesis.tex").read_text() == "all of it"


def test_nothing_is_left_if_the_disk_is_full(data, tmp_path, monkeypatch):
    def full(*arguments):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "pwrite", full)
    before = sorted(path.name for path in tmp_path.iterdir())
    with pytest.raises(RunError, match="cannot be written: No space left on device"):
        made(data, tmp_path / "store")
    assert sorted(path.name for path in tmp_path.iterdir()) == before


def test_nothing_is_left_if_the_input_is_refused(tmp_path):
    np.savez(tmp_path / "data.npz", features=np.full((9, 2), np.nan), targets=np.zeros(9))
    refusal(lambda: made({"source": str(tmp_path / "data.npz")}, tmp_path / "store"))
    assert [path.name for path in tmp_path.iterdir()] == ["data.npz"]


def test_the_manifest_is_read_as_written(data, tmp_path):
    content = made(data, tmp_path / "store")
    assert store_manifest.read_manifest(str(tmp_path / "store")) == content
    assert msgspec.to_builtins(content)["cut"]["shards"] == 5


def test_the_shard_command_prints_the_size_of_the_store(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    arguments = ["shard", "synthetic_sparse", "out", "--shards", "4", "--partition", "dirichlet:0.3"]
    arguments += ["--seed", "5", "--set", "data.synthetic.n_samples=300", "--set", "data.synthetic.n_features=9"]
    assert main(arguments) == 0
    output = capsys.readouterr().out
    assert "300 rows of 9 features (CSR float64): 4 shards of" in output
    assert "60 test rows" in output
    content = json.loads((tmp_path / "out" / "manifest.json").read_text())
    assert content["cut"] == {"shards": 4, "partition": "dirichlet:0.3", "test_fraction": 0.2}
    assert content["origin"]["seed"] == 5
    assert content["origin"]["data"]["synthetic"]["n_samples"] == 300


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["--set", "rounds=3"], "--set of goco shard takes keys of [data]"),
        (["--partition", "random"], "data.partition must be one of"),
        (["--shards", "0"], "data.shards must be at least 1 and"),
        (["--partition", "dirichlet:-1"], "must have a number above 0"),
        (["--set", "data.synthetic.n_samples=3"], "data.shards must be at most the number of training samples"),
    ],
)
def test_the_shard_command_refuses_in_one_line(tmp_path, capsys, arguments, message):
    assert main(["shard", "synthetic_regression", str(tmp_path / "out"), "--shards", "4", *arguments]) == 2
    output = capsys.readouterr().err
    assert message in output
    assert output.count("\n") == 1
    assert not (tmp_path / "out").exists()


@settings(max_examples=40, deadline=None)
@given(st.integers(1, 40_000), st.integers(0, 2**32), st.sampled_from([1, 512, 4096]))
def test_checksums_detect_changed_moved_and_missing_bytes(size, seed, page):
    rng = np.random.default_rng(seed)
    content = rng.integers(0, 256, size, dtype=np.uint8)
    kept = store_format.checksum(content)
    assert store_format.checksum(content.copy()) == kept
    changed = content.copy()
    changed[rng.integers(size)] ^= 1 << rng.integers(8)
    assert store_format.checksum(changed) != kept
    assert store_format.checksum(content[:-1]) != kept
    assert store_format.checksum(np.append(content, np.uint8(0))) != kept
    if size >= 2 * page:
        first, second = page * rng.choice(size // page, 2, replace=False)
        changed = content.copy()
        changed[first : first + page], changed[second : second + page] = (
            content[second : second + page],
            content[first : first + page],
        )
        if page > 1 or abs(first - second) % 4168:
            assert (store_format.checksum(changed) == kept) == np.array_equal(changed, content)
        doubled = content.copy()
        doubled[first : first + page] = content[second : second + page]
        assert (store_format.checksum(doubled) == kept) == np.array_equal(doubled, content)
