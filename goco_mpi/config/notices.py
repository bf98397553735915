"""Facts about an experiment that its user may have overlooked: injected slowness, idle ranks, ignored keys."""

from collections.abc import Mapping

import numpy as np

from goco_mpi.config.keys import value_of
from goco_mpi.config.schema import RecordConfig, RunConfig
from goco_mpi.config.store_manifest import is_store
from goco_mpi.core.stragglers import Injection
from goco_mpi.errors import ranks_text


def notices(config: RunConfig, n_ranks: int, is_real: bool = False) -> list[str]:
    """Return a sentence for each of these facts. ``is_real`` means that the run is no simulation.

    Examples
    --------
    >>> from goco_mpi.config.reading import parse_config
    >>> notices(parse_config({"inject": {"kind": "slow", "ranks": [3]}}), 8)
    ['[inject] makes rank 3 10 times slower. Remove the table for real training.']
    >>> notices(parse_config({"data": {"shards": 4}, "method": {"kind": "goco"}}), 16)
    ['8 of 16 ranks have no data and compute nothing. Raise data.shards, or leave it out.']
    """
    found = []
    if effects := _injected(config.inject):
        found.append(f"[inject] {' and '.join(effects)}. Remove the table for real training.")
    if not is_real:  # a real run prints them in `train`
        found += graph_notices(config, n_ranks)
    if config.model.refit and config.data.test_fraction and not config.refits:
        found.append(
            "model.refit needs a method that runs to the optimum, or data.time. This run does not fit the test rows."
        )
    copies = config.placement.replication or min(2, n_ranks)
    idle = n_ranks - config.data.n_shards * copies
    if config.data.shards is not None and idle > 0:
        way = "Raise data.shards, or leave it out."
        if is_store(config.data.source):
            way = "Make a shard store with more shards."
        found.append(f"{idle} of {n_ranks} ranks have no data and compute nothing. {way}")
    return found


def graph_notices(config: RunConfig, n_ranks: int, table: object = None) -> list[str]:
    """Return sentences if the graph is not what it seems. ``table`` is ``[topology]`` as a program has given it."""
    found = _shape_notices(config, n_ranks, table)
    has_order = config.data.partition != "iid" or not config.data.source  # a program lists its own shards
    if config.topology.kind in ("edges", "matrix", "schedule") and has_order and config.placement.kind != "in_order":
        found.append("The shards lie on random ranks of your graph. For their order, set placement.kind = 'in_order'.")
    return found


def _shape_notices(config: RunConfig, n_ranks: int, table: object) -> list[str]:
    if config.topology.kind in ("torus", "grid") and n_ranks > 2 and all(n_ranks % k for k in range(2, n_ranks)):
        shape = "ring" if config.topology.kind == "torus" else "line"
        return [f"A {config.topology.kind} of {n_ranks} ranks is a {shape}. Use a number of ranks that is not prime."]
    # The edges of networkx are a mapping, which has both directions of an undirected edge.
    edges = table.get("edges") if isinstance(table, Mapping) else None
    if isinstance(edges, Mapping) and any(edge[::-1] not in edges for edge in config.topology.edges):
        return ["topology.edges are those of a directed graph, but each edge works in both directions."]
    if isinstance(edges, Mapping) and any(isinstance(data, Mapping) and "weight" in data for data in edges.values()):
        return ["topology.edges ignores the weights of a graph. To mix with them, give the graph as topology.matrix."]
    return []


def simulation_notices(config: RunConfig, has_time: bool) -> list[str]:
    """Return a sentence for each key that is set, and that a simulation ignores."""
    needs = dict.fromkeys(["stop.gradient_norm", "record.timeline"], "real ranks")
    if not has_time:
        needs |= dict.fromkeys(["stop.target_loss", "stop.time_limit_s"], "--time, or mode = 'time' in a sweep")
    given = [key for key in needs if value_of(config, key) != value_of(RunConfig(), key)]
    return [f"The simulation ignores {key}, which needs {needs[key]}." for key in given]


def records_without_effect(record: RecordConfig) -> list[str]:
    """Return a sentence for each key of ``[record]`` that `minimize` cannot follow."""
    reasons = {
        "optimum": "it needs a built-in model. For the optimum, call minimize with method={'kind': 'lbfgs'}",
        "timeline": "it needs a run directory. Result.ranks has the times of each rank",
    }
    return [f"minimize ignores record.{key}: {reason}." for key, reason in reasons.items() if getattr(record, key)]


def _injected(inject: Injection) -> list[str]:
    frozen = sorted({rank for one in inject.freezes for rank in one[:1]})
    effects = [f"freezes {ranks_text(frozen)}"] if frozen else []
    if inject.kind in ("slow", "persistent") and inject.ranks and inject.factor > 1.0:
        ranks = ", ".join(map(str, inject.ranks))
        effects.append(f"makes rank{'s' * (len(inject.ranks) > 1)} {ranks} {inject.factor:g} times slower")
    if inject.work_s > 0.0:
        effects.append(f"makes every gradient take at least {inject.work_s:g} s")
    if np.any(inject.probability):
        effects.append(f"{'delays' if inject.kind in ('slow', 'delays') else 'drops'} gradients at random")
    if np.any(inject.message_loss):
        effects.append("loses messages")
    return effects
