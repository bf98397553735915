"""Tests marked ``cluster`` only run with -m cluster. They are skipped if a requirement is missing."""

import contextlib
import os
from collections.abc import Callable
from pathlib import Path

import libraries
import nodes
import pytest
import slurm
from sites import Site

REQUIRED = os.environ.get("GOCO_CLUSTER_REQUIRED") == "1"
"""Whether a missing requirement is a failure, as in continuous integration."""
OTHER_PYTHON = os.environ.get("GOCO_OTHER_PYTHON", "")
"""The interpreter of an environment with the other MPI: Open MPI if this one has MPICH, or the reverse."""


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if "cluster" not in config.getoption("markexpr"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("cluster")])
        items[:] = [item for item in items if not item.get_closest_marker("cluster")]


@pytest.fixture(scope="session")
def need() -> Callable[[str | None], None]:
    """Skip the test if a reason is given, or fail it if no test may be skipped."""

    def check(reason: str | None) -> None:
        if reason is not None:
            (pytest.fail if REQUIRED else pytest.skip)(reason)

    return check


@pytest.fixture
def emulation(need: Callable[[str | None], None]) -> None:
    """Require that nodes can be emulated."""
    if REQUIRED and nodes.missing() is not None:
        slurm.install(["iproute2"])
        nodes.missing.cache_clear()
    need(nodes.missing())


@pytest.fixture
def open_site(emulation, tmp_path, tmp_path_factory, need):
    """A function that returns a site with a scheduler, an MPI library, and nodes with the given numbers of cores."""
    need(None if len(os.sched_getaffinity(0)) > 1 else "nodes of two sizes need two cores")
    with contextlib.ExitStack() as stack:

        def open_site(scheduler, library, cores, **settings):
            try:
                python, module = libraries.module(library, tmp_path_factory.getbasetemp(), OTHER_PYTHON, REQUIRED)
            except libraries.MissingError as error:
                need(str(error))
            emulated = stack.enter_context(nodes.Nodes(len(cores) + 1, [2, *cores]))
            site = Site(tmp_path, emulated, scheduler, python, module)
            if scheduler == "slurm":
                if REQUIRED and slurm.missing():
                    slurm.install(slurm.PACKAGES)
                need(slurm.missing())
                site.slurm = stack.enter_context(slurm.Slurm(len(cores), cores, nodes=emulated, **settings))
                site.slurm.environment["SBATCH_EXPORT"] = "NONE"
            return site

        yield open_site


@pytest.fixture
def other_launch(need: Callable[[str | None], None]) -> tuple[str, list[str]]:
    """The interpreter and the launcher of the other MPI."""
    need(None if OTHER_PYTHON else "GOCO_OTHER_PYTHON names no interpreter of an environment with the other MPI")
    return OTHER_PYTHON, [str(Path(OTHER_PYTHON).with_name("mpiexec"))]


@pytest.fixture(scope="session")
def required() -> bool:
    """Whether missing requirements are installed."""
    return REQUIRED
