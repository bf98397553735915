"""Defaults that depend on other keys, and combinations of keys that are refused."""

import math
from collections.abc import Sequence
from typing import Any

import numpy as np

from goco_mpi.config import own_model_keys, standard_error_rules
from goco_mpi.config.families import family_of
from goco_mpi.config.families.base import LASTING, ONE_COPY
from goco_mpi.config.keys import value_of
from goco_mpi.config.schema import (
    NODE_KEYS,
    CheckpointConfig,
    PathConfig,
    PlacementConfig,
    RunConfig,
    TopologyConfig,
    replace,
)
from goco_mpi.core import codes
from goco_mpi.core.codes import Code
from goco_mpi.core.methods import method_class
from goco_mpi.core.methods.goco import Goco, GocoOptions, momentum_of
from goco_mpi.core.methods.options import owner_of, schedule_keys
from goco_mpi.core.placement import Placement
from goco_mpi.core.table import AUTO
from goco_mpi.errors import InputError
from goco_mpi.pieces.rank_hosts import node_layout
from goco_mpi.protocol.attendance import LONG_GAP

ROUNDS_IN_PLACE_OF_SECONDS = 10
"""Rounds between the checkpoints of a method that cannot be saved by time."""


def resolve(config: RunConfig) -> RunConfig:
    """Fill in the defaults that depend on other keys, so that the record says what is done.

    Raises
    ------
    InputError
        If keys do not go together.
    """
    method, family, options = method_class(config.method.kind), family_of(config.method.kind), config.method
    own_model_keys.check_keys(config, takes_random_gradients=not has_own_steps(config))
    has_kind = config.model.kind != AUTO  # otherwise the check follows its decision
    if config.model.standard_errors and has_kind and (obstacles := standard_error_rules.of_keys(config)):
        raise InputError(standard_error_rules.refusal(standard_error_rules.KEY, obstacles))
    _check_effects(config)
    config = family.with_graph_and_placement(config)
    if method.in_step and config.checkpoint.every_s is not None:
        config = replace(config, checkpoint=CheckpointConfig(config.checkpoint.every or ROUNDS_IN_PLACE_OF_SECONDS))
    _check_data(config)
    _check_deadlines(config)
    _check_rates(config)
    _check_method(config)
    _check_schedule(config)
    if config.path.penalty is not None:
        _check_path(config)
        config = replace(config, model=replace(config.model, **{config.path.penalty: 0.0}))
    if (config.model.l1 or config.path.penalty) and config.model.l2 is None:
        config = replace(config, model=replace(config.model, l2=0.0))
    changes: dict[str, Any] = {}
    if options.rates is None and not _rates_depend_on_time(config):
        changes["rates"] = _default_rates(config, has_time=False)
    if family.waits_for_gradients(config):
        changes |= {"late_gradients": "wait", "gradient_deadline_s": math.inf, "message_deadline_s": math.inf}
    if options.late_messages == "pairwise":
        changes["message_deadline_s"] = math.inf
    known = options.__struct_fields__
    return replace(config, method=replace(options, **{name: value for name, value in changes.items() if name in known}))


def with_age_limit(config: RunConfig, has_max_age: bool) -> RunConfig:
    """Fill in ``method.age_grows``.

    Only runs in which copies can take over get the growing limit by default. Lost messages need a high one. A record
    has all keys, so that its ``max_age`` holds if an earlier release has written it, or if a user has changed it.
    """
    options = config.method
    if not isinstance(options, GocoOptions) or owner_of(options, "age_grows") is not GocoOptions:
        return config
    grows = options.age_grows
    if options.max_age != LONG_GAP or options.late_messages != "use_older":
        grows = False
    elif grows is None:
        takes_over = _can_take_over(config) and options.rates != "stated"
        grows = takes_over and not (has_max_age or np.any(config.inject.message_loss))
    return replace(config, method=replace(options, age_grows=grows))


def with_rates(config: RunConfig, has_time: bool = True) -> RunConfig:
    """Fill in ``method.rates``, if it depends on whether real or simulated time passes."""
    if config.method.rates is not None:
        return config
    return replace(config, method=replace(config.method, rates=_default_rates(config, has_time)))


def _rates_depend_on_time(config: RunConfig) -> bool:
    """Return whether the default rates do. Slowness in seconds only states the true rates of rounds in lockstep."""
    return _default_rates(config, has_time=True) != _default_rates(config, has_time=False)


