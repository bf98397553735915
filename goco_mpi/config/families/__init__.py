"""The rules of an experiment that depend on how its method communicates: defaults, refused keys and late ranks.

Each value of `Algorithm.exchange` has one `Family`. Other modules ask it, and do not ask which method runs.
"""

from goco_mpi.config.families.base import Family
from goco_mpi.config.families.standby import ExactGoco, ExactSums
from goco_mpi.config.families.vectors import Gossip, Master
from goco_mpi.core.methods import method_class

_FAMILIES = {
    "gossip": Gossip(),
    "allreduce": Family(),
    "central": Master(),
    "models": ExactGoco(),
    "standby": ExactSums(),
}


def family_of(kind: str) -> Family:
    """Return the rules for a value of ``method.kind``."""
    return _FAMILIES[method_class(kind).exchange]


__all__ = ["Family", "family_of"]
