"""The names that modules had in earlier releases. Programs import them, and pickles and checkpoints contain them."""

import importlib
import importlib.util
from functools import partial
from importlib.machinery import ModuleSpec
from types import ModuleType

_FOLDERS = {
    ("core.objectives", "compute"): ("_kernels", "fused", "kernel_check", "kernels"),
    ("core", "compute"): ("abandoning", "random_streams", "threads", "vectors"),
    ("core.standby", "pieces"): ("column_terms", "piece_holders", "rank_groups", "terms"),
    ("core", "pieces"): ("slices", "sums"),
    ("core", "linear"): ("objectives", "paths", "preparation", "problem", "remaining_error", "solvers"),
    ("protocol", "protocol.gossip"): (
        "channels",
        "failure_detector",
        "gossip_exchange",
        "master_exchange",
        "messages",
        "wait_policy",
    ),
}
_MOVED = {
    f"goco_mpi.{old}.{name}": f"goco_mpi.{new}.{name}" for (old, new), names in _FOLDERS.items() for name in names
}


def present_name(module: str) -> str:
    """Return the name that a module of any release has now.

    Examples
    --------
    >>> present_name("goco_mpi.core.solvers.lbfgs"), present_name("goco_mpi.core.mixing")
    ('goco_mpi.linear.solvers.lbfgs', 'goco_mpi.core.mixing')
    """
    package, dot, name = module.rpartition(".")
    return _MOVED.get(module) or _MOVED.get(package, package) + dot + name


class MovedModules:
    """Imports an earlier name as a module that passes on the attributes of the present one.

    The documented names have files instead, which type checkers can find.
    """

    def find_spec(self, name: str, *arguments: object) -> ModuleSpec | None:
        """Return how to import a module, if it has moved."""
        if (present := present_name(name)) == name or importlib.util.find_spec(present) is None:
            return None
        return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python create an empty module."""

    def exec_module(self, module: ModuleType) -> None:
        """Import the present module."""
        vars(module)["__getattr__"] = partial(getattr, importlib.import_module(present_name(module.__name__)))
