"""The command ``goco jobscript``: print a batch script, or an MPIJob of Kubernetes, for an experiment."""

from __future__ import annotations

import argparse
import re
import shlex
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from goco_mpi.errors import InputError, check_one_of, check_range

if TYPE_CHECKING:
    from goco_mpi.cluster.batch_script.job import Run
    from goco_mpi.config.schema import RunConfig

DEFAULT_VOLUME = "goco"
SRUN_PROTOCOLS = ("pmi2", "pmix", "cray_shasta", "none")


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.cluster.batch_script.job import Job, job_name, parse_time
    from goco_mpi.cluster.batch_script.kubernetes import KUBERNETES, render_mpi_job
    from goco_mpi.cluster.batch_script.render import SCHEDULERS, render
    from goco_mpi.config.notices import notices
    from goco_mpi.config.reading import read_config

    on_kubernetes = options.scheduler == KUBERNETES
    launcher, mpi = _kubernetes_launcher(options) if on_kubernetes else _launcher(options)
    check_range("--nodes", options.nodes, 1, 2**20)
    check_range("--ranks-per-node", options.ranks_per_node, 1, 2**12)
    name = Path(options.experiment).stem
    out = str(options.out or Path("runs") / name)
    runs, members = _member_runs(options, out) if options.array else (_runs(options, out), 0)
    job = Job(
        command=shlex.join(["goco", "jobscript", *options.words]),
        experiment=options.experiment,
        name=job_name(name),
        nodes=options.nodes,
        runs=tuple(runs),
        time_s=parse_time(options.time),
        launcher=launcher,
        mpi=mpi,
        cores=options.cores,
        members=members,
        chain=options.chain,
        requeue=options.requeue,
        container=options.container or "",
        prologue=options.prologue,
        directives=tuple(options.directive),
        memory=_memory(options.memory or ""),
        ranks_per_node=options.ranks_per_node,
    )
    lines = []
    if on_kubernetes:
        print(render_mpi_job(job, options.volume or DEFAULT_VOLUME), end="")
    else:
        print(render(job, SCHEDULERS[options.scheduler]), end="")
        lines += SCHEDULERS[options.scheduler].notices(job)
    if not options.array:
        lines += notices(read_config(options.experiment, options.set, quiet=True), job.n_ranks)
    for line in lines:
        print(f"goco: {line}", file=sys.stderr)
    return 0


def _memory(text: str) -> str:
    """Return a size as Slurm writes it: ``64gb`` and ``64Gi`` are ``64G``."""
    found = re.fullmatch(r"([0-9]+[MGT])I?B?", text.upper())
    return found[1] if found else text


def _launcher(options: argparse.Namespace) -> tuple[str, str]:
    """Return the launcher of a batch script, and the interface between srun and the MPI library."""
    from goco_mpi.cluster.batch_script.job import SRUN
    from goco_mpi.cluster.batch_script.render import SCHEDULERS

    launcher = options.launcher or SCHEDULERS[options.scheduler].launchers[0]
    if options.volume:
        raise InputError(f"--volume is an option for kubernetes. Leave it out for {options.scheduler}.")
    if options.mpi and launcher != SRUN:
        raise InputError(f"--mpi is an option of srun, but the launcher is {launcher}. Leave --mpi out.")
    if options.mpi and not re.fullmatch(r"pmix_v[0-9]+", options.mpi):
        check_one_of("--mpi of srun", options.mpi, SRUN_PROTOCOLS)
    return launcher, options.mpi or ""


def _kubernetes_launcher(options: argparse.Namespace) -> tuple[str, str]:
    """Return the launcher and the MPI library of an MPIJob, after refusing the options that it does not have."""
    from goco_mpi.cluster.batch_script.job import MPIEXEC
    from goco_mpi.cluster.batch_script.kubernetes import IMPLEMENTATIONS

    for option, is_given, advice in (
        ("--array", options.array, "Write an MPIJob for each experiment."),
        ("--chain", options.chain != 1, "Set a longer --time, or use --requeue."),
        ("--launcher", options.launcher, "The launcher is the mpiexec of the image."),
        ("--prologue", options.prologue, "Install what the run needs in the image."),
        ("--directive", options.directive, "Edit the printed file."),
    ):
        if is_given:
            raise InputError(f"{option} is not available for kubernetes. {advice}")
    return MPIEXEC, options.mpi or next(iter(IMPLEMENTATIONS))


