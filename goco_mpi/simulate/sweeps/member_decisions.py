"""Decide the experiment of a member when it runs, and check that the models of finished members are unchanged.

Members with equal data, model and seed share their decisions.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import with_ranks, with_rates
from goco_mpi.config.keys import value_of
from goco_mpi.config.schema import RunConfig, replace
from goco_mpi.data.decisions import Decisions, decide, key_of
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.errors import InputError
from goco_mpi.record.data_identity import DataIdentity, identity_in
from goco_mpi.record.resumed_experiment import with_recorded_decisions
from goco_mpi.record.run_directory import RunRecord
from goco_mpi.simulate.sweeps.sweep_file import Member


class MemberDecisions:
    """The decisions that one process has taken for the members of a sweep."""

    def __init__(self) -> None:
        self._known: dict[str, dict[str, Any]] = {}

    def decide(self, config: RunConfig, mode: str, resumed: Path | None) -> Decisions:
        """Return the experiment of a member as a study, with the decisions of the run in ``resumed`` if it has any.

        Raises
        ------
        InputError
            If the data cannot be read, or if keys do not go with a decision.
        """
        if resumed is not None:
            config = with_recorded_decisions(config, resumed, is_study=True)
        subject = _subject(config)
        if (values := self._known.get(subject)) is not None:
            config = config.with_decided(values)
        found, notices = decide(config, is_study=True)
        if values is None:
            self._known[subject] = _taken(config, found)
        if mode != "mpi":  # a job may resume a run with other rates
            found = with_rates(found, has_time=mode == "time")
        return Decisions(found, notices)


def _subject(config: RunConfig) -> str:
    """Return what the decisions depend on. The default partition differs by method, and does not matter."""
    data = replace(config.data, partition="iid") if config.data.partition == "in_order" else config.data
    return repr((config.seed, data, config.model, config.path, config.stop.target_loss is None))


def _taken(given: RunConfig, found: RunConfig) -> dict[str, Any]:
    return {key: value_of(found, key) for key in found.decided if key not in given.decided}


def for_all_members(notice: str) -> tuple[str, str]:
    """Return the topic of a member's notice, and its text for a sweep, which prints one notice on each topic."""
    if key_of(notice) == "model.l2":
        return "model.l2", f"{notice} Members with another seed, model or data get their own."
    return notice, notice


def check_same_models(finished: Iterable[tuple[Member, RunRecord]]) -> None:
    """Build each different model of some members again, and raise an `InputError` if it is not the recorded one."""
    built: dict[str, DataIdentity] = {}
    for member, record in finished:
        if member.config is None or not member.config.model.is_own or (before := identity_in(record.run)) is None:
            continue
        config = with_ranks(member.config, member.workers)
        if (key := repr((config.model, config.data, config.seed))) not in built:
            built[key] = OwnProblem(config).identity
        if subject := difference(before, built[key]):
            raise InputError(
                f"{config.model.kind!r} builds another model than in the run {str(record.path)!r}: {subject} differ. "
                "Restore its data, or choose another --out."
            )
