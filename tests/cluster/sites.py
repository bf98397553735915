"""A site on emulated nodes: a real Slurm or a stand-in of PBS or LSF, and a module with an MPI library.

Jobs are submitted on node0, and run on node1, node2, ... Each rank of ``goco run`` notes its variables.
"""

import contextlib
import io
import json
import os
import shlex
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import jobs
from nodes import Nodes
from slurm import Slurm

from goco_mpi.cli.main import main

STANDINS = Path(__file__).with_name("standins")
EXPERIMENT = 'data.source = "breast_cancer"\nmodel.search = false\nrounds = 3\n'
LIMIT_S = 180.0
NOTE_VARIABLES = '[ "$1" != run ] || env -0 >"$PWD/variables.$(hostname).$$"\nexec '


class Site:
    """A home directory, and a copy of the job scripts whose ``site.sh`` loads a module."""

    def __init__(self, directory: Path, nodes: Nodes, scheduler: str, python: str, module: Sequence[str]) -> None:
        self.nodes, self.scheduler = nodes, scheduler
        self.slurm: Slurm | None = None
        self.job = ""
        self.home = directory / "home"
        self.home.mkdir()
        self.place = jobs.copy(directory, python)
        jobs.change(directory / "bin" / "goco", ("exec ", NOTE_VARIABLES))
        paths = (self.place / "site.sh").read_text().splitlines()[:2]
        (self.place / "site.sh").write_text("\n".join([*paths, *module, ""]))

    def add_to_prologue(self, *lines: str) -> None:
        with (self.place / "site.sh").open("a") as file:
            file.writelines(f"{line}\n" for line in lines)

    def write_script(self, options: str, experiment: str = EXPERIMENT) -> str:
        """Write ``e.toml`` and its batch script, and return the name of the script."""
        (self.place / "e.toml").write_text(experiment)
        script = io.StringIO()
        with contextlib.chdir(self.place), contextlib.redirect_stdout(script):
            assert main(["jobscript", self.scheduler, "e.toml", "--prologue", "site.sh", *shlex.split(options)]) == 0
        (self.place / "job.sh").write_text(script.getvalue())
        return "job.sh"

    @contextlib.contextmanager
    def start(self, script: str, *options: str, **variables: str) -> Iterator[subprocess.Popen[str]]:
        """Start the stand-in of qsub or bsub, which waits for its job."""
        command = ["qsub", *options, self.place / script] if self.scheduler == "pbs" else ["bsub", *options]
        environment = {"PATH": "/usr/bin:/bin", "HOME": str(self.home), "NODES": str(self.nodes.directory)}
        with (
            (self.place / script).open() as text,
            subprocess.Popen(
                [sys.executable, STANDINS / command[0], *command[1:]],
                cwd=self.place,
                env=environment | variables,
                stdin=text,
                stderr=subprocess.PIPE,
                text=True,
            ) as process,
        ):
            try:
                yield process
            except BaseException as error:
                process.terminate()
                error.add_note(self.output())
                raise

    def run(self, script: str, *options: str, **variables: str) -> None:
        """Run a job, and check that it succeeded."""
        if self.slurm:
            self.job = self.slurm.submit(*options, script, cwd=self.place)
            assert set(self.slurm.wait(self.job, hurries=True).values()) == {"COMPLETED"}, self.output()
            return
        with self.start(script, *options, **variables) as process:
            _, said = process.communicate(timeout=LIMIT_S)
        assert process.returncode == 0, said + self.output()

    def wait_for(self, condition: Callable[[], object]) -> None:
        limit = time.monotonic() + LIMIT_S
        while not condition():
            assert time.monotonic() < limit, self.output()
            time.sleep(0.05)

    def output(self) -> str:
        paths = [*self.place.glob("*.out"), *self.place.glob("*.o1*")]
        return "".join(path.read_text() for path in sorted(paths))

    def record(self, out: str = "runs/e") -> dict:
        return json.loads((self.place / out / "run.json").read_text())

    def check_ranks(self, hosts: list[str], threads: list[int], out: str = "runs/e") -> None:
        """Check the hosts and threads that the ranks of a run report, and that each thread has a core."""
        environment = self.record(out)["environment"]
        assert (environment["hosts"], environment["threads"]) == (hosts, threads), self.output()
        assert all(cores >= n_threads for cores, n_threads in zip(environment["cores"], threads, strict=True))
        assert "was meant to have" not in self.output()

    def variables(self) -> list[dict[str, str]]:
        """Return the variables of each rank."""
        texts = [os.fsdecode(path.read_bytes()) for path in sorted(self.place.glob("variables.*"))]
        return [dict(item.split("=", 1) for item in text.split("\0") if item) for text in texts]