def _runs(options: argparse.Namespace, out: str) -> list[Run]:
    """Return the runs of an experiment, after checking the experiment for each number of ranks."""
    from goco_mpi.cluster.batch_script.job import Run
    from goco_mpi.config.layout import lay_out
    from goco_mpi.config.reading import read_config

    given = tuple(options.set)
    if not options.scaling:
        (n_ranks,) = _sizes(options)
        lay_out(read_config(options.experiment, given), n_ranks)
        return [Run(n_ranks, out, given)]
    runs: list[Run] = []
    for n_ranks in _sizes(options):
        settings = given + _scaled(read_config(options.experiment, given, quiet=True), options.scaling, n_ranks)
        lay_out(read_config(options.experiment, settings, quiet=bool(runs)), n_ranks)
        runs.append(Run(n_ranks, f"{out}/{n_ranks}", settings))
    return runs


def _sizes(options: argparse.Namespace) -> list[int]:
    """Return the ranks of each run: those of all nodes, in a scaling study after those of 1, 2, 4, ... nodes."""
    fewer = [2**power for power in range((options.nodes - 1).bit_length())] if options.scaling else []
    return [nodes * options.ranks_per_node for nodes in (*fewer, options.nodes)]


def _scaled(config: RunConfig, scaling: str, n_ranks: int) -> tuple[str, ...]:
    """Return the settings that change an experiment for one rank to one of a scaling study.

    Weak scaling multiplies samples and shards by the number of ranks. Strong scaling divides ``inject.work_s`` by it,
    as each rank has that part of the data.
    """
    from goco_mpi.config.data_source import SYNTHETIC

    if scaling == "strong":
        return (f"inject.work_s={config.inject.work_s / n_ranks:g}",) if config.inject.work_s else ()
    if config.data.source not in SYNTHETIC:
        raise InputError(
            f"--scaling weak needs generated data, such as data.source = 'synthetic_regression'. "
            f"Got {config.data.source!r}."
        )
    n_samples = config.data.synthetic.n_samples * n_ranks
    return (f"data.synthetic.n_samples={n_samples}", f"data.shards={config.data.n_shards * n_ranks}")


def _member_runs(options: argparse.Namespace, out: str) -> tuple[list[Run], int]:
    """Return the runs of each element of a job array, and the number of elements."""
    from goco_mpi.cluster.batch_script.job import Run
    from goco_mpi.simulate.sweeps.sweep_file import read_sweep

    if options.set:
        raise InputError("--array runs a sweep without changes. Leave out --set, or edit the sweep file.")
    sweep = read_sweep(options.experiment)
    if sweep.mode != "mpi":
        raise InputError(
            f"--array needs a sweep with mode = 'mpi'. {options.experiment!r} simulates. Set the mode in it."
        )
    sizes = _sizes(options)
    settings: list[tuple[str, ...]] = []
    for number, member in enumerate(sweep.members):
        name = f"Run {number} ({member.label}) of {options.experiment!r}"
        if member.config is None:
            raise InputError(f"{name} is not valid: {member.config_error}")
        if member.workers != sizes[-1] and not options.scaling:
            raise InputError(
                f"Every run must have as many ranks as the job, {sizes[-1]}. {name} has "
                f"{member.workers}. Set ranks = {sizes[-1]}, or write a sweep for each size."
            )
        try:
            own = [_checked_settings(member.config, options.scaling, n_ranks) for n_ranks in sizes]
        except InputError as error:
            raise InputError(f"{name} is not valid: {error}") from None
        settings = settings or own
        if own != settings:
            raise InputError(
                f"--scaling changes all runs of a sweep in the same way. {name} has other data or another "
                "inject.work_s than run 0. Write a sweep for each."
            )
    if len({member.identity for member in sweep.members}) < len(sweep.members):
        raise InputError(
            f"Two runs of {options.experiment!r} are the same, and an array would write them to one directory. Remove "
            "one of them."
        )
    return [Run(size, out, own) for size, own in zip(sizes, settings, strict=True)], len(sweep.members)


def _checked_settings(config: RunConfig, scaling: str | None, n_ranks: int) -> tuple[str, ...]:
    """Return the settings of a sweep's run on a number of ranks, after checking the experiment with them."""
    from goco_mpi.config.layout import lay_out
    from goco_mpi.config.reading import change_keys, parse_config, parse_override
    from goco_mpi.config.schema import to_dict

    settings = _scaled(config, scaling, n_ranks) if scaling else ()
    tables = to_dict(config)
    change_keys(tables, dict(map(parse_override, settings)))
    lay_out(parse_config(tables) if settings else config, n_ranks)
    return settings
