"""The examples with networks run on small data, and differ from their twins for one process by a few lines."""

import difflib
import gzip
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from torch_output import without_leak_reports

EXAMPLES = Path(__file__).parent.parent.parent / "examples" / "networks"
NAMES = ["fashion_mnist", "character_gpt"]


@pytest.mark.parametrize("name", NAMES)
def test_a_script_for_one_process_needs_four_more_lines(name: str) -> None:
    def code(file: str) -> list[str]:
        text = (EXAMPLES / f"{file}.py").read_text().split('"""', 2)[2]  # without the docstring
        return [line.strip() for line in text.splitlines() if line.strip()]

    changes = list(difflib.ndiff(code(f"{name}_one_process"), code(name)))
    added, removed = ([line for line in changes if line.startswith(sign)] for sign in "+-")
    assert len(added) - len(removed) <= 4, "\n".join(added)
    assert len(removed) <= 1  # the sampler takes the place of shuffle=True


@pytest.fixture
def arguments(tmp_path: Path, n_ranks: int) -> dict[str, list[str]]:
    """Small data, and the options with which the examples read them. All numbers of ranks make as many steps."""
    rng = np.random.default_rng(0)
    for part, size in (("train", 640), ("t10k", 100)):
        labels = rng.integers(10, size=size)
        images = (rng.random((size, 28, 28)) * 50 + 20 * labels[:, None, None]).astype(np.uint8)
        for kind, values in (("images-idx3", images), ("labels-idx1", labels.astype(np.uint8))):
            header = bytes([0, 0, 8, values.ndim]) + np.array(values.shape, ">i4").tobytes()
            (tmp_path / f"{part}-{kind}-ubyte.gz").write_bytes(gzip.compress(header + values.tobytes()))
    (tmp_path / "text.txt").write_text("a rank that is late costs the others nothing.\n" * 1500)
    return {
        "fashion_mnist": ["--data", str(tmp_path), "--epochs", str(8 * n_ranks)],
        "character_gpt": [str(tmp_path / "text.txt"), "--epochs", str(n_ranks)],
    }


@pytest.mark.parametrize("n_ranks", [1, 3])
@pytest.mark.parametrize("name", NAMES)
def test_an_example_learns(name: str, n_ranks: int, arguments: dict[str, list[str]], mpiexec: list[str]) -> None:
    pytest.importorskip("torch", reason="torch is not installed")
    script = EXAMPLES / f"{name}{'' if n_ranks > 1 else '_one_process'}.py"
    command = [*mpiexec, "-n", str(n_ranks), sys.executable, str(script), *arguments[name]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert (done.returncode, without_leak_reports(done.stderr)) == (0, "")
    result = re.match(r"test accuracy ([0-9.]+) %|([0-9.]+) nats", done.stdout)
    assert result, done.stdout
    assert float(result[1]) > 40.0 if result[1] else float(result[2]) < 1.5, done.stdout
