"""Give nodes scripted speeds in the timing for a deal, however small the data are."""

import json
import os

import numpy as np


def pretend(slowness, rows_dominate=False, patch=setattr):
    """Give this rank a slowness. Unless ``rows_dominate``, slow ranks of a small job become spares."""
    from goco_mpi.data import node_speeds
    from goco_mpi.pieces.deal import dealt

    def dealt_as_large(equal, nodes, job):
        return dealt(equal, nodes, job._replace(n_entries=1e15))

    patch(node_speeds, "MIN_TIMED_BYTES", 0)
    patch(node_speeds, "MIN_TIMED_ARRAY_BYTES", 0)
    patch(node_speeds, "_timings", lambda ranks, duration_s, n_timings: [(slowness, slowness)] * n_timings)
    patch(node_speeds, "dealt", dealt_as_large if rows_dominate else dealt)


def pretend_slow_reader(monkeypatch, slow):
    """Let a rank take a hundred times as long in the first pass over a table, unless it has been left out."""
    from goco_mpi.data.readers.tables import TableSource

    def reading_s(source):
        return [100.0 if rank == slow else 1.0 for rank in source._group.on_time]

    monkeypatch.setattr(TableSource, "reading_s", property(reading_s, lambda *_: None))


def drawn(seed, n_ranks):
    """Return the slowness of each rank, and whether rows dominate. A fifth of the jobs have equal nodes."""
    rng = np.random.default_rng([1, *np.atleast_1d(seed)])
    places = rng.permutation(n_ranks)
    parts = [0 * places, places == 0, places < n_ranks // 2, places < n_ranks // 2, places / (n_ranks - 1)]
    slowness = 1.0 + rng.choice([0.5, 2.0, 9.0]) * parts[rng.integers(len(parts))]
    return slowness.tolist(), bool(rng.integers(2))


def variable(slowness, rows_dominate=False):
    """Return the argument of ``env`` for a job that calls `pretend_by_variable`."""
    return f"NODES={json.dumps([slowness, rows_dominate])}"


def pretend_by_variable(rank):
    slowness, rows_dominate = json.loads(os.environ["NODES"])
    pretend(slowness[rank], rows_dominate)
