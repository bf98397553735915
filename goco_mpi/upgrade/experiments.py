"""Turn the experiments of releases up to 0.6.0 into today's keys.

Their key ``edition`` selected a set of defaults: 1 up to 0.2.0, 2 in 0.3.0, 3 in 0.4.0 and 0.5.0, and 4 in 0.6.0. Those
releases left nothing to the run, so an experiment with an edition gets a value for each key that the run now decides.

Examples
--------
>>> given_experiment({"edition": 4, "model": {"kind": "logistic", "search": "auto"}}, "lbfgs")["model"]
{'kind': 'logistic', 'search': True}
>>> given_experiment({"edition": 2}, "lbfgs")["model"]
{'kind': 'softmax', 'search': False, 'refit': False, 'scaled_penalty': False}
"""

from collections.abc import Mapping, Set
from typing import Any

from goco_mpi.errors import InputError
from goco_mpi.upgrade.tables import notice_of_rules, with_reader_options, without_rules

type Tables = dict[str, Any]

_LAST_EDITION = 4
_WITH_LOG_LINK = ("poisson", "gamma", "tweedie")
_REGRESSIONS = ("least_squares", *_WITH_LOG_LINK)
_DROPPED = ("data.loose_forms", "path.rules", "check.sample")


def given_experiment(tables: Mapping[str, Any], method: str) -> Tables:
    """Return the tables of a user with today's keys. ``method`` is the one that they name, or their default one.

    Raises
    ------
    InputError
        If no release had their edition.
    """
    found = _copied(without_rules(_with_searched_l2(tables)))
    if _get(found, "data.loose_forms") and (options := _get(found, "data.reader_options")):  # of an unfinished fit
        found["data"]["reader_options"] = [name for name in options if name != "strict_forms"]
    edition = found.pop("edition", None)
    _drop_keys(found)
    if edition is None:
        return found
    if isinstance(edition, bool) or edition not in range(1, _LAST_EDITION + 1):
        raise InputError(f"edition must be from 1 to {_LAST_EDITION}. Got {edition!r}. Leave it out.")
    if _get(found, "model.search") and _has_blank_l2(found):
        del found["model"]["l2"]
    if _get(found, "model.search") == "auto" and edition >= 3:  # before that, a limit could replace the search
        found["model"]["search"] = True
    _fill_in(found, _defaults(found, edition, method))
    return found


def without_search(tables: Mapping[str, Any]) -> Tables:
    """Return the tables of a sweep's member, which have an edition, with its data. Earlier sweeps never searched."""
    found = _with_searched_l2(tables)
    _fill_in(found, _default_source(found))
    if _get(found, "model.search"):
        found["model"]["search"] = False
        if _has_blank_l2(found) and found["edition"] in (3, 4) and found["model"]["kind"] in _WITH_LOG_LINK:
            del found["model"]["l2"]
    return found


def _with_searched_l2(tables: Mapping[str, Any]) -> Tables:
    """Return the tables with the penalty that ``goco init`` has chosen as ``model.l2``, unless keys replace it."""
    found = _copied(tables)
    if (searched := _pop(found, "model.searched_l2")) is not None:
        others = ("model.l1", "model.positive", "model.search", "model.standard_errors", "path.penalty")
        has_l2 = _get(found, "model.l2") is not None and not _has_blank_l2(found)
        if not (has_l2 or any(_get(found, key) for key in others)):
            found["model"]["l2"] = searched
    return found


def keys_replaced_by(given: Mapping[str, Any], changed: Set[str]) -> set[str]:
    """Return the old keys that go if others are changed. The penalty that ``goco init`` chose is for one model."""
    if "model.searched_l2" not in given or changed.isdisjoint(("model.l2", "model.l1", "model.positive", "model.kind")):
        return set()
    is_copy = "model.kind" in changed and given.get("model.l2") == given["model.searched_l2"]
    return {"model.searched_l2", "model.l2"} if is_copy else {"model.searched_l2"}


def notices_of_given(tables: Mapping[str, Any]) -> list[str]:
    """Return a notice for each key of a user that may give a worse or another model than its user expects."""
    found = [notice] if (notice := notice_of_rules(tables)) else []
    if (edition := tables.get("edition")) in (1, 2):
        found.append(f"edition = {edition} keeps the defaults of an earlier goco. For a better model, leave it out.")
    if _get(tables, "path.rules") == 1:
        found.append("path.rules is ignored, so the folds follow the classes and the weights. Leave it out.")
    if _get(tables, "data.loose_forms") is False:
        found.append("data.loose_forms is ignored. To read amounts or times as words, name them in data.categories.")
    return found


