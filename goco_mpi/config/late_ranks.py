"""Decide how long the table ``[inject]`` makes the gradients of an experiment, and which ones it makes late."""

import math
from dataclasses import replace

import numpy as np

from goco_mpi.config.schema import RunConfig
from goco_mpi.core import table
from goco_mpi.core.codes import Code
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.options import GRADIENT_DEADLINE
from goco_mpi.core.placement import Placement
from goco_mpi.core.stragglers import Injection, StragglerModel
from goco_mpi.errors import InputError, ranks_text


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


def check_freezes(config: RunConfig, holders: Placement, code: Code | None) -> None:
    """Raise an InputError for a wrong freeze, or for one in which the other ranks would wait for ever."""
    inject, ranks = config.inject, range(holders.n_workers)
    for one in inject.freezes:
        if len(one) not in (2, 3) or one[0] not in ranks or not 0 <= one[1] < min(one[2:], default=math.inf):
            raise InputError(
                "Each of inject.freezes must be [rank, first round] or [rank, first round, a later round], with a rank "
                f"from 0 to {ranks[-1]} and rounds from 0. Got {list(one)}."
            )
    for round_ in sorted({first for _, first, _ in inject.frozen_spans}):
        frozen = [rank for rank in ranks if inject.first_awake(rank, round_) > round_]
        if obstacle := _obstacle(config, holders, code, frozen, round_):
            raise InputError(f"inject.freezes would stop the run in round {round_}: {obstacle}")


def _obstacle(config: RunConfig, holders: Placement, code: Code | None, frozen: list[int], round_: int) -> str | None:
    """Return why the rounds cannot go on without some ranks, and a way out; None if they can."""
    options, method = config.method, method_class(config.method.kind)
    awake, kind = ~np.isin(np.arange(holders.n_workers), frozen), f"method.kind = '{options.kind}'"
    waits, is_enough = method.exchange != "standby" and options.message_deadline_s == math.inf, bool(awake.any())
    if method.exchange == "central":
        if round_ == 0 and options.gradient_deadline_s is None:
            return f"{kind} learns its deadline from all ranks in that round. Freeze them later."
        waits = options.late_gradients == "wait" or (code is None and options.gradient_deadline_s == math.inf)
        is_enough = bool(awake[0]) and (2 * len(frozen) <= len(awake) if code is None else code.decodable(awake))
    elif method.has_standby_holders:  # more ranks than copies may be a whole team of a sum
        is_enough = bool(holders.held[awake].any(axis=0).all() and len(frozen) <= holders.replication.max())
    if waits:
        return f"{kind} waits for every rank with these options. Use 'lbfgs', or 'goco' with deadlines."
    return None if is_enough else f"{kind} cannot go on without {ranks_text(frozen)}. Freeze fewer or other ranks."
