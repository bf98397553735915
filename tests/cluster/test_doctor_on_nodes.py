"""The job check on nodes with a network between them, one of which has a large latency."""

import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest
from nodes import Nodes, missing

pytestmark = pytest.mark.cluster

LIMIT_S = 60.0


def test_the_job_check_finds_a_distant_node(
    need: Callable[[str | None], None], mpiexec: list[str], tmp_path: Path
) -> None:
    need(missing())
    output = tmp_path / "log"
    # A short name, as the table would wrap a long one.
    with tempfile.TemporaryDirectory(prefix="goco-") as place, Nodes(5) as nodes:
        nodes.impair(2, delay_s=0.02)
        goco = [sys.executable, "-m", "goco_mpi", "info", "--check", "--ranks", "5", "--out", f"{place}/out"]
        code = nodes.start(mpiexec, goco, output).wait(LIMIT_S)
        assert not list(Path(place).iterdir())
    said = output.read_text()
    assert code == 0, said
    assert "1 (5 nodes)" in said
    assert "all nodes can write to it" in said
    # Both links of this node have the delay, which is much larger than that of the other links.
    [advice] = [line for line in said.splitlines() if line.startswith("advice, slowest link between nodes")]
    assert "repair" in advice
    [row] = [line for line in said.splitlines() if "slowest link between nodes" in line and line != advice]
    assert "(node2)" in row
