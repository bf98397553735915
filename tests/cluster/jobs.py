"""Copy the job scripts of the repository with a site.sh for this machine, and check the results of their runs."""

import shlex
import shutil
import sys
from pathlib import Path

from goco_mpi.record.run_directory import RunRecord, read_run
from goco_mpi.simulate.replay_run import replay

REPOSITORY = Path(__file__).resolve().parents[2]
# Settings of Open MPI for more ranks than cores, and for root in a container.
OPEN_MPI = {
    "OMPI_ALLOW_RUN_AS_ROOT": "1",
    "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1",
    "OMPI_MCA_mpi_yield_when_idle": "1",
    "PRTE_MCA_rmaps_default_mapping_policy": ":oversubscribe",
}


def copy(directory: Path, python: str = sys.executable) -> Path:
    """Return a copy of ``jobscripts/`` in which jobs use this interpreter's environment and this repository's goco."""
    place = directory / "jobscripts"
    shutil.copytree(REPOSITORY / "jobscripts", place)
    for name in ("train", "resume_chain"):  # on a busy machine their runs would be biased, and their jobs would fail
        change(place / "experiments" / f"{name}.toml", ("[method]\n", '[method]\nlate_gradients = "wait"\n'))
    programs = directory / "bin"
    programs.mkdir()
    goco = programs / "goco"
    goco.write_text(f'#!/bin/sh\nexec {shlex.quote(python)} -m goco_mpi "$@"\n')
    goco.chmod(0o755)
    path = f"{programs}:{Path(python).parent}"
    lines = [f'export PATH={shlex.quote(path)}:"$PATH"', f"export PYTHONPATH={shlex.quote(str(REPOSITORY))}"]
    lines += [f"export {name}={value}" for name, value in (OPEN_MPI | {"OMP_NUM_THREADS": "1"}).items()]
    (place / "site.sh").write_text("\n".join(lines) + "\n")
    return place


def change(experiment: Path, *pairs: tuple[str, str]) -> None:
    """Replace lines of an experiment file. Each line must exist."""
    text = experiment.read_text()
    for old, new in pairs:
        assert old in text, old
        text = text.replace(old, new)
    experiment.write_text(text)


def check(out: Path, n_ranks: int = 4) -> RunRecord:
    """Return the record of a run, after a check of its number of ranks and a replay."""
    record = read_run(out)
    assert record.run["environment"]["n_ranks"] == n_ranks
    assert replay(record).agrees
    return record
