"""Write the example batch scripts of this directory with ``goco jobscript``. Run it with ``make jobscripts``."""

import contextlib
import io
from pathlib import Path

from goco_mpi import __version__
from goco_mpi.cli.main import main

SCHEDULERS = ("slurm", "pbs", "lsf")
JOBS = {
    "train": "--time 00:30:00 --requeue",
    "strong_scaling": "--scaling strong --time 00:30:00",
    "weak_scaling": "--scaling weak --time 00:30:00",
    "scaling_study": "--array --scaling strong --time 00:30:00",
    "straggler_study": "--array --time 00:10:00",
    "large_nodes": "--ranks-per-node 2 --time 00:30:00",
    "resume_chain": "--chain 5 --requeue --time 01:00:00",
}
"""Options of ``goco jobscript`` for each script, by the name of the script and its experiment."""
COMMON = "--nodes 4 --prologue site.sh"
KUBERNETES_JOBS = ("train", "strong_scaling", "weak_scaling")
OPTIONS = {
    "slurm": COMMON,
    "pbs": f"{COMMON} --cores 8 --memory 16G",
    "lsf": f"{COMMON} --memory 16G",
    "kubernetes": f"--nodes 4 --cores 8 --memory 16G --container registry.example/goco:{__version__}",
}


def render(scheduler: str, job: str) -> str:
    """Return the text of a script, or of an MPIJob for the scheduler ``kubernetes``."""
    command = f"jobscript {scheduler} experiments/{job}.toml {OPTIONS[scheduler]} {JOBS[job]}".split()
    text = io.StringIO()
    with contextlib.redirect_stdout(text), contextlib.chdir(Path(__file__).parent):
        code = main(command)
    if code:
        raise SystemExit(code)
    return text.getvalue()


if __name__ == "__main__":
    here = Path(__file__).parent
    for scheduler in SCHEDULERS:
        (here / scheduler).mkdir(exist_ok=True)
        for job in JOBS:
            path = here / scheduler / f"{job}.sh"
            path.write_text(render(scheduler, job))
            path.chmod(0o755)
    (here / "kubernetes").mkdir(exist_ok=True)
    for job in KUBERNETES_JOBS:
        (here / "kubernetes" / f"{job}.yaml").write_text(render("kubernetes", job))
