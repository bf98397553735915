"""Withhold the test scores of a run whose warm start may have been fitted to its test rows."""

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import msgspec

from goco_mpi.config.data_source import BUILT_IN
from goco_mpi.config.keys import value_of
from goco_mpi.config.readable_config import readable_config
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import RunConfig
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.data.split import SPAN_ROWS
from goco_mpi.errors import InputError
from goco_mpi.record.checkpoint_files import KNOWS_TEST_ROWS
from goco_mpi.record.data_identity import DataIdentity, identity_in
from goco_mpi.record.outcome import ALL_ROWS, SOLVER_ENDS, Outcome

DIVIDING_KEYS = ("seed", "data.test_fraction", "data.groups", "data.time", "data.synthetic")


def may_know_test_rows(source: Mapping[str, Any], config: RunConfig, data: DataIdentity | None) -> bool:
    """Return False if the parameters of another run were only fitted to the training rows of an experiment.

    Parameters
    ----------
    source : mapping
        The content of ``run.json`` or ``complete.json`` that belongs to the parameters.
    config : RunConfig
    data : DataIdentity or None
        That of the experiment, if it is known.
    """
    try:
        earlier = readable_config(source["config"])
    except InputError, KeyError:
        return True
    result, before = source.get("result"), identity_in(source)
    has_all_rows = earlier.refits if result is None else result.get("refit", {}).get("saved_model") == ALL_ROWS
    if has_all_rows or (result or source).get(KNOWS_TEST_ROWS):
        return True
    if config.model.is_own or earlier.model.is_own:
        return before is None or data is None or not _has_same_rows(before, data, earlier.seed == config.seed)
    if any(value_of(earlier, key) != value_of(config, key) for key in DIVIDING_KEYS):
        return True
    if before is None or data is None:
        return earlier.data.source != config.data.source or config.data.source not in BUILT_IN
    has_one_span = {ReaderOption.ONE_SPAN in one.data.reader_options for one in (earlier, config)}
    if before.n_rows != data.n_rows or (len(has_one_span) > 1 and data.n_rows > SPAN_ROWS):
        return True
    # The checksum also depends on the shards and on the form of the rows. Then only unchanged files prove anything.
    return before.checksum != data.checksum and (before.files is None or before.files != data.files)


def _has_same_rows(one: DataIdentity, other: DataIdentity, has_same_seed: bool) -> bool:
    """Return whether two models of the user have the same training rows. Without compared data, the seed counts."""

    def rows(identity: DataIdentity) -> DataIdentity:
        sketches = {name: identity.sketches.get(name, [0.0]) for name in ("targets", "data")}
        return msgspec.structs.replace(identity, checksum="", sketches=sketches)

    has_data = len(one.sketches.get("data", ())) > 3  # its scale, and two numbers of the targets
    return (has_same_seed or has_data) and difference(rows(one), rows(other)) is None


def _unscored(row: dict[str, Any]) -> dict[str, Any]:
    return {name: None if name.startswith(("test_", "rank_score")) else value for name, value in row.items()}


def without_scores(outcome: Outcome, n_train: int) -> Outcome:
    """Return the outcome of a run that began with knowledge of its test rows, with only the scores that are honest.

    A built-in model has forgotten its start at its optimum, if a penalty or its number of rows makes that unique.
    """
    penalty = outcome.penalty
    has_converged = outcome.stopped_by in SOLVER_ENDS if outcome.converged is None else outcome.converged
    if penalty and has_converged and (penalty["l2"] or penalty["l1"] or n_train > outcome.stacked_params.shape[1]):
        first_rows = list(map(_unscored, outcome.history[:-1]))
        return replace(outcome, history=[*first_rows, outcome.history[-1]])
    return replace(
        outcome,
        history=list(map(_unscored, outcome.history)),
        refit=outcome.refit and outcome.refit | {"test_score": None},
        test_baseline=None,
        test_log_loss=None,
        overfitting=None,
        knows_test_rows=True,
    )
