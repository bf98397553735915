"""What tests and examples in docstrings share."""

from importlib.util import find_spec

import pytest

# Without torch or lightning the modules that import it have no examples to collect.
WITH_TORCH = ["goco_mpi/torch/*", "benchmarks/network_timing.py", "benchmarks/large_state_loops.py"]
WITH_TORCH += ["benchmarks/slow_jobs/loop_*.py"]
collect_ignore_glob = [] if find_spec("torch") else WITH_TORCH
WITH_LIGHTNING = [f"goco_mpi/torch/lightning_{name}.py" for name in ("batch_end", "meetings", "strategy")]
collect_ignore = [] if find_spec("lightning") else WITH_LIGHTNING
# A failed build leaves these in place of the extensions.
collect_ignore += ["goco_mpi/compute/_kernels.py", "goco_mpi/data/_text.py"]


@pytest.hookimpl(trylast=True)
def pytest_configure(config: pytest.Config) -> None:
    """Leave the choice of tests to ``tests/conftest.py``: pytest-mpi would skip all that is in a folder named mpi."""
    for plugin in list(config.pluginmanager.get_plugins()):
        if type(plugin).__name__ == "MPIPlugin":
            config.pluginmanager.unregister(plugin)
