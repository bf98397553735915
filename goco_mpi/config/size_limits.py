"""The largest inputs that are accepted. They are far above real use, and checked before the work that they would cause.

The table in ``docs/limits.md`` states them.
"""

from collections.abc import Mapping, Set

from goco_mpi.errors import InputError

MAX_SHARDS = 100_000
MAX_SIMULATED_RANKS = 10_000
"""Ranks of a layout in one process, as in a simulation, a plan or a check."""
MAX_MEMBERS = 100_000
MAX_NESTING = 32
"""Levels of tables and lists in an experiment or a sweep."""
MAX_CELL_BYTES = 16 << 20
MAX_NAME_LENGTH = 4096
"""Characters in the name of a column or a class. An array of names takes the size of its longest one for each."""


def check_shard_limit(n_shards: int) -> None:
    """Raise an `InputError` for too many shards."""
    if n_shards > MAX_SHARDS:
        raise InputError(
            f"data.shards must be at most {MAX_SHARDS}. Got {n_shards}. A few shards for each rank are enough."
        )


def check_ranks(name: str, n_ranks: int) -> None:
    """Raise an `InputError` unless one process can lay out so many ranks. ``name`` is the user's option."""
    if not 1 <= n_ranks <= MAX_SIMULATED_RANKS:
        raise InputError(f"{name} must be between 1 and {MAX_SIMULATED_RANKS}. Got {n_ranks}.")


def check_nesting(subject: str, value: object) -> None:
    """Raise an `InputError` if tables and lists are nested too deeply, or contain themselves."""
    level = {id(value): value}
    for _ in range(MAX_NESTING + 1):
        containers = [one for one in level.values() if isinstance(one, _CONTAINERS)]
        if not containers:
            return
        items = (item for one in containers for item in (one.values() if isinstance(one, Mapping) else one))
        level = {id(item): item for item in items if not isinstance(item, int | float | str)}
    raise too_deep(subject)


def too_deep(subject: str) -> InputError:
    """Return the error for tables and lists that are nested too deeply."""
    return InputError(
        f"{subject} must have at most {MAX_NESTING} levels of tables and lists. It has more. Remove some."
    )


_CONTAINERS = Mapping, list, tuple, Set
