"""Write runs and checkpoints of push_pull with a deadline, and of GOCO with momentum.

The archive is named by the version of the completion rates. Release 0.2.0 has written that of version 2::

    mpiexec -n 3 python tests/released/write_take_over_states.py tests/released/files-rates-3.tar.xz
"""

COMMON = {
    "rounds": 10,
    "data": {"source": "diabetes", "test_fraction": 0.0, "standardize": True},
    "model": {"kind": "least_squares", "l2": 0.5},
    "checkpoint": {"every": 1000},
}
PUSH_PULL = {"kind": "push_pull", "learning_rate": 0.05, "gradient_deadline_s": float("inf"), "message_deadline_s": 9.0}
EXPERIMENTS = {
    2: {"push_pull": {**COMMON, "method": PUSH_PULL}},
    3: {
        "push_pull": {**COMMON, "method": PUSH_PULL},
        "momentum": {**COMMON, "method": {**PUSH_PULL, "kind": "goco", "momentum": 0.5, "learning_rate": 0.01}},
    },
}

if __name__ == "__main__":
    from write_files import archived

    import goco_mpi
    from goco_mpi.core.stragglers import RATES_VERSION

    with archived():
        for name, tables in EXPERIMENTS[RATES_VERSION].items():
            goco_mpi.train(tables, out=name)
