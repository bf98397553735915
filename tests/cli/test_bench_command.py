"""``goco bench``."""

import subprocess
import sys

import pytest

COMMAND = [sys.executable, "-m", "goco_mpi", "bench"]


@pytest.mark.medium
def test_bench_prints_ratio_and_rates(mpiexec: list[str]) -> None:
    printed = subprocess.run([*mpiexec, "-n", "3", *COMMAND], capture_output=True, text=True, check=True).stdout
    title, _, *rows = printed.splitlines()
    assert title.startswith("3 ranks on a ring")
    lengths, ratios, messages, sizes = zip(*(map(float, row.split()) for row in rows), strict=True)
    assert lengths == (1000, 100_000)
    assert all(0.05 < ratio < 50.0 for ratio in ratios)
    assert sizes == pytest.approx([8 * n * rate for n, rate in zip(lengths, messages, strict=True)], rel=0.06)


def test_single_rank_is_refused() -> None:
    done = subprocess.run(COMMAND, capture_output=True, text=True)
    assert done.returncode == 2
    assert done.stderr.startswith("goco: goco bench needs at least 2 ranks. Got 1.")
