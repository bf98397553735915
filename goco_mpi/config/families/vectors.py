"""The rules of an experiment for gossip, and for methods with a master."""

import dataclasses
import math
from typing import Any, override

import numpy as np
from numpy.typing import NDArray

from goco_mpi.config.families.base import LASTING, Family, named
from goco_mpi.config.schema import RunConfig, TopologyConfig, replace
from goco_mpi.core.codes import Code
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.core.placement import Placement
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import InputError


class Gossip(Family):
    """GOCO, and the other methods that exchange vectors with their neighbours in a graph."""

    estimates_error = True

    @override
    def uses(self, name: str, value: Any, kind: str) -> bool:
        return name.startswith("topology.") or super().uses(name, value, kind)

    @override
    def check_faults(self, config: RunConfig) -> None:
        if "message_deadline_s" not in config.method.__struct_fields__ and np.any(config.inject.message_loss):
            raise InputError(
                f"{named(config)} needs all messages. Got inject.message_loss = {config.inject.message_loss!r}. "
                "Leave it out."
            )

    @override
    def stragglers(self, config: RunConfig, n_ranks: int, code: Code | None) -> StragglerModel:
        return with_gossip_deadlines(super().stragglers(config, n_ranks, code), config)


def with_gossip_deadlines(model: StragglerModel, config: RunConfig) -> StragglerModel:
    """Return the model in which slow ranks are late if their neighbours do not wait for them."""
    options, inject, n_ranks = config.method, model.injection, model.n_workers
    if inject.kind not in LASTING or method_class(options.kind).exact:
        return model
    deadline_s, wait_s = options.gradient_deadline_s, options.message_deadline_s or 0.0
    slow_s, spare_s = inject.work_s * inject.factor, _spare_s(inject, deadline_s)
    is_cut = deadline_s is not None and slow_s > deadline_s and options.late_gradients == "drop"
    is_awaited = wait_s == math.inf or wait_s > slow_s - inject.work_s > 0.0
    keeps_pace = not is_cut and (is_awaited or len(set(inject.ranks)) == n_ranks)
    if n_ranks > 1 and wait_s < math.inf:
        spare_s = min(spare_s, inject.work_s + wait_s)
    return dataclasses.replace(model, abandons=is_cut, keeps_pace=keeps_pace, delays_are_late=inject.delay_s >= spare_s)


def _spare_s(inject: Injection, deadline_s: float | None) -> float:
    """Return the time from the end of a usual gradient to its deadline."""
    return (GRADIENT_DEADLINE * inject.work_s if deadline_s is None else deadline_s) - inject.work_s


class Master(Family):
    """Methods in which rank 0 collects the gradients that are in time."""

    usual_topology = TopologyConfig(kind="star")

    @override
    def with_graph_and_placement(self, config: RunConfig) -> RunConfig:
        return super().with_graph_and_placement(replace(config, topology=self.usual_topology))

    @override
    def waits_for_gradients(self, config: RunConfig) -> bool:
        has_no_deadline = config.method.gradient_deadline_s == math.inf and config.inject.kind in LASTING
        return has_no_deadline or super().waits_for_gradients(config)

    @override
    def stragglers(self, config: RunConfig, n_ranks: int, code: Code | None) -> StragglerModel:
        model, deadline_s = super().stragglers(config, n_ranks, code), config.method.gradient_deadline_s
        inject = model.injection
        abandons = _abandons(inject, deadline_s, code, n_ranks)
        if inject.kind not in LASTING or method_class(config.method.kind).exact:
            return dataclasses.replace(model, abandons=abandons)
        # A learned deadline follows the faster half of the ranks.
        is_cut = abandons and (deadline_s is not None or 2 * len(set(inject.ranks)) <= n_ranks)
        are_late = inject.delay_s >= _spare_s(inject, deadline_s)
        return dataclasses.replace(model, abandons=is_cut, keeps_pace=not is_cut, delays_are_late=are_late)

    @override
    def obstacle(
        self, config: RunConfig, holders: Placement, code: Code | None, frozen: list[int], round_: int
    ) -> str | None:
        if round_ == 0 and config.method.gradient_deadline_s is None:
            return f"{named(config)} learns its deadline from all ranks in that round. Freeze them later."
        return super().obstacle(config, holders, code, frozen, round_)

    @override
    def _waits_for_all(self, config: RunConfig, code: Code | None) -> bool:
        options = config.method
        return options.late_gradients == "wait" or (code is None and options.gradient_deadline_s == math.inf)

    @override
    def _are_enough(self, awake: NDArray[np.bool_], holders: Placement, code: Code | None) -> bool:
        return bool(awake[0] and (2 * awake.sum() >= len(awake) if code is None else code.decodable(awake)))


def _abandons(inject: Injection, deadline_s: float | None, code: Code | None, n_ranks: int) -> bool:
    """Return whether a master never waits for the gradients of the ranks that ``inject.kind = 'slow'`` names."""
    if code is not None:
        return code.decodable(~np.isin(np.arange(n_ranks), inject.ranks))
    if deadline_s is None:
        return inject.factor > GRADIENT_DEADLINE
    return inject.work_s * inject.factor > deadline_s