def follows_nodes(kind: str, placement_kind: str) -> bool:
    """Return whether the holders of the shards depend on the nodes, with this method and this placement."""
    return family_of(kind).follows_nodes(kind, placement_kind)


def follows_hosts(config: RunConfig) -> bool:
    """Return `follows_nodes` of an experiment."""
    return follows_nodes(config.method.kind, config.placement.kind)


def with_hosts(config: RunConfig, hosts: Sequence[str]) -> RunConfig:
    """Fill in the nodes from the host of each rank, if the method uses them and the experiment does not give them."""
    section = config.placement
    if section.ranks_per_node or section.nodes or not follows_hosts(config):
        return config
    if not family_of(config.method.kind).needs_nodes(len(set(hosts)), len(hosts)):
        return config
    ranks_per_node, nodes = node_layout(hosts)
    return replace(config, placement=replace(section, ranks_per_node=ranks_per_node, nodes=nodes))


def with_ranks(config: RunConfig, n_ranks: int) -> RunConfig:
    """Fill in the defaults that depend on the ranks: the number of shards, and of their copies.

    Raises
    ------
    InputError
        If there are to be more copies of a shard than ranks, for methods with standby holders, or the nodes are those
        of another number of ranks.
    """
    if len(config.placement.nodes) not in (0, n_ranks):
        raise InputError(
            f"placement.nodes must have one number for each of the {n_ranks} ranks. Got "
            f"{len(config.placement.nodes)}. Leave it out, so that the ranks find their nodes."
        )
    return family_of(config.method.kind).with_ranks(config, n_ranks)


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
        if obstacle := family_of(config.method.kind).obstacle(config, holders, code, frozen, round_):
            raise InputError(f"inject.freezes would stop the run in round {round_}: {obstacle}")


def has_effect(name: str, value: Any, kind: str) -> bool:
    """Return whether a method uses a key of ``[topology]`` or ``[placement]``. It uses those of all other tables.

    Examples
    --------
    >>> has_effect("topology.kind", "ring", "goco"), has_effect("topology.kind", "ring", "allreduce")
    (True, False)
    """
    return not name.startswith(("topology.", "placement.")) or family_of(kind).uses(name, value, kind)


def _check_effects(config: RunConfig) -> None:
    """Refuse a graph or copies that the method does not use."""
    kind = config.method.kind
    usual = {"topology": (TopologyConfig(), family_of(kind).usual_topology), "placement": (PlacementConfig(), ONE_COPY)}
    for table, defaults in usual.items():
        given = getattr(config, table)
        for name in given.__struct_fields__:
            value = getattr(given, name)
            is_default = value in [getattr(one, name) for one in defaults]
            if not (is_default or has_effect(f"{table}.{name}", value, kind)):
                raise InputError(
                    f"{table}.{name} has no effect with method.kind = '{kind}'. Got {value!r}. Leave it out, or use "
                    "another method."
                )
    section = config.placement
    if (section.ranks_per_node or section.nodes) and not follows_hosts(config):
        raise InputError(
            f"{' and '.join(NODE_KEYS)} have no effect with placement.kind = '{section.kind}'. Leave them out, or use "
            f"'{PlacementConfig().kind}'."
        )


def has_own_steps(config: RunConfig) -> bool:
    """Return whether the method finds the length of its steps itself, without a learning rate."""
    return "learning_rate" not in config.method.__struct_fields__ or config.method.solver == "lbfgs"


def _can_take_over(config: RunConfig) -> bool:
    """Return whether this is a built-in method whose copies can replace a rank that is slow or silent."""
    return config.method.kind in ("goco", "qg_momentum") and config.placement.replication != 1


def _default_rates(config: RunConfig, has_time: bool) -> str:
    options, inject = config.method, config.inject
    is_uneven = inject.ranks or inject.freezes or isinstance(inject.probability, tuple)  # equal rates bias nothing
    observes_seconds = has_time and inject.kind in LASTING and is_uneven and _can_take_over(config)
    is_scripted = inject.makes_late and not observes_seconds
    if options.weights == "equal" or options.late_gradients == "wait" or is_scripted:
        return "stated"
    return "live" if options.late_gradients == "reuse" else "recent"


