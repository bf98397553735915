"""Decide the keys that an experiment leaves to its data. All commands do so by `decide`, and ``goco init`` prints them.

A decided experiment has a value for each of these keys, and lists them in ``decided``. Deciding it again reads no file.
"""

from typing import TYPE_CHECKING, Any, NamedTuple

from goco_mpi.config.compatibility import resolve
from goco_mpi.config.data_keys import WITHOUT_LOOK
from goco_mpi.config.data_source import SYNTHETIC, check_source
from goco_mpi.config.keys import value_of
from goco_mpi.config.penalty_search import with_one_fit
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.table import AUTO
from goco_mpi.data.readers.formats import TABLES, find_files
from goco_mpi.data.tasks import muted, notify

if TYPE_CHECKING:
    from goco_mpi.data.first_look import FirstLook

MODELS = {
    "least_squares": "the target is a number",
    "logistic": "the target is one of two classes",
    "softmax": "the target is one of several classes",
    "poisson": "the target is a count",
    "gamma": "the target is an amount above 0",
    "tweedie": "the target is an amount that may be 0",
}
WITHOUT_SAMPLE = "a sample of the rows was refused, so the run uses all columns, and judges all rows."
_OF_DATA = {f"data.{name}": value for name, value in WITHOUT_LOOK.items()}


class Decisions(NamedTuple):
    """A decided experiment, and a sentence for each decision or doubt that its user should know."""

    config: RunConfig
    notices: list[str]


def decide(given: RunConfig, is_study: bool = False, look: FirstLook | None = None) -> Decisions:
    """Look at some rows if that is needed, and fill in the model, the columns, the hashing and the penalty.

    A real run of ``lbfgs`` searches for its penalty in its rounds. Other runs get one from a trial on a sample.

    Parameters
    ----------
    given : RunConfig
    is_study : bool
        Whether the experiment is one of a simulation, a sweep or a plan. It then gets a single fit.
    look : FirstLook, optional
        If the rows have been examined already.

    Raises
    ------
    InputError
        If the source is missing or cannot be read, or if other keys do not go with a decision.
    """
    config, notices = with_plain_decisions(given), []
    with muted():  # the loading prints the notices about the data
        if look is None and _needs_look(config):
            look = _first_look(config)
            notices += [*look.left_out_columns, *look.doubts] if look else [WITHOUT_SAMPLE]
        is_limited = config.model.search == AUTO and "rounds" not in config.decided  # the user means a single fit
        if look is not None:
            config = config.with_decided(_of_model(config, look))
        elif config.model.search == AUTO:
            config = config.with_decided({"model.search": True})
        if config.model.search is True and (is_study or is_limited or not config.searches):
            from goco_mpi.data.penalty_trial import searched_l2

            config = resolve(config)  # a wrong key should not wait for the trial
            l2 = searched_l2(with_one_fit(config) if is_study else config)
            config = config.with_decided({"model.search": False, "model.l2": l2})
    if look is not None:
        config = config.with_decided(_of_columns(config, look))
    config = resolve(_with_open_keys(config, _OF_DATA))
    return Decisions(with_one_fit(config) if is_study else config, notices + _sentences(given, config))


def decided(given: RunConfig, is_study: bool = False, quiet: bool = False) -> RunConfig:
    """Return the experiment of `decide`, and print its notices."""
    config, notices = decide(given, is_study)
    for notice in () if quiet else notices:
        notify(notice)
    return config


def decided_for_store(given: RunConfig) -> RunConfig:
    """Return `decided` for a shard store, which only takes the keys of ``[data]``. A run on it decides the others."""
    from goco_mpi.data.first_look import UnknownModelError

    if not _has_open_columns(config := with_plain_decisions(given)):
        return config
    try:
        found, notices = decide(config)
    except UnknownModelError:  # any targets can be stored as classes
        found, notices = decide(config.with_keys({"model.kind": "softmax"}))
    for notice in notices:
        if key_of(notice) not in ("model.kind", "model.search"):
            notify(notice)
    return found


