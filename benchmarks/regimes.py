"""Simulated gossip with and without copies, by heterogeneity and cost of a round: the sweep in examples/regimes."""

import sys

from benchmarks.measuring import ROOT, Row, Setup
from benchmarks.paper import simulate


def measure(setup: Setup) -> list[Row]:
    """Print and draw the maps of the example. There are no further rows."""
    out, program = simulate("regimes"), ROOT / "examples" / "regimes" / "map.py"
    print(setup.output([sys.executable, str(program), str(out), "--figure", str(out / "regimes.svg")]), end="")
    return []