def _check_data(config: RunConfig) -> None:
    data = config.data
    try:
        valid = 0.0 < data.concentration < math.inf
    except ValueError:
        valid = False
    if not valid:
        raise InputError(
            f"data.partition = '{data.partition_kind}:NUMBER' must have a number above 0, such as 0.5. "
            f"Got {data.partition!r}."
        )
    for name, edges in data.bins.items() if isinstance(data.bins, dict) else ():
        if isinstance(edges, tuple) and not (edges and np.isfinite(edges).all() and (np.diff(edges) > 0.0).all()):
            raise InputError(
                f"data.bins must have finite edges in ascending order. Got {list(edges)} for {name!r}. The first and "
                "the last bin are open."
            )
    if data.groups is not None and data.time is not None:
        raise InputError(
            "data.groups does not go with data.time. Keep groups to predict for new groups, or time for later rows."
        )
    if data.synthetic.heterogeneity > 0.0 and data.partition == "iid":
        raise InputError(
            "data.synthetic.heterogeneity > 0 makes the shards different, and data.partition = 'iid' mixes them again. "
            "Use data.partition = 'in_order'."
        )


def _check_deadlines(config: RunConfig) -> None:
    options = config.method
    if options.late_messages == "pairwise" and options.message_deadline_s not in (None, math.inf):
        why = f"method.kind = '{options.kind}'"
        if "late_messages" in options.__struct_fields__:
            why = "method.late_messages = 'pairwise'"
        raise InputError(
            f"{why} waits for all messages: with a deadline no rank can know whether its own message has arrived. Got "
            f"method.message_deadline_s = {options.message_deadline_s:g}. Leave it out."
        )


def _check_rates(config: RunConfig) -> None:
    options = config.method
    if options.rates in (None, "stated"):
        return
    given = f"method.rates = '{options.rates}'"
    if options.weights == "equal" or options.late_gradients == "wait":
        other = "weights = 'equal'" if options.weights == "equal" else "late_gradients = 'wait'"
        raise InputError(f"{given} has no effect with method.{other}. Leave method.rates out.")
    if options.late_gradients == "reuse" and options.rates != "live":
        raise InputError(
            f"{given} does not go with method.late_gradients = 'reuse': a late rank's previous gradient is used in "
            "every round, so that its rate does not matter. Use 'live' or 'stated'."
        )


def _check_path(config: RunConfig) -> None:
    path, usual = config.path, PathConfig()
    family_of(config.method.kind).check_path(config)
    if config.stop.target_loss is not None:
        raise InputError("stop.target_loss does not go with path.penalty, which changes the loss. Leave it out.")
    if path.folds > 1 and path.held_out != usual.held_out:
        raise InputError(f"path.held_out needs path.folds = 1. Got {path.folds} folds. Set that, or leave it out.")
    if path.values and path.count != usual.count:
        raise InputError("path.count does not go with path.values. Leave out one of them.")


def _check_schedule(config: RunConfig) -> None:
    given = schedule_keys(config.method)
    if given and has_own_steps(config):
        raise InputError(f"method.{next(iter(given))} needs a method with a learning rate. Leave it out.")
    if "decay_factor" in given and "decay_at" not in given:
        raise InputError("method.decay_factor needs the rounds of the decay. Set method.decay_at, or leave it out.")


def _check_method(config: RunConfig) -> None:
    """Refuse what the method cannot do with keys of other tables."""
    method, kind = method_class(config.method.kind), f"method.kind = '{config.method.kind}'"
    family = family_of(config.method.kind)
    family.check_penalty(config)
    if method.exact and config.placement.kind not in codes.KINDS:
        raise InputError(
            f"{kind} needs placement.kind = 'cyclic' or 'fractional_repetition', which have an exact code. Got "
            f"'{config.placement.kind}'. For any placement use method.kind = 'sgc'."
        )
    momentum = momentum_of(config.method)
    if momentum and method is not Goco:
        raise InputError(f"method.momentum has no effect with {kind}. Got {momentum:g}. Leave it out, or use 'goco'.")
    if config.method.kind in ("allreduce", "choco"):
        momentum = value_of(config, "method.momentum")
    has_other_steps = has_own_steps(config) or config.method.preconditioned or momentum
    along_gradient = method.steps_along_gradient and not has_other_steps
    if config.stop.gradient_norm is not None and not along_gradient:
        solver = f" and method.solver = '{config.method.solver}'" if config.method.solver else ""
        solver += " and method.preconditioned = true" if config.method.preconditioned else ""
        solver += f" and method.momentum = {momentum:g}" if momentum else ""
        raise InputError(
            f"stop.gradient_norm does not go with {kind}{solver}: it is estimated from steps along the gradient, and "
            f"these are not. Got {config.stop.gradient_norm:g}. Use stop.target_loss."
        )
    family.check_faults(config)
