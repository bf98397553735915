"""The command ``goco jobscript``: print a batch script, or an MPIJob of Kubernetes, for an experiment."""

import argparse
import re
import shlex
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

from goco_mpi.cli.experiment_commands import run_directory_of
from goco_mpi.errors import InputError, check_one_of, check_range, with_and

if TYPE_CHECKING:
    from goco_mpi.cluster.batch_script.job import Run
    from goco_mpi.config.schema import RunConfig
    from goco_mpi.simulate.sweeps.sweep_file import Sweep

DEFAULT_VOLUME = "goco"
SRUN_PROTOCOLS = ("pmi2", "pmix", "cray_shasta", "none")

MAX_FIRST_NODES = 64
"""Largest number of nodes that is tried as the first of a series, if no power of two fits."""


def run(options: argparse.Namespace) -> int:
    """Run the command; return its exit code."""
    from goco_mpi.cli.job_inputs import inputs_of
    from goco_mpi.cluster.batch_script.job import Job, job_name, parse_time
    from goco_mpi.cluster.batch_script.kubernetes import KUBERNETES, render_mpi_job
    from goco_mpi.cluster.batch_script.render import SCHEDULERS, render
    from goco_mpi.config.data_source import check_source
    from goco_mpi.config.reading import read_config
    from goco_mpi.simulate.sweeps.stored_members import as_stored
    from goco_mpi.simulate.sweeps.sweep_directory import default_directory
    from goco_mpi.simulate.sweeps.sweep_file import read_sweep

    on_kubernetes = options.scheduler == KUBERNETES
    launcher, mpi = _kubernetes_launcher(options) if on_kubernetes else _launcher(options)
    check_range("--nodes", options.nodes, 1, 2**20)
    check_range("--ranks-per-node", options.ranks_per_node, 1, 2**12)
    if options.array:
        sweep = read_sweep(options.experiment)
        out = options.out or default_directory(options.experiment, sweep)
        sweep = as_stored(sweep, Path(out))
        (runs, notices), members = _member_runs(options, sweep, str(out)), len(sweep.members)
        configs = [member.config for member in sweep.members if member.config is not None]
    else:
        configs = [read_config(options.experiment, options.set)]
        if not configs[0].model.is_own:
            check_source(configs[0].data.source)
        (runs, notices), members = _runs(options, configs[0], str(run_directory_of(options))), 0
    job = Job(
        command=shlex.join(["goco", "jobscript", *options.words]),
        experiment=options.experiment,
        name=job_name(Path(options.experiment).stem),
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
        inputs=inputs_of(options.experiment, options.set, configs) if options.container and not on_kubernetes else (),
    )
    lines = []
    if on_kubernetes:
        print(render_mpi_job(job, options.volume or DEFAULT_VOLUME), end="")
    else:
        print(render(job, SCHEDULERS[options.scheduler]), end="")
        lines += SCHEDULERS[options.scheduler].notices(job)
    for line in lines + notices:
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


def _runs(options: argparse.Namespace, config: RunConfig, out: str) -> tuple[list[Run], list[str]]:
    """Return the runs of an experiment and notices, after checking the experiment for each number of ranks."""
    from goco_mpi.cluster.batch_script.job import Run
    from goco_mpi.config.layout import lay_out
    from goco_mpi.config.notices import notices
    from goco_mpi.config.reading import read_config
    from goco_mpi.config.schema import replace

    def settings(n_ranks: int) -> tuple[str, ...]:
        return (*options.set, *_scaled_settings(config, options.scaling, n_ranks))

    def check(n_ranks: int) -> None:
        lay_out(read_config(options.experiment, settings(n_ranks), quiet=True), n_ranks)

    sizes, lines = _sizes(options, check)
    runs = [Run(n_ranks, f"{out}/{n_ranks}" if options.scaling else out, settings(n_ranks)) for n_ranks in sizes]
    largest = read_config(options.experiment, settings(sizes[-1]), quiet=True)
    return runs, lines + notices(replace(config, data=largest.data), sizes[-1], is_real=True)


def _sizes(options: argparse.Namespace, check: Callable[[int], None]) -> tuple[list[int], list[str]]:
    """Return the ranks of each run, and notices. ``check`` raises an error for a number of ranks that does not fit."""
    per_node = options.ranks_per_node
    if not options.scaling:
        check(options.nodes * per_node)
        return [options.nodes * per_node], []
    sizes, lines = series(options.nodes, lambda nodes: check(nodes * per_node))
    return [nodes * per_node for nodes in sizes], lines


