from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet
import pytest
import scipy.sparse as sp
from experiment_tables import data_config
from sample_files import FORMATS, dense
from sklearn.datasets import dump_svmlight_file

from goco_mpi.config.data_source import BUILT_IN
from goco_mpi.data.readers import FILE_OPENERS, OPENERS, open_source
from goco_mpi.data.readers.formats import SUFFIXES
from goco_mpi.data.readers.synthetic import synthetic_least_squares
from goco_mpi.errors import InputError

FEATURES = np.random.default_rng(0).standard_normal((30, 12))
TARGETS = np.arange(30.0)


def load(source, **options):
    with open_source(data_config(source=str(source), **options), seed=0) as opened:
        return opened.features(0, opened.n_samples), opened.targets(0, opened.n_samples)


def refusal(source, **options):
    """Return the message with which a source is refused."""
    with pytest.raises(InputError) as refused:
        load(source, **options)
    assert "\n" not in str(refused.value)
    return str(refused.value)


@pytest.fixture
def npy(tmp_path):
    """The files of features and of targets."""
    np.save(tmp_path / "x.npy", FEATURES)
    np.save(tmp_path / "y.npy", TARGETS)
    return tmp_path / "x.npy", tmp_path / "y.npy"


def test_the_schema_lists_all_readers():
    assert set(OPENERS) == set(BUILT_IN)
    assert set(SUFFIXES.values()) == set(FILE_OPENERS)


@pytest.mark.parametrize(
    ("name", "shape", "classes"),
    [("digits", (1797, 64), 10), ("breast_cancer", (569, 30), 2), ("diabetes", (442, 10), 0)],
)
def test_bundled_data_sets_have_their_published_shapes(name, shape, classes):
    features, targets = load(name)
    assert features.shape == shape
    assert features.dtype == targets.dtype == np.float64
    if classes:
        assert sorted(set(targets)) == list(range(classes))


@pytest.mark.parametrize("suffix", [".svm", ".libsvm", ".svmlight", ".txt"])
def test_svmlight_files_are_read_as_written(tmp_path, suffix):
    sparse = sp.csr_array(np.where(FEATURES > 0.5, FEATURES, 0.0))
    path = tmp_path / f"data{suffix}"
    dump_svmlight_file(sparse, TARGETS, str(path), zero_based=False)
    features, targets = load(path)
    assert isinstance(features, sp.csr_array)
    # The numbers have 16 decimal digits.
    np.testing.assert_allclose(features.toarray(), sparse.toarray(), rtol=1e-15)
    np.testing.assert_array_equal(targets, TARGETS)


def test_names_of_targets_or_datasets_are_refused_with_other_formats(tmp_path):
    np.savez(tmp_path / "data.npz", features=FEATURES, targets=TARGETS)
    message = refusal(tmp_path / "data.npz", target="y")
    assert "data.target is only for the formats" in message
    assert "whose format is npz. Leave it out." in message
    message = refusal(f"{tmp_path / 'data.npz'}:x")
    assert message.startswith("data.source = 'FILE:NAME' is for HDF5 files.")


@pytest.mark.parametrize("write", FORMATS, ids=lambda write: write.__name__)
def test_files_with_an_unknown_suffix_are_recognised_by_their_content(tmp_path, write):
    keys = write(tmp_path, FEATURES, TARGETS)
    path, *name = keys.pop("source").split(":")
    (tmp_path / "data").write_bytes(Path(path).read_bytes())
    features, targets = load(":".join([str(tmp_path / "data"), *name]), **keys)
    np.testing.assert_allclose(dense(features), FEATURES, rtol=1e-15)
    np.testing.assert_array_equal(targets, TARGETS)


def test_synthetic_data_without_noise_have_one_solution():
    features, targets = synthetic_least_squares(60, 5, 6, noise=0.0, heterogeneity=0.0, seed=3)
    _, residual, _, _ = np.linalg.lstsq(features, targets)
    assert residual[0] < 1e-20


def test_heterogeneity_gives_each_shard_its_own_solution():
    options = {"n_samples": 600, "n_features": 5, "n_shards": 6, "noise": 0.0, "seed": 3}
    features, same = synthetic_least_squares(**options, heterogeneity=0.0)
    _, different = synthetic_least_squares(**options, heterogeneity=2.0)
    common = np.linalg.lstsq(features, same)[0]
    shifts = []
    for rows in np.array_split(np.arange(600), 6):
        solution, residual, _, _ = np.linalg.lstsq(features[rows], different[rows])
        assert residual[0] < 1e-18
        shifts.append((solution - common) / 2.0)
    # 30 standard normal numbers: mean square 1 with deviation sqrt(2 / 30).
    assert abs(np.mean(np.square(shifts)) - 1.0) < 5 * np.sqrt(2 / 30)
    assert len({tuple(shift.round(6)) for shift in shifts}) == 6