def key_of(notice: str) -> str:
    """Return the key of a notice of `_sentences`, which begins with it."""
    return notice.partition(" = ")[0]


def with_plain_decisions(config: RunConfig) -> RunConfig:
    """Fill in the keys that follow from other keys and from the format of the source."""
    if config.model.is_own:
        return config
    check_source(source := config.data.source)
    if config.model.kind == AUTO and source in SYNTHETIC:
        of_classes = "logistic" if config.data.synthetic.n_classes == 2 else "softmax"
        is_number = source in ("synthetic", "synthetic_regression")
        config = config.with_decided({"model.kind": "least_squares" if is_number else of_classes})
    has_known_loss = source in SYNTHETIC or config.stop.target_loss is not None
    if config.model.search == AUTO and (has_known_loss or config.model.standard_errors):
        config = config.with_decided({"model.search": False})
    if _has_open_columns(config) and find_files(config.data)[0] not in TABLES:
        config = _with_open_keys(config, _OF_DATA)
    return config


def needs_rows(config: RunConfig) -> bool:
    """Return whether `decide` may read rows for a real run. After `with_plain_decisions`, it surely does."""
    return _needs_look(config) or (config.model.search is True and not config.searches)


def _first_look(config: RunConfig) -> FirstLook | None:
    """Return the look at some rows; None if only the loading of all rows can tell whether they are fine."""
    from goco_mpi.data.first_look import SampleError, UnknownModelError, look_at

    try:
        return look_at(config.data, None if config.model.kind == AUTO else config.model.kind)
    except SampleError as error:
        if config.model.kind != AUTO:
            return None
        advice = "That is from a sample. To let the run judge all rows, set model.kind."
        raise UnknownModelError(f"{error} {advice}") from None


def _needs_look(config: RunConfig) -> bool:
    return AUTO in (config.model.kind, config.model.search) or _has_open_columns(config)


def _has_open_columns(config: RunConfig) -> bool:
    return any(value_of(config, key) is None for key in _OF_DATA)


def _of_model(config: RunConfig, look: FirstLook) -> dict[str, Any]:
    """Return the decisions that the trial for a penalty needs."""
    found: dict[str, Any] = {}
    if config.model.kind == AUTO:
        found |= {"model.kind": look.model, "model.guessed": not look.has_all_targets}
    if config.model.search == AUTO:
        found["model.search"] = look.needs_search
    if config.data.ignore is None:
        found["data.ignore"] = look.config.ignore
    if config.data.skip_unlabelled is None:
        found["data.skip_unlabelled"] = look.config.skip_unlabelled
    return found


def _of_columns(config: RunConfig, look: FirstLook) -> dict[str, Any]:
    """Return the hashing that saves time and memory in a large table."""
    data, found = config.data, dict[str, Any]()
    limit = data.max_categories or look.early_hashing()
    if data.max_categories is None and isinstance(limit, int):
        found["data.max_categories"] = limit
        if data.n_categories is None:
            found["data.n_categories"] = look.n_categories_above(limit) or None
    return found


def _with_open_keys(config: RunConfig, values: dict[str, Any]) -> RunConfig:
    return config.with_decided({key: value for key, value in values.items() if value_of(config, key) is None})


def _sentences(given: RunConfig, config: RunConfig) -> list[str]:
    """Return a sentence for each decision that changes the model."""
    reasons = {
        "model.kind": MODELS.get(config.model.kind) if config.data.source not in SYNTHETIC else None,
        "model.search": "the penalty matters for these data" if config.searches else None,
        "model.l2": "a short search on training rows has chosen that",
        "data.max_categories": "rare values explain little" if config.data.max_categories != AUTO else None,
    }
    return [
        f"{key} = {'true' if value is True else repr(value)}, as {reason}."
        for key, reason in reasons.items()
        if reason and (value := value_of(config, key)) != value_of(given, key)
    ]