def _member_runs(options: argparse.Namespace, sweep: Sweep, out: str) -> tuple[list[Run], list[str]]:
    """Return the runs of each element of a job array, and notices."""
    from goco_mpi.cluster.batch_script.job import Run

    if options.set:
        raise InputError("--array runs a sweep without changes. Leave out --set, or edit the sweep file.")
    if sweep.mode != "mpi":
        raise InputError(
            f"--array needs a sweep with mode = 'mpi'. {options.experiment!r} simulates. Set the mode in it."
        )
    if sweep.scaling:
        raise InputError(
            f"--array chooses the numbers of ranks itself. Remove scaling and grid.ranks from {options.experiment!r}, "
            f"and use --scaling {sweep.scaling}."
        )
    most = options.nodes * options.ranks_per_node
    configs: dict[str, RunConfig] = {}
    for number, member in enumerate(sweep.members):
        name = f"Run {number} ({member.label}) of {options.experiment!r}"
        if member.config is None:
            raise InputError(f"{name} is not valid: {member.config_error}")
        if member.workers != most and not options.scaling:
            raise InputError(
                f"Every run must have as many ranks as the job, {most}. {name} has "
                f"{member.workers}. Set ranks = {most}, or write a sweep for each size."
            )
        configs[name] = member.config

    def check(n_ranks: int) -> None:
        for name, config in configs.items():
            try:
                _check_scaled(config, options.scaling, n_ranks)
            except InputError as error:
                raise InputError(f"{name} is not valid: {error}") from None

    sizes, lines = _sizes(options, check)
    first = next(iter(configs.values()))
    for name, config in configs.items():
        if _scaled_settings(config, options.scaling, most) != _scaled_settings(first, options.scaling, most):
            raise InputError(
                f"--scaling changes all runs of a sweep in the same way. {name} has other data or another "
                "inject.work_s than run 0. Write a sweep for each."
            )
    if len({member.identity for member in sweep.members}) < len(sweep.members):
        raise InputError(
            f"Two runs of {options.experiment!r} are the same, and an array would write them to one directory. Remove "
            "one of them."
        )
    return [Run(size, out, _scaled_settings(first, options.scaling, size)) for size in sizes], lines


def _scaled_settings(config: RunConfig, scaling: str | None, n_ranks: int) -> tuple[str, ...]:
    from goco_mpi.config.scaling import scaled

    return tuple(f"{key}={value:.15g}" for key, value in scaled(config, scaling, n_ranks).items())


def _check_scaled(config: RunConfig, scaling: str | None, n_ranks: int) -> None:
    """Check the experiment of a sweep's run with its settings for a number of ranks."""
    from goco_mpi.config.layout import lay_out
    from goco_mpi.config.reading import change_keys, parse_config, parse_override
    from goco_mpi.config.schema import to_dict

    settings = _scaled_settings(config, scaling, n_ranks)
    tables = to_dict(config)
    change_keys(tables, dict(map(parse_override, settings)))
    lay_out(parse_config(tables) if settings else config, n_ranks)


# --- the numbers of nodes of a scaling study ---


def series(most: int, check: Callable[[int], object]) -> tuple[list[int], list[str]]:
    """Return the numbers of nodes that fit the experiment, and a notice if some are left out.

    They are 1, 2, 4, ... and ``most``. If no smaller power of two fits, they double from the fewest nodes that fit.

    Parameters
    ----------
    most : int
    check : callable (nodes)
        Raises an `InputError` if the experiment does not fit so many nodes.

    Raises
    ------
    InputError
        If the experiment does not fit ``most`` nodes, or no smaller number.
    """
    check(most)
    errors: dict[int, InputError] = {}

    def fits(nodes: int) -> bool:
        try:
            check(nodes)
        except InputError as error:
            errors[nodes] = error
        return nodes not in errors

    powers = _doubled(1, most)
    fewer = list(filter(fits, powers))
    left_out = [nodes for nodes in powers if nodes not in fewer]
    if not left_out:
        return [*fewer, most], []
    reason = f"On {_nodes(left_out[-1:])}: {errors[left_out[-1]]}"
    if not fewer:
        first = next(filter(fits, range(3, min(most, MAX_FIRST_NODES + 1))), None)
        if first is None:
            raise InputError(
                f"--scaling needs runs on fewer nodes than {most}, and the experiment does not fit them. {reason} "
                "Change that key, or raise --nodes."
            )
        fewer = list(filter(fits, _doubled(first, most)))
    return [*fewer, most], [f"--scaling runs on {_nodes([*fewer, most])}, and leaves out {_nodes(left_out)}. {reason}"]


def _doubled(first: int, most: int) -> list[int]:
    return [first << power for power in range(most.bit_length()) if first << power < most]


def _nodes(numbers: list[int]) -> str:
    return "1 node" if numbers == [1] else f"{with_and(map(str, numbers))} nodes"