def test_noise_has_the_given_standard_deviation():
    options = {"n_samples": 4000, "n_features": 3, "n_shards": 2, "heterogeneity": 0.0, "seed": 1}
    clean, noisy = (synthetic_least_squares(**options, noise=noise)[1] for noise in (0.0, 0.5))
    # An estimated deviation has the deviation sigma / sqrt(2 n).
    assert abs(np.std(noisy - clean) - 0.5) < 5 * 0.5 / np.sqrt(8000)


def test_the_same_seed_gives_the_same_synthetic_data():
    config = data_config(source="synthetic", n_samples=20, n_features=3, shards=4)
    first, again, other = (open_source(config, seed).targets(0, 20) for seed in (1, 1, 2))
    np.testing.assert_array_equal(first, again)
    assert not np.array_equal(first, other)


@pytest.mark.parametrize("source", ["no_such_set", "gone/data.npz", "nul\0byte", "x" * 300])
def test_unknown_sources_are_refused_with_the_known_ones(source):
    message = refusal(source)
    assert repr(source) in message
    assert "digits, breast_cancer, diabetes, synthetic" in message


def test_a_missing_source_is_refused():
    assert "data.source is missing" in refusal("")


def test_a_directory_of_parquet_files_is_one_table(tmp_path):
    features, words = np.random.default_rng(0).standard_normal((90, 3)), np.array(["b", "a", "c"] * 30)
    columns = {f"x{column}": features[:, column] for column in range(3)} | {"target": words}
    (tmp_path / "more").mkdir()
    for name, rows in (("1.parquet", slice(0, 20)), ("2.parquet", slice(20, 20)), ("more/3.parquet", slice(20, 90))):
        part = {column: values[rows] for column, values in columns.items()}
        pa.parquet.write_table(pa.table(part), tmp_path / name, row_group_size=16)
    with open_source(data_config(source=str(tmp_path)), 0) as source:
        assert source.feature_names == ("x0", "x1", "x2")
        assert source.words.tolist() == ["a", "b", "c"]
        np.testing.assert_array_equal(source.features(10, 60), features[10:60])
        np.testing.assert_array_equal(source.targets(10, 60), np.searchsorted(["a", "b", "c"], words[10:60]))


def test_directories_that_are_not_stores_are_refused(tmp_path):
    assert "is a directory without Parquet, CSV or svmlight files, and not a shard store" in refusal(tmp_path)


def test_files_of_unknown_formats_are_refused(tmp_path):
    (tmp_path / "data.bin").write_text("1\0\n")
    message = refusal(tmp_path / "data.bin")
    assert "has no known suffix" in message
    assert "svmlight, npz, npy, hdf5, parquet and csv" in message


@pytest.mark.parametrize("save", [np.savez, np.savez_compressed])
def test_damage_anywhere_in_an_npz_archive_is_noticed(tmp_path, save):
    path = tmp_path / "data.npz"
    save(path, features=FEATURES, targets=TARGETS)
    content = path.read_bytes()
    for place in range(60, 1500, 160):
        path.write_bytes(content[:place] + b"\xff" * 8 + content[place + 8 :])
        assert repr(str(path)) in refusal(path)


def test_a_npy_file_is_not_an_npz_archive(npy):
    assert "is not an .npz archive" in refusal(npy[0].rename(npy[0].with_suffix(".npz")))


def test_an_npz_archive_is_not_a_npy_file(tmp_path, npy):
    archive = tmp_path / "data.npy"
    with archive.open("wb") as file:
        np.savez(file, features=FEATURES, targets=TARGETS)
    assert repr(str(archive)) in refusal(archive, target=str(npy[1]))
    assert repr(str(archive)) in refusal(npy[0], target=str(archive))


def test_npy_features_require_a_file_of_targets(npy):
    message = refusal(npy[0])
    assert "data.target must name the .npy file" in message


def test_missing_target_files_are_named(npy, tmp_path):
    gone = str(tmp_path / "gone.npy")
    message = refusal(npy[0], target=gone)
    assert repr(gone) in message
    assert "data.target" in message
