"""Tests marked ``cluster`` only run with -m cluster. They are skipped if a requirement is missing."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

import pytest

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
def other_launch(need: Callable[[str | None], None]) -> tuple[str, list[str]]:
    """The interpreter and the launcher of the other MPI."""
    need(None if OTHER_PYTHON else "GOCO_OTHER_PYTHON names no interpreter of an environment with the other MPI")
    return OTHER_PYTHON, [str(Path(OTHER_PYTHON).with_name("mpiexec"))]


@pytest.fixture(scope="session")
def required() -> bool:
    """Whether missing requirements are installed."""
    return REQUIRED
