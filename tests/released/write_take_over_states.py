"""Write runs and checkpoints of push_pull, of GOCO with momentum or a slow rank, and of late exact GOCO.

The archive is named by the version of the completion rates. Release 0.2.0 has written that of version 2::

    mpiexec -n 3 python tests/released/write_take_over_states.py tests/released/files-rates-5.tar.xz

``files-frozen-0.4.0.tar.xz`` has the experiment of version 5, as release 0.4.0 has run it.
"""

import shutil

COMMON = {
    "rounds": 10,
    "data": {"source": "diabetes", "test_fraction": 0.0, "standardize": True},
    "model": {"kind": "least_squares", "l2": 0.5},
    "checkpoint": {"every": 1000},
}
PUSH_PULL = {"kind": "push_pull", "learning_rate": 0.05, "gradient_deadline_s": float("inf"), "message_deadline_s": 9.0}
EXACT = {
    f"exact_{kind}": {
        "rounds": 6,
        "data": {"source": source, "partition": "by_label"},
        "model": {"kind": kind, "l2": 1e-4},
        "method": {"kind": "goco_exact", "message_deadline_s": float("inf")},
        "inject": {"kind": "bernoulli", "probability": 0.4},
    }
    for source, kind in (("breast_cancer", "logistic"), ("synthetic_classification", "softmax"))
}
EXPERIMENTS = {
    2: {"push_pull": {**COMMON, "method": PUSH_PULL}, **EXACT},
    3: {
        **EXACT,
        "push_pull": {**COMMON, "method": PUSH_PULL},
        "momentum": {**COMMON, "method": {**PUSH_PULL, "kind": "goco", "momentum": 0.5, "learning_rate": 0.01}},
    },
    4: {
        "push_pull": {
            **COMMON,
            "method": {**PUSH_PULL, "preconditioned": True},
            "inject": {"kind": "persistent", "ranks": [1], "factor": 3},
        },
        "slow_rank": {
            **COMMON,
            "rounds": 40,
            "method": {"kind": "goco", "learning_rate": 0.05, "rates": "recent"},
            "inject": {"kind": "slow", "ranks": [1], "factor": 3, "work_s": 0.01},
        },
    },
    5: {
        "frozen_rank": {
            **COMMON,
            "rounds": 80,
            "method": {"kind": "goco", "learning_rate": 0.05, "momentum": 0.3},
            "inject": {"kind": "slow", "ranks": [1], "factor": 3, "work_s": 0.01, "freezes": [[2, 50, 70]]},
        },
    },
}

if __name__ == "__main__":
    from write_files import archived, on_root

    import goco_mpi
    from goco_mpi.core.stragglers import RATES_VERSION

    with archived():
        for name, tables in EXPERIMENTS[RATES_VERSION].items():
            goco_mpi.train(tables, out=name)
            if name in (*EXACT, "slow_rank"):
                on_root(shutil.rmtree, f"{name}.checkpoints", True)
