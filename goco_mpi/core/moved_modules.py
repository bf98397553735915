"""The names that modules had in earlier releases. Checkpoints contain them."""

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