def recorded_experiment(tables: Mapping[str, Any]) -> Tables:
    """Return the experiment of a run or a checkpoint with today's keys. Its old defaults count as decisions."""
    if not is_of_earlier_release(tables):
        return dict(tables)
    found = _copied(with_reader_options(_with_searched_l2(tables)))
    edition, model = found.pop("edition", 1), found.setdefault("model", {})
    options = {"one_span": edition == 1, "csr_rows": edition == 1, "strict_forms": not _get(found, "data.loose_forms")}
    found["data"]["reader_options"] = [*found["data"]["reader_options"], *filter(options.get, options)]
    _drop_keys(found)
    model["search"] = model.get("search") is True
    if model["search"]:
        model["l2"] = None
    if not _default_source(found):
        _pop(found, "data.source")
    defaults = _default_source(found) | _defaults(found, edition, _get(found, "method.kind"))
    if _get(found, "method.kind") != "lbfgs":  # other methods ignored this key
        model["refit"] = defaults["model.refit"] = False
    _fill_in(found, defaults)
    decided = {key for key, value in defaults.items() if _get(found, key) == value}
    has_no_l2 = model.get("l2") is None or _has_blank_l2(found)  # no trial has filled it in, though a search was asked
    decided |= {"model.search", "model.l2"} if has_no_l2 else {"model.search"}
    return found | {"decided": sorted(decided)}


def is_of_earlier_release(recorded: Mapping[str, Any]) -> bool:
    """Return whether a stored experiment has the keys of release 0.6.0 or earlier."""
    return isinstance(recorded.get("data"), Mapping) and "decided" not in recorded


def keys_of_other_meaning(recorded: Mapping[str, Any]) -> set[str]:
    """Return the keys that may differ when a stored experiment is resumed, as its release had other rules for them."""
    found = set()
    if "first_year" not in recorded["data"]:  # 0.2.0 needed these keys to resume a run of 0.1.0
        found |= {"data.numbers", "data.categories", "data.missing", "data.first_year"}
    if is_of_earlier_release(recorded) and "age_grows" not in recorded["method"]:  # both defaults changed in 0.5.0
        found |= {"method.age_grows", "method.rates"}
    return found


def _defaults(tables: Tables, edition: int, method: str) -> dict[str, Any]:
    """Return the defaults of an edition that differ from today's."""
    found: dict[str, Any] = {
        "model.kind": "softmax",
        "model.search": False,
        "data.ignore": [],
        "data.skip_unlabelled": False,
        "data.dtype": "float64",
        "data.max_categories": "auto",
    }
    if edition < 4 and method == "lbfgs":
        found["method.tolerance"] = 1e-7
    if edition < 3:
        found |= {"model.refit": False, "model.scaled_penalty": False, "data.max_categories": 65536}
        if _get(tables, "model.kind") in _WITH_LOG_LINK and not _get(tables, "model.search"):
            found["model.l2"] = 0.0
    return found


def _default_source(tables: Tables) -> dict[str, Any]:
    """Return the default of all editions for the data. A model of the user has its own."""
    return {} if ".py:" in str(_get(tables, "model.kind")) else {"data.source": "digits"}


def _has_blank_l2(tables: Tables) -> bool:
    """Return whether a regression has the line ``l2 = 0.0``, which ``goco init`` wrote even beside a search."""
    return _get(tables, "model.kind") in _REGRESSIONS and repr(_get(tables, "model.l2")) == "0.0"


def _drop_keys(tables: Tables) -> None:
    for key in _DROPPED:
        _pop(tables, key)
    if tables.get("check") == {}:
        del tables["check"]


def _fill_in(tables: Tables, values: Mapping[str, Any]) -> None:
    for key, value in values.items():
        name, _, last = key.partition(".")
        if isinstance(table := tables.setdefault(name, {}), dict) and table.get(last) is None:
            table[last] = value


def _copied(tables: Mapping[str, Any]) -> Tables:
    return {name: dict(table) if isinstance(table, Mapping) else table for name, table in tables.items()}


def _get(tables: Mapping[str, Any], key: str) -> Any:
    name, _, last = key.partition(".")
    return table.get(last) if isinstance(table := tables.get(name), Mapping) else None


def _pop(tables: Tables, key: str) -> Any:
    name, _, last = key.partition(".")
    return table.pop(last, None) if isinstance(table := tables.get(name), dict) else None
