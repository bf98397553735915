"""The identity of the data of a run, which its checkpoints and ``run.json`` store under the key ``data``."""

from collections.abc import Mapping
from typing import Any

import msgspec

from goco_mpi.upgrade.tables import formats_with_other_blocks


class DataIdentity(msgspec.Struct, frozen=True):
    """The rows from files with which a run was made. Its experiment alone determines built-in data.

    Attributes
    ----------
    checksum : str
        Of training and test rows, with their targets, weights and names.
    n_rows, n_params : int
    files : str or None
        A checksum of the sizes and times of the files. While it is the same, they need not be read again.
    n_ranks : int
        The ranks with which the run began. The checksum takes the test rows in as many parts.
    expands_tables : bool
        Whether the checksum takes a narrow table as CSR rows, as for runs that began up to 0.4.0.
    sketches : dict
        For a model of the user, whose checksum only covers its shards; see `goco_mpi.data.own_model.sketches`.
    other_blocks : tuple of str
        The formats whose large files had other blocks than today when the checksum was taken.
    """

    checksum: str
    n_rows: int
    n_params: int
    files: str | None = None
    n_ranks: int = 0
    expands_tables: bool = True
    sketches: dict[str, list[float]] = msgspec.field(default_factory=dict)
    other_blocks: tuple[str, ...] = ()


def identity_in(document: Mapping[str, Any]) -> DataIdentity | None:
    """Return the identity in ``run.json`` or ``complete.json``; None for built-in data, and for version 0.1."""
    try:
        found = msgspec.convert(document.get("data"), DataIdentity)
    except msgspec.ValidationError:
        return None
    n_ranks = found.n_ranks or document.get("environment", document).get("n_ranks", 0)  # of a run up to 0.3.0
    other_blocks = found.other_blocks or formats_with_other_blocks(document.get("config", {}))
    return msgspec.structs.replace(found, n_ranks=n_ranks, other_blocks=other_blocks)


def entry(identity: DataIdentity | None) -> dict[str, Any]:
    """Return the keys that `identity_in` reads."""
    return {} if identity is None else {"data": msgspec.to_builtins(identity)}
