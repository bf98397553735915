"""The file ``manifest.json`` of a shard store, which describes the other files."""

import zlib
from pathlib import Path
from typing import Any

import msgspec

from goco_mpi.errors import InputError

MANIFEST = "manifest.json"
SCHEMA_VERSION = 2


class Manifest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Description of a shard store.

    Attributes
    ----------
    schema_version : int
    n_features : int
    sizes : tuple of int
        Training rows of each shard. They come first, one shard after the other.
    n_test : int
        Test rows, which follow the shards.
    sparse : bool
        Whether the features are CSR.
    dtype : {'float64', 'float32'}
        Of the features.
    n_stored : int
        Number of stored feature values. CSR features store no zeros.
    labels : tuple of float or None
        All different targets, if they are few whole numbers.
    words : tuple of str or None
        If the targets are words: the different ones, of which the store holds the positions.
    feature_names : tuple of str or None
        The names of the columns, if the source has any.
    first_feature : int
        Number of the first feature in the svmlight file from which the store was made.
    cut : dict
        Keys of ``[data]`` that the store has fixed, such as ``partition``, and their values.
    origin : dict
        The source, the seed and the software that the store was made with. With a partition by a column, also the
        ``sites`` of each shard.
    files : dict of str to int
        Size of each file in bytes.
    checksums : dict of str to int
        Of the files that are always read completely.
    has_offsets : bool
        Only written if it is true. A version that would ignore the offsets then refuses the store.
    """

    schema_version: int
    n_features: int
    sizes: tuple[int, ...]
    n_test: int
    sparse: bool
    dtype: str
    n_stored: int
    labels: tuple[float, ...] | None
    cut: dict[str, Any]
    origin: dict[str, Any]
    files: dict[str, int]
    checksums: dict[str, int]
    words: tuple[str, ...] | None = None
    feature_names: tuple[str, ...] | None = None
    first_feature: int = 1
    has_offsets: bool = False

    @property
    def n_train(self) -> int:
        """Number of training rows."""
        return sum(self.sizes)

    @property
    def n_samples(self) -> int:
        """Number of all rows."""
        return self.n_train + self.n_test


def write_manifest(directory: Path, manifest: Manifest) -> None:
    """Write the manifest of a store, with a checksum of its own content.

    Raises
    ------
    OSError
        If it cannot be written.
    """
    content = msgspec.to_builtins(manifest)
    if not manifest.has_offsets:
        del content["has_offsets"]
    import json  # each rank imports this module, but only one reads or writes a manifest

    (directory / MANIFEST).write_text(json.dumps({**content, "checksum": _checksum(content)}, indent=1) + "\n")


def is_store(path: str) -> bool:
    """Return whether a path is a shard store, complete or damaged."""
    try:
        return (Path(path) / MANIFEST).is_file()
    except OSError, ValueError:  # not a valid file name
        return False


def read_manifest(directory: str) -> Manifest:
    """Read the manifest of a store.

    Raises
    ------
    InputError
        If it cannot be read, is damaged, or has another version.
    """
    path = Path(directory) / MANIFEST
    try:
        content = msgspec.json.decode(path.read_bytes())
    except OSError as error:
        raise InputError(f"The shard store {directory!r} cannot be read: {MANIFEST}: {error.strerror}.") from None
    except ValueError:
        raise damaged(directory, f"{MANIFEST} is not JSON") from None
    version = content.get("schema_version") if isinstance(content, dict) else None
    if version != SCHEMA_VERSION:
        raise InputError(
            f"The shard store {directory!r} has schema version {version}, but this version of goco reads "
            f"{SCHEMA_VERSION}. Make it again with goco shard."
        )
    if content.pop("checksum", None) != _checksum(content):
        raise damaged(directory, f"the checksum of {MANIFEST} is wrong")
    try:
        return msgspec.convert(content, Manifest)
    except msgspec.ValidationError as error:
        raise damaged(directory, f"{MANIFEST}: {error}") from None


def damaged(directory: str, reason: str) -> InputError:
    """Return the error for a store whose files have changed."""
    return InputError(
        f"The shard store {directory!r} is damaged: {reason}. Restore it, or make it again with goco shard."
    )


def _checksum(content: dict[str, Any]) -> int:
    import json

    return zlib.crc32(json.dumps(content, sort_keys=True).encode())
