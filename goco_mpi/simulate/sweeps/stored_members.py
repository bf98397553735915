"""Find the members of a sweep that an earlier release has stored, by the experiments in their records."""

import contextlib
import json
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import with_ranks, with_rates
from goco_mpi.config.default_copies import default_copies
from goco_mpi.config.penalty_search import with_one_fit
from goco_mpi.config.reading import flat, read_toml, recorded_config
from goco_mpi.config.schema import NODE_KEYS, RunConfig, to_dict
from goco_mpi.core.methods import is_outside_method
from goco_mpi.errors import InputError
from goco_mpi.record import checkpoint_files
from goco_mpi.record.resumable import resumable_checkpoints
from goco_mpi.simulate.sweeps.sweep_file import Member, Sweep, read_sweep
from goco_mpi.upgrade import sweeps as earlier

_DAMAGE = (InputError, OSError, ValueError, LookupError, TypeError, AttributeError)


@dataclass(frozen=True)
class _Stored:
    """A member on the disk. Before its first run and in a scaling study, it fits any number of ranks."""

    name: str
    tables: dict[str, Any]
    n_ranks: int | None
    modes: frozenset[str] | None
    is_of_job: bool
    """Whether a job has filled in the keys that follow from its ranks and hosts."""

    @property
    def form(self) -> tuple[bool, bool]:
        """The last arguments of `_key`."""
        return self.is_of_job, earlier.has_plain_rates(self.tables)


type _Index = dict[tuple[bool, bool], dict[tuple[str, int | None], list[str]]]


def as_stored(sweep: Sweep, out: Path) -> Sweep:
    """Return a sweep as the earlier release has read it that has stored some of its members; else as it is.

    These members keep their run directories, and the others get the same objective.
    """
    if not (stored := [one for name in _earlier_names(out) if (one := _read(out, name))]):
        return sweep
    best: list[Member] = []
    for group in earlier.possible_rules(one.tables for one in stored):
        readings = [read_sweep(sweep.file, rules=rules).members for rules in group]
        index = _index(stored, sweep.mode, readings[0])
        found = sorted((_renamed(members, index, sweep.mode) for members in readings), key=_n_stored, reverse=True)
        members = [next(filter(_is_stored, same), same[0]) for same in zip(*found, strict=True)]
        best = max(best, members, key=_n_stored)
    if not _n_stored(best):
        return sweep
    notice = (
        f"{str(out)!r} has runs of an earlier goco, so all members keep its defaults. For today's defaults, choose "
        "another --out."
    )
    members = best if sweep.only is None else [best[sweep.only]]
    return replace(sweep, members=tuple(replace(member, notices=(notice,)) for member in members))


def _is_stored(member: Member) -> bool:
    return earlier.is_earlier_name(member.identity)


def _n_stored(members: Sequence[Member]) -> int:
    return sum(map(_is_stored, members))


def _earlier_names(out: Path) -> list[str]:
    names = set[str]()
    for folder in out / "runs", out / "experiments":
        with contextlib.suppress(OSError):
            names.update(name.partition(".")[0] for name in os.listdir(folder))  # noqa: PTH208 - far faster
    return sorted(filter(earlier.is_earlier_name, names))


def _read(out: Path, name: str) -> _Stored | None:
    """Return a member from its experiment file, or else from its result or checkpoint; None if all are damaged."""
    tables, n_ranks, mode = next(_records(out / "runs" / name), (None, None, None))
    with contextlib.suppress(*_DAMAGE):
        given = earlier.of_experiment_file(read_toml(out / "experiments" / f"{name}.toml", "experiment"))
        return _checked(_Stored(name, given, n_ranks, frozenset({"mpi", mode}) if mode else None, False))
    with contextlib.suppress(*_DAMAGE):
        return _checked(_Stored(name, tables, n_ranks, frozenset({mode}), mode == "mpi")) if tables and mode else None
    return None


def _checked(stored: _Stored) -> _Stored:
    """Return a member, or raise an error if its experiment lacks a part that every release has written."""
    earlier.possible_rules([stored.tables])
    if not isinstance(stored.tables["method"]["kind"], str):
        raise TypeError
    return stored


def _records(directory: Path) -> Iterator[tuple[Any, Any, Any]]:
    """Yield the experiment, the ranks and the mode from the result of a run, and from its checkpoints."""
    with contextlib.suppress(*_DAMAGE):
        run = json.loads((directory / "run.json").read_text())
        simulation = {"has_time": run["result"]["wall_s"] is not None} if run["environment"].get("simulated") else None
        yield run["config"], run["environment"]["n_ranks"], _mode(simulation)
    with contextlib.suppress(*_DAMAGE):
        for found in resumable_checkpoints(checkpoint_files.directory_of(directory)):
            simulation = found.document["metadata"].get(checkpoint_files.SIMULATION)
            yield found.document["config"], (simulation or found.document)["n_ranks"], _mode(simulation)


def _mode(simulation: dict[str, Any] | None) -> str:
    return "mpi" if simulation is None else "time" if simulation["has_time"] else "simulate"


def _index(stored: Sequence[_Stored], mode: str, members: Sequence[Member]) -> _Index:
    """Return the names of the stored members of a mode, by form, experiment and ranks."""
    kinds = {member.config.method.kind for member in members if member.config}  # no other module is imported
    index: _Index = {}
    for one in stored:
        kind = one.tables["method"]["kind"]
        if (one.modes is None or mode in one.modes) and (kind in kinds or not is_outside_method(kind)):
            with contextlib.suppress(*_DAMAGE):
                key = _key(recorded_config(one.tables), one.n_ranks or 1, mode, *one.form)
                index.setdefault(one.form, {}).setdefault((key, one.n_ranks), []).append(one.name)
    return index


def _renamed(members: Sequence[Member], index: _Index, mode: str) -> list[Member]:
    """Give members the names of their stored runs. A name that fits any ranks goes to one of them."""
    names: dict[str, str] = {}
    n_taken: dict[tuple[tuple[bool, bool], str], int] = {}
    for member in {member.identity: member for member in members}.values():
        keys = {}
        for form in sorted(index) if member.config else ():
            with contextlib.suppress(InputError):  # it cannot run on its ranks
                keys[form] = _key(member.config, member.workers, mode, *form)  # type: ignore[arg-type]
        found = [name for form, key in keys.items() for name in index[form].get((key, member.workers), ())]
        for form, key in keys.items():
            place = n_taken.get((form, key), 0)
            if not found and (found := index[form].get((key, None), [])[place : place + 1]):
                n_taken[form, key] = place + 1
        if found:
            names[member.identity] = found[0]
    return [replace(member, identity=names.get(member.identity, member.identity)) for member in members]


def _key(config: RunConfig, n_ranks: int, mode: str, is_of_job: bool, has_plain_rates: bool) -> str:
    """Return a text that is the same for the experiment of a member and for that of its record."""
    config = with_rates(with_one_fit(config), has_time=mode != "simulate" and not has_plain_rates)
    left_out = {"decided"}
    if is_of_job:
        copies = config.placement.replication or default_copies(config, n_ranks)[0]
        config = with_ranks(config.with_keys({"placement.replication": copies}), n_ranks)
        left_out.update(NODE_KEYS)
    keys = {key: value for key, value in flat(to_dict(config)).items() if key not in left_out}
    return json.dumps(earlier.comparable(keys, has_plain_rates), sort_keys=True)
