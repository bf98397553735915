"""Fill in the keys of an experiment that follow from its data, from the job, or from the run that the job resumes."""

import contextlib
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import follows_hosts, with_hosts, with_ranks, with_rates
from goco_mpi.config.default_copies import default_copies
from goco_mpi.config.families import family_of
from goco_mpi.config.layout import lay_out
from goco_mpi.config.schema import RunConfig, replace
from goco_mpi.data.decisions import Decisions, decide, needs_rows, with_plain_decisions
from goco_mpi.data.readers import Location, locate
from goco_mpi.errors import InputError
from goco_mpi.mpi.session import Session
from goco_mpi.record import checkpoint_files
from goco_mpi.record.resumed_experiment import documents_of, with_recorded_decisions
from goco_mpi.run.loading import copies_in_memory

WAIT_FOR_ROOT_S = 2.0
"""Time that rank 0 has for the decisions on a small source, before a second rank imports the reader too."""


def decisions_of_job(session: Session, read: Callable[[], RunConfig], resumed: Path | None) -> Decisions:
    """Return the experiment that rank 0 reads, with the decisions of its record or else of its data. Collective."""

    def prepare() -> tuple[RunConfig, Location] | Decisions:
        given = read() if resumed is None else with_recorded_decisions(read(), resumed)
        if not needs_rows(config := with_plain_decisions(given)):
            return decide(config)
        lay_out(config, session.size)  # a wrong graph should not wait for the data
        return config, locate(config.data)

    if isinstance(found := session.from_root(prepare), Decisions):
        return found
    from goco_mpi.run.first_answer import first_answer

    config, location = found
    delay_s = 0.0 if location.by_all else WAIT_FOR_ROOT_S
    return first_answer(session, lambda: decide(config), location.is_visible, delay_s, location.import_reader)


def experiment_of_job(
    config: RunConfig, hosts: Sequence[str], memory: int, resumed: Path | None, verbose: bool
) -> RunConfig:
    """Return the experiment of a job with so many bytes of memory, which may resume a run directory. On one rank."""
    n_ranks, recorded = len(hosts), {}
    if resumed is not None:
        config = _with_recorded_shards(config, resumed)
        with contextlib.suppress(InputError, OSError):  # `find_resume_point` reports that
            recorded = _recorded_placement(resumed, n_ranks)
    config = _with_nodes(with_rates(config), hosts, recorded)
    return with_ranks(_with_copies(config, n_ranks, memory, recorded.get("replication"), verbose), n_ranks)


def _with_nodes(config: RunConfig, hosts: Sequence[str], recorded: dict[str, Any]) -> RunConfig:
    """Return an experiment with the nodes of this job, or with those of the ``recorded`` placement that it resumes.

    The states of gossip belong to one placement. One solver serves any nodes, but a list of nodes might change the
    order of the sums in a run whose release had no such list.
    """
    found = with_hosts(config, hosts)
    is_given = config.placement.ranks_per_node or config.placement.nodes
    if is_given or not recorded or not follows_hosts(config):
        return found
    if checkpoint_files.has_one_solver(config) and ("nodes" in recorded or not found.placement.nodes):
        return found
    ranks_per_node, nodes = recorded.get("ranks_per_node"), tuple(recorded.get("nodes", ()))
    return replace(config, placement=replace(config.placement, ranks_per_node=ranks_per_node, nodes=nodes))


def _with_copies(config: RunConfig, n_ranks: int, memory: int, recorded: int | None, verbose: bool) -> RunConfig:
    """Return an experiment with its default number of copies. Print why each shard is not on two ranks, if so.

    A resumed run on as many ranks keeps its copies, even if this job has other nodes or another amount of memory.
    """
    if not family_of(config.method.kind).chooses_copies(config, n_ranks):
        return config
    if recorded:
        copies = min(recorded, n_ranks)
    else:
        wanted, _ = default_copies(config, n_ranks)
        copies, reason = default_copies(config, n_ranks, copies_in_memory(config, memory, wanted))
        if copies != 2 and verbose:
            ranks = "one rank" if copies == 1 else f"{copies} ranks"
            print(f"goco: each shard is on {ranks}, as {reason}.", file=sys.stderr, flush=True)
    return replace(config, placement=replace(config.placement, replication=copies))


def _recorded_tables(out: Path, name: str) -> list[dict[str, Any]]:
    return [table for document in documents_of(out) if (table := document.get("config", {}).get(name))]


def _recorded_placement(out: Path, n_ranks: int) -> dict[str, Any]:
    """Return the placement of the last job of this size; empty if there was no such job."""
    jobs = (one for one in documents_of(out) if one.get("environment", one).get("n_ranks") == n_ranks)
    return next(filter(None, (one["config"].get("placement") for one in jobs)), {})


def _with_recorded_shards(config: RunConfig, out: Path) -> RunConfig:
    """Return an experiment with the shards of the run in ``out``. Its folds, scaling and checksum depend on them."""
    if config.data.shards is not None or not checkpoint_files.has_one_solver(config):
        return config
    n_shards = None
    with contextlib.suppress(InputError, OSError):  # `find_resume_point` reports that
        n_shards = next((table.get("shards") for table in _recorded_tables(out, "data")), None)
    return replace(config, data=replace(config.data, shards=n_shards))
