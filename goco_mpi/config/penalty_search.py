"""Decide whether ``model.search`` chooses the L2 penalty, or whether other keys of the experiment replace it.

A checked experiment has ``true`` if it searches, and ``false`` if a penalty, a method or a path replaces the search.
Before edition 3, it has ``"auto"`` if only a key that may change with ``--resume`` does so. Checking it again changes
none of these. It has no ``model.searched_l2``: that has become its ``model.l2``, or was replaced too.
"""

from collections.abc import Mapping
from typing import Any

from goco_mpi.config.default_method import EXACT
from goco_mpi.config.schema import RunConfig, replace
from goco_mpi.core.table import AUTO
from goco_mpi.linear.objectives import has_log_link, is_regression

PENALTIES = ("model.l2", "model.l1", "model.positive")
"""Keys that replace the search with any value, if ``--set`` or a sweep changes them."""
LIMITS = ("rounds", "stop.target_loss", "stop.time_limit_s", "record.optimum")
"""Keys that the first editions take as meant for a single fit."""


def with_search(config: RunConfig, given: Mapping[str, Any]) -> RunConfig:
    """Return the experiment in which the search is decided. ``given`` has the keys that it names, with dots."""
    # goco init writes l2 = 0.0 for a regression, and scripts edit that line.
    model = config.model
    has_l2 = model.l2 is not None and (repr(given["model.l2"]) != "0.0" or not is_regression(model.kind))
    has_penalty = bool(has_l2 or model.l1 or model.positive or config.path.penalty)
    if model.searched_l2 is not None:
        is_used = not (has_penalty or model.standard_errors or (model.search and config.method.kind == EXACT))
        model = replace(model, l2=model.searched_l2 if is_used else model.l2, searched_l2=None)
        has_l2 = has_l2 or is_used
    if model.search is False:
        return replace(config, model=model)
    if not has_l2 and config.switches.penalises_rates and has_log_link(model.kind):
        model = replace(model, l2=None)  # a fit without the search then has the default penalty
    is_replaced = has_penalty or config.method.kind != EXACT
    return replace(config, model=replace(model, search=False if is_replaced else _beside_limits(config, given)))


def _beside_limits(config: RunConfig, given: Mapping[str, Any]) -> bool | str:
    """Return ``model.search`` of an experiment that has no other penalty or method."""
    if config.switches.searches_within_limits:
        return True
    is_auto = config.model.search == AUTO
    is_limited = any(given.get(key) is not None and given[key] is not False for key in LIMITS)
    if config.stop.target_loss is not None or (is_auto and is_limited):
        return AUTO
    return not (is_auto and "method.kind" in given)


def with_one_fit(config: RunConfig) -> RunConfig:
    """Return an experiment without a search, a refit and errors, as studies compare one objective."""
    refit = False if config.switches.refits or config.model.refit else config.model.refit  # the same for all methods
    found = replace(config, model=replace(config.model, search=False, refit=refit, standard_errors=None))
    return replace(found, rounds=found.default_rounds) if config.rounds == config.default_rounds else found


def as_recorded(config: RunConfig, recorded: object) -> RunConfig:
    """Return an experiment that searches if the resumed run did, given its ``model.search``. `LIMITS` may change."""
    if AUTO not in (config.model.search, recorded) or (recorded is True and config.stop.target_loss is not None):
        return config
    found = replace(config, model=replace(config.model, search=recorded))
    has_other_limit = config.stop.time_limit_s is not None or config.record.optimum
    if recorded is True and has_other_limit and config.rounds == config.default_rounds:
        return replace(found, rounds=found.default_rounds)
    return found
