"""A whole job on emulated nodes of which some are slow, beside the same solver without copies, which waits for them.

The job ``run`` is ``goco run`` on a click log, from its imports to its exit. In ``rows``, the rows take most of the
time: each node has that log one and a half times, with few features. ``fit`` fits a dense array three times, of which
the last two count. ``gossip`` is ``goco run`` with the file of ``goco init --method goco``, beside ``lbfgs`` with the
same penalty and tolerance. Each run is added to a file, and is not repeated. Tables and figure show that whole file.
It needs Linux, and uses one core.
"""

import compileall
import itertools
import sys
from collections.abc import Iterator, Sequence

from benchmarks.measuring import ROOT, Row, Setup
from benchmarks.slow_jobs import cases, drawing, tables
from benchmarks.slow_jobs.cases import Case
from benchmarks.slow_jobs.launch import data_name, launch, on_last_core, write_input
from goco_mpi.errors import InputError, check_range

DEFAULT_ROWS = 800_000
FREEZING_JOBS = {"run", cases.GOSSIP}


def measure(setup: Setup) -> Iterator[Row]:
    """Make the runs that the file lacks, yield the tables, and draw the figure."""
    check_range("--ranks", setup.n_ranks, 2, 1024)
    check_range("--rows", setup.n_rows, 1000, 1 << 40)
    for scenario in setup.scenarios:
        if cases.parse(scenario)[0] == cases.FROZEN and not FREEZING_JOBS.intersection(setup.jobs):
            raise InputError("The scenario frozen needs --jobs run or gossip.")
    known, seeds = cases.read(setup.results), setup.seeds or range(setup.repeats)
    wanted = dict.fromkeys(
        Case(job, data_name(setup, job), setup.n_ranks, scenario, seed, way)
        for job, seed, scenario in itertools.product(setup.jobs, seeds, setup.scenarios)
        if job in FREEZING_JOBS or scenario != cases.FROZEN
        for way in cases.ways_of(job)[:: -1 if seed % 2 else 1]  # so that neither is always the first
    )
    if known:
        print(f"The {len(known)} runs in {setup.results} are kept. Delete it if the code has changed.", file=sys.stderr)
    if missing := [case for case in wanted if case not in known]:
        _run_on_last_core(setup, missing)
    results = cases.read(setup.results)
    if not cases.by_scenario(results):
        raise InputError(f"--results must have a run of each way. Got {str(setup.results)!r}. Leave out --no-runs.")
    yield from tables.rows(results)
    cases.check_same_model(results)
    drawing.draw(results, path := setup.figure or setup.results.with_suffix(".svg"))
    print(f"\nAll runs of a workload give the same model, within the tolerance. The figure is in {path}.")


def _run_on_last_core(setup: Setup, missing: Sequence[Case]) -> None:
    with on_last_core():
        setup.results.parent.mkdir(parents=True, exist_ok=True)
        compileall.compile_dir(ROOT / "goco_mpi", quiet=2)  # as after an installation
        sources = {job: write_input(setup, job) for job in {case.job for case in missing}}
        for number, case in enumerate(missing, start=1):
            cases.append(setup.results, case, result := launch(setup, case, sources[case.job]))
            phases = ", ".join(f"{name} {seconds:.2f}" for name, seconds in result.phases.items())
            print(
                f"{number}/{len(missing)} {case.job} {case.scenario} seed {case.seed} {case.way}: "
                f"{result.seconds:.2f} s ({phases}), {result.n_standby} pieces for others, model {result.model}.",
                result.slow_text,
                file=sys.stderr,
            )
