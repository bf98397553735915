"""The checksum that names the run directory of a member.

Numbers would change with the sweep file, and names hide the base experiment. The checksum covers only what the sweep
names, so that neither a later default nor a new key changes it.
"""

import hashlib
import json
from collections.abc import Set

from goco_mpi.config.reading import flat
from goco_mpi.config.schema import RunConfig, to_dict

N_DIGITS = 20
ALWAYS = frozenset({"seed", "model.checksum"})
"""Keys that count even if the sweep does not name them. A sweep thus keeps its runs when it gets a grid of seeds."""


def identity_of(config: RunConfig, named: Set[str], n_ranks: int, mode: str, scaling: str | None) -> str:
    """Return the checksum of a member, from the checked values of the ``named`` keys."""
    keys = {key: value for key, value in flat(to_dict(config)).items() if key in named or key in ALWAYS}
    document = {"keys": keys, "ranks": n_ranks, "mode": mode, "scaling": scaling}
    return hashlib.sha256(json.dumps(document, sort_keys=True).encode()).hexdigest()[:N_DIGITS]
