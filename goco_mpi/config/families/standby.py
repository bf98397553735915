"""The rules of an experiment for exact sums and exact GOCO, in which a replica stands in for a late owner."""

from typing import Any, ClassVar, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.default_copies import default_copies
from goco_mpi.config.families.base import ONE_COPY, Family, named
from goco_mpi.config.families.vectors import with_gossip_deadlines
from goco_mpi.config.schema import NODE_KEYS, PlacementConfig, RunConfig, replace
from goco_mpi.core.codes import Code
from goco_mpi.core.placement import Placement
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import InputError, check_range
from goco_mpi.pieces.piece_holders import default_n_pieces


class _Standby(Family):
    """Each shard counts once, so that the result depends on neither the partition nor a learning rate."""

    data_defaults: ClassVar[dict[str, Any]] = {"partition": "in_order"}
    converging_keys = ()
    keys_free_on_resume: tuple[str, ...] = NODE_KEYS
    stores_one_row = True
    judges_itself = True

    @override
    def uses(self, name: str, value: Any, kind: str) -> bool:
        return name in ("placement.replication", *NODE_KEYS)

    @override
    def follows_nodes(self, kind: str, placement_kind: str) -> bool:
        return True

    @override
    def needs_nodes(self, n_hosts: int, n_ranks: int) -> bool:
        return True

    @override
    def with_graph_and_placement(self, config: RunConfig) -> RunConfig:
        if config.placement.kind == "uncoded":
            return replace(config, placement=ONE_COPY)
        return replace(config, placement=replace(config.placement, kind=PlacementConfig().kind))

    @override
    def chooses_copies(self, config: RunConfig, n_ranks: int) -> bool:
        return config.placement.replication is None and n_ranks > 1

    @override
    def with_ranks(self, config: RunConfig, n_ranks: int) -> RunConfig:
        if (copies := config.placement.replication) is None:
            copies, _ = default_copies(config, n_ranks)
        check_range("placement.replication", copies, 1, n_ranks)
        placement = replace(config.placement, replication=copies, ranks_per_node=config.placement.ranks_per_node or 1)
        n_shards = config.data.shards or self._n_shards(n_ranks, copies)
        return replace(config, placement=placement, data=replace(config.data, shards=n_shards))

    def _n_shards(self, n_ranks: int, copies: int) -> int:
        return default_n_pieces(n_ranks, copies)

    @override
    def needs_curvature(self, config: RunConfig) -> bool:
        return False

    @override
    def finds_intercept(self, config: RunConfig) -> bool:
        return True

    @override
    def check_faults(self, config: RunConfig) -> None:
        if config.stop.on_lost_shard == "continue":
            raise InputError(
                f"{named(config)} needs all data. Got stop.on_lost_shard = 'continue'. Leave it out: the run then ends "
                "when the last replica of a shard is lost."
            )

    @override
    def injection(self, config: RunConfig, n_ranks: int) -> Injection:
        return config.inject  # a holder computes one replica at a time

    @override
    def _are_enough(self, awake: NDArray[np.bool_], holders: Placement, code: Code | None) -> bool:
        # More ranks than replicas may be a whole team of a sum.
        return bool(holders.held[awake].any(axis=0).all() and (~awake).sum() <= holders.replication.max())


class ExactGoco(_Standby):
    """Gossip of quadratic models."""

    estimates_error = True

    @override
    def _n_shards(self, n_ranks: int, copies: int) -> int:
        return n_ranks  # a holder computes all shards of an owner at once

    @override
    def stragglers(self, config: RunConfig, n_ranks: int, code: Code | None) -> StragglerModel:
        return with_gossip_deadlines(super().stragglers(config, n_ranks, code), config)


class ExactSums(_Standby):
    """The default method, whose solver is the same on all ranks. It takes any penalty, and paths of them."""

    keys_free_on_resume = ("placement.replication", *NODE_KEYS)
    has_one_solver = True
    tiles_tables = True

    @override
    def check_penalty(self, config: RunConfig) -> None:
        return

    @override
    def check_path(self, config: RunConfig) -> None:
        return

    @override
    def check_faults(self, config: RunConfig) -> None:
        if config.inject.kind in ("bernoulli", "persistent"):
            raise InputError(
                f"{named(config)} drops no gradients, so that inject.kind = '{config.inject.kind}' has no effect. Use "
                "'slow' or 'delays', which make ranks really slower."
            )
        super().check_faults(config)

    @override
    def _waits_for_all(self, config: RunConfig, code: Code | None) -> bool:
        return False
