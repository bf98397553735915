"""Fill in the keys of an experiment that follow from the job, or from the run that the job resumes."""

import contextlib
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from goco_mpi.config.compatibility import follows_hosts, with_hosts, with_ranks, with_rates
from goco_mpi.config.data_keys import UNCHECKED, DataConfig
from goco_mpi.config.default_copies import chooses_copies, default_copies
from goco_mpi.config.penalty_search import as_recorded
from goco_mpi.config.reader_options import ReaderOption
from goco_mpi.config.schema import PathConfig, RunConfig, replace
from goco_mpi.core.methods.goco import age_grows
from goco_mpi.errors import InputError
from goco_mpi.mpi.run.loading import copies_in_memory
from goco_mpi.record import checkpoint_files
from goco_mpi.record.resumable import resumable_checkpoints
from goco_mpi.upgrade.tables import recorded_experiment


def experiment_of_job(
    config: RunConfig, hosts: Sequence[str], memory: int, resumed: Path | None, verbose: bool
) -> RunConfig:
    """Return the experiment of a job with so many bytes of memory, which may resume a run directory. On one rank."""
    n_ranks, recorded = len(hosts), {}
    if resumed is not None:
        config = _with_recorded_shards(with_recorded_rules(config, resumed), resumed)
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
    if not chooses_copies(config, n_ranks):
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


def _documents(out: Path) -> list[dict[str, Any]]:
    """Return the document of each checkpoint, newest first, or else that of the result of the run."""
    from goco_mpi.record.run_directory import read_run

    documents = [found.document for found in resumable_checkpoints(checkpoint_files.directory_of(out))]
    return [read_run(out).run] if not documents and (out / "run.json").exists() else documents


def _recorded_tables(out: Path, name: str) -> list[dict[str, Any]]:
    return [table for document in _documents(out) if (table := document.get("config", {}).get(name))]


def _recorded_placement(out: Path, n_ranks: int) -> dict[str, Any]:
    """Return the placement of the last job of this size; empty if there was no such job."""
    jobs = (one for one in _documents(out) if one.get("environment", one).get("n_ranks") == n_ranks)
    return next(filter(None, (one["config"].get("placement") for one in jobs)), {})


def _with_recorded_shards(config: RunConfig, out: Path) -> RunConfig:
    """Return an experiment with the shards of the run in ``out``. Its folds, scaling and checksum depend on them."""
    if config.data.shards is not None or not checkpoint_files.has_one_solver(config):
        return config
    n_shards = None
    with contextlib.suppress(InputError, OSError):  # `find_resume_point` reports that
        n_shards = next((table.get("shards") for table in _recorded_tables(out, "data")), None)
    return replace(config, data=replace(config.data, shards=n_shards))


def with_recorded_rules(config: RunConfig, out: Path) -> RunConfig:
    """Return an experiment with the rules and defaults of the run in ``out``, unless it names others."""
    with contextlib.suppress(InputError, OSError):  # `find_resume_point` reports that
        if config.path.penalty and config.path.rules == PathConfig().rules and (paths := _recorded_tables(out, "path")):
            config = replace(config, path=replace(config.path, rules=paths[0].get("rules", 1)))
        for method in _recorded_tables(out, "method")[:1]:
            if age_grows(config.method) and not method.get("age_grows"):
                config = replace(config, method=replace(config.method, age_grows=False))
            if config.method.rates is None and method.get("rates") == "stated":
                config = with_rates(config, has_time=False)  # earlier releases took them from [inject]
        if models := _recorded_tables(out, "model"):
            config = as_recorded(config, models[0].get("search", False))
        if recorded := _recorded_tables(out, "data"):
            return replace(config, data=_with_recorded_reading(config.data, recorded[0]))
    return config


def _with_recorded_reading(data: DataConfig, recorded: dict[str, Any]) -> DataConfig:
    """Return ``[data]`` with the options that give the columns of a stored run."""
    names = recorded_experiment({"data": recorded})["data"].get("reader_options", ())
    options = tuple(option for option in ReaderOption if option in names)
    if ReaderOption.UNCHECKED_QUOTES in options and data.quotes == UNCHECKED and recorded.get("quotes", True) is True:
        data = replace(data, quotes=True)  # the same in other words
    return replace(data, reader_options=options)
