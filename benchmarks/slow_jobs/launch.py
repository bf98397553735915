"""Write the data of a job, and time one run of it on emulated nodes."""

import contextlib
import json
import math
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from statistics import mean, median

import numpy as np

from benchmarks import workload_data
from benchmarks.measuring import ROOT, Setup
from benchmarks.slow_jobs.cases import FROZEN, GOSSIP, NO_MODEL, PHASES, WAITING, Case, Result
from benchmarks.slow_jobs.pacer import Pacer
from benchmarks.slow_jobs.rank import SUM_WAIT_S
from goco_mpi.errors import RunError
from goco_mpi.record.run_directory import read_result_params, read_run
from goco_mpi.record.slow_ranks import slow_text

TABLES_PER_NODE = 1.5
"""Of the job ``rows``."""
VARIABLES = {
    "OMP_NUM_THREADS": "1",
    "OPENBLAS_NUM_THREADS": "1",
    "OMPI_MCA_hwloc_base_binding_policy": "none",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
}


def data_name(setup: Setup, job: str) -> str:
    """Return the name of the table or the array of a job."""
    if job == "fit":
        return f"dense-{setup.n_rows}"
    return f"clicks-{setup.n_rows}.tsv" if setup.table is None else setup.table.name


def write_input(setup: Setup, job: str) -> Path:
    """Write the data of a job unless they are there. Return a new experiment, or the stem of the arrays."""
    path = (setup.folder or workload_data.FOLDER) / data_name(setup, job)
    path.parent.mkdir(parents=True, exist_ok=True)
    if job == "fit":
        if not Path(f"{path}.y.npy").exists():
            for part, array in zip("Xy", workload_data.dense(setup.n_rows), strict=True):
                np.save(f"{path}.{part}.npy", array)
        return path
    if setup.table is None and not path.exists():
        from benchmarks.peer_programs.job_tables import write_clicks  # it needs polars

        write_clicks(unfinished := path.with_suffix(".part"), setup.n_rows, 1, setup.target)
        unfinished.rename(path)
    source = setup.table or path
    if job == "rows":
        path = source = _repeated(source, math.ceil(TABLES_PER_NODE * setup.n_ranks), path.parent)
    init = [sys.executable, "-m", "goco_mpi", "init", str(source), "--target", setup.target]
    experiment = Path(f"{path}.{job}.toml")
    experiment.write_text(setup.output([*init, "--method", "goco"] if job == GOSSIP else init))
    return experiment


def _repeated(table: Path, n_copies: int, folder: Path) -> Path:
    """Return a directory with copies of a table."""
    directory = folder / f"{n_copies}-times-{table.stem}"
    directory.mkdir(exist_ok=True)
    for number in range(n_copies):
        shutil.copyfile(table, directory / f"{number}-{table.name}")
    return directory


def launch(setup: Setup, case: Case, source: Path) -> Result:
    """Return the figures of a new job. Its phases end when they do on the median rank."""
    with tempfile.TemporaryDirectory() as folder, contextlib.closing(Pacer(Path(folder), case.slowness)) as pacer:
        command = setup.on_ranks("-m", "benchmarks.slow_jobs.rank", folder, case.job, case.way, str(source))
        if case.frozen_rank is not None:
            command.append(str(case.frozen_rank))
        end_s, code = paced(command, pacer, case, setup.limit_s)
        gave_up = code == 1 and end_s >= SUM_WAIT_S and not Path(folder, "run", "params.npy").exists()
        if gave_up and (case.scenario, case.way) == (FROZEN, WAITING):
            return NO_MODEL
        if code:
            raise RunError(f"The job failed with exit code {code}: {case}")
        saved_s = math.nan
        notes = [json.loads(Path(folder, f"{rank}.json").read_text()) for rank in range(case.n_ranks)]
        if case.job == "fit":
            fits_s = np.max([[pacer.scaled(*ends) for ends in own["fits"]] for own in notes], axis=0).tolist()
            seconds, phases, params = mean(fits_s[1:]), {"first fit": fits_s[0]}, np.array(notes[0]["params"])
            x, y = (np.load(f"{source}.{part}.npy", mmap_mode="r") for part in "Xy")
            record = {"loss": workload_data.objective(x, y, params[:-1], params[-1])}
        else:
            ends_s = [median(own[key] for own in notes if key in own) for key in ("started", "loaded", "trained")]
            phases = dict(zip(PHASES, map(pacer.scaled, [0.0, *ends_s], [*ends_s, end_s], strict=False), strict=True))
            saved_s = pacer.scaled(0.0, pacer.saved_s)
            if case.scenario == FROZEN:  # the wait for the node is as long on any machine
                phases["end"] = end_s - ends_s[-1]
            seconds, params = sum(phases.values()), read_result_params(Path(folder, "run"))
            run = read_run(Path(folder, "run"))
            if case.way != WAITING and run.experiment["placement.replication"] == 1:
                raise RunError("Two copies of the rows do not fit into this machine. Lower --rows or --ranks.")
            record = run.run["result"]
    n_standby = sum(own.get("n_standby", 0) for own in notes)
    model = f"{zlib.crc32(params.tobytes()):08x}"
    return Result(seconds, phases, n_standby, record["loss"], model, slow_text(record), saved_s)


@contextlib.contextmanager
def on_last_core() -> Iterator[None]:
    """Bind this process and its ranks to one core, and let SIGTERM end them."""
    cores, handler = os.sched_getaffinity(0), signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    os.sched_setaffinity(0, [max(cores)])
    try:
        yield
    finally:
        os.sched_setaffinity(0, cores)
        signal.signal(signal.SIGTERM, handler)


def paced(command: list[str], pacer: Pacer, case: Case, limit_s: float) -> tuple[float, int]:
    """Run a launcher. Return the time at which its last rank ends, and its exit code."""
    until_s = time.monotonic() + limit_s
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, env=os.environ | VARIABLES, cwd=ROOT) as launcher:
        try:
            while not pacer.is_ready():
                if launcher.poll() is not None or time.monotonic() > until_s:
                    raise RunError(f"The ranks did not start: {command}")
                time.sleep(0.02)
            return pacer.run(limit_s, case.stall_s, case.seed, case.gap_s), launcher.wait(limit_s)
        finally:
            launcher.kill()  # stopped ranks would not handle SIGTERM; they end with their parent
