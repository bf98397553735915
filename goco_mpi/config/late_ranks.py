"""Decide how long the table ``[inject]`` makes the gradients of an experiment, and which ones it makes late."""

from __future__ import annotations

import math
from dataclasses import replace

from goco_mpi.config.schema import RunConfig
from goco_mpi.core import table
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.core.stragglers import Injection, StragglerModel


def injection(config: RunConfig, n_ranks: int) -> Injection:
    """Return ``[inject]`` with the ``work_s`` of a whole gradient. Standby holders compute one copy at a time."""
    inject = config.inject
    if not inject.per_copy or method_class(config.method.kind).has_standby_holders:
        return inject
    copies = config.placement.replication or min(2, n_ranks)
    return table.replace(inject, work_s=inject.work_s * copies, per_copy=False)


def with_deadlines(stragglers: StragglerModel, config: RunConfig) -> StragglerModel:
    """Return the model whose completion rates are those of a run with the deadlines of the experiment.

    A slow rank is only late if other ranks continue without it. A delay only costs a gradient if it passes the
    deadline, or if the others finish a round meanwhile.
    """
    method, options, inject = method_class(config.method.kind), config.method, injection(config, stragglers.n_workers)
    stragglers = replace(stragglers, injection=inject)
    if inject.kind not in ("slow", "delays") or method.exact or method.exchange not in ("gossip", "central"):
        return stragglers
    deadline_s = options.gradient_deadline_s
    slow_s, n_slow = inject.work_s * inject.factor, len(set(inject.ranks))
    spare_s = (GRADIENT_DEADLINE * inject.work_s if deadline_s is None else deadline_s) - inject.work_s
    if method.exchange == "central":  # a learned deadline follows the faster half of the ranks
        is_cut = stragglers.abandons and (deadline_s is not None or 2 * n_slow <= stragglers.n_workers)
        keeps_pace = not is_cut
    else:
        is_cut = deadline_s is not None and slow_s > deadline_s and options.late_gradients == "drop"
        wait_s = options.message_deadline_s or 0.0
        is_awaited = wait_s == math.inf or wait_s > slow_s - inject.work_s > 0.0
        keeps_pace = not is_cut and (is_awaited or n_slow == stragglers.n_workers)
        if stragglers.n_workers > 1 and wait_s < math.inf:
            spare_s = min(spare_s, inject.work_s + wait_s)
    return replace(stragglers, abandons=is_cut, keeps_pace=keeps_pace, delays_are_late=inject.delay_s >= spare_s)
