"""A round of the exchange between neighbours by torch's gloo and by disropt, against goco's.

The programs in ``peer_programs/`` run in an environment of their own, which is made on first use: torch is large. Each
gets a list of (neighbours of each rank, doubles, rounds) in JSON and prints the seconds per round of the slowest rank.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from benchmarks.measuring import Row, Setup, figure
from goco_mpi.cli.bench import exchange_seconds
from goco_mpi.core import topology
from goco_mpi.errors import InputError

if TYPE_CHECKING:
    from goco_mpi.mpi.session import Session

PEERS = ("gloo", "disropt")
CASES = [(graph, n_params) for graph in ("ring", "exponential") for n_params in (1000, 100_000, 1_000_000)]
BYTES_PER_CASE = 64 << 20
"""Sent by a rank for one case, within 10 to 400 rounds."""

# A pin without a local version takes a wheel for CPUs alone where the registry has one.
# disropt is installed without its dependencies: it asks for old solvers that its exchange does not use.
REQUIREMENTS = ("torch==2.13.0", "numpy", "mpi4py", "mpich", "scipy", "dill", "autograd", "cvxopt")
WITHOUT_DEPENDENCIES = ("disropt==0.1.9",)
MARK = "goco-peers.json"
"""A file in the environment that says what is installed in it."""


def measure(setup: Setup) -> Iterator[Row]:
    """Yield a row for each peer, graph and length."""
    python = environment(setup.peers_dir or Path.home() / ".cache" / "goco_mpi" / "peers")
    for peer in PEERS:
        ratios: list[list[float]] = []
        for _ in range(setup.repeats):
            goco = setup.call(goco_seconds, cases=CASES)
            theirs = json.loads(setup.output(command(peer, python, setup.n_ranks), variables()).splitlines()[-1])
            ratios.append([their_s / goco_s for their_s, goco_s in zip(theirs, goco, strict=True)])
        for (graph, n_params), samples in zip(CASES, zip(*ratios, strict=True), strict=True):
            yield figure(f"{peer} / goco, {graph}, {n_params} doubles", samples, at_least=4.0)


def goco_seconds(session: Session, cases: list[tuple[str, int]]) -> list[float]:
    """Return the seconds per round of goco's exchange for each graph and length."""
    return [exchange_seconds(session, graph, n_params, 1)[0][0] for graph, n_params in cases]


def command(peer: str, python: Path, n_ranks: int) -> list[str]:
    """Return the command that measures a peer in all cases."""
    cases = []
    for kind, n_params in CASES:
        graph = topology.build(kind, n_ranks)
        rounds = max(10, min(400, BYTES_PER_CASE // (8 * n_params * int(max(graph.degrees)))))
        cases.append(([graph.neighbors(rank) for rank in range(n_ranks)], n_params, rounds))
    program = [str(Path(__file__).with_name("peer_programs") / f"{peer}_exchange.py"), json.dumps(cases)]
    if peer == "gloo":
        launcher = ["-m", "torch.distributed.run", "--standalone", "--nproc-per-node", str(n_ranks)]
        return [str(python), *launcher, *program]
    return [str(python.with_name("mpiexec")), "-n", str(n_ranks), str(python), *program]


def variables() -> dict[str, str]:
    """Return the environment variables of a peer: one thread per rank, and no path to other packages."""
    threads = dict.fromkeys(("OMP_NUM_THREADS", "OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS"), "1")
    inherited = {key: value for key, value in os.environ.items() if key not in ("PYTHONPATH", "PYTHONHOME")}
    return inherited | threads


def environment(path: Path, packages: Sequence[str] = REQUIREMENTS, bare: Sequence[str] = WITHOUT_DEPENDENCIES) -> Path:
    """Return the Python of the peers' environment, which is made if it is missing or has other packages.

    ``bare`` packages are installed without their dependencies.

    Raises
    ------
    InputError
        If it cannot be made.
    """
    python, mark = path / "bin" / "python", path / MARK
    contents = json.dumps({"python": sys.version.split()[0], "packages": [*packages, *bare]})
    if python.exists() and mark.exists() and mark.read_text() == contents:
        return python
    print(f"making the peers' environment in {path} ...", file=sys.stderr, flush=True)
    install = (str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check")
    try:
        subprocess.run((sys.executable, "-m", "venv", str(path)), check=True)
        subprocess.run((*install, *packages), check=True)
        if bare:
            subprocess.run((*install, "--no-deps", *bare), check=True)
        mark.write_text(contents)
    except (OSError, subprocess.CalledProcessError) as error:
        raise InputError(
            f"The peers' environment cannot be made in {str(path)!r}: {error}. Name a directory to write to with "
            "--peers-dir, and let pip reach a registry with their packages."
        ) from None
    return python
