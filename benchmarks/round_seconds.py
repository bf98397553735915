"""Print the seconds per round of `goco_mpi.minimize` with 1e3 and 1e5 doubles, for the goco_mpi on Python's path.

The gradient is a copy, so that a round is all overhead. `exchange` runs this program with older and newer versions of
the package: it uses the public interface alone, and few options, because their names may differ.
"""

import json
from typing import Any

import goco_mpi

LASTS_S = 2.0
ROUNDS = 10**6
"""More than a run gets through in that time."""


class HalfSquare:
    """The objective f(x) = |x|^2 / 2."""

    def loss(self, x: Any, shard: int) -> float:
        """Return f(x)."""
        return 0.5 * float(x @ x)

    def gradient(self, x: Any, shard: int, out: Any) -> None:
        """Write the gradient of f into ``out``."""
        out[:] = x


def main() -> None:
    """Measure on all ranks; rank 0 prints."""
    seconds = {}
    for n_params in (1000, 100_000):
        result = goco_mpi.minimize(
            HalfSquare(),
            [0.0] * n_params,  # type: ignore[arg-type]  # numpy is to load after BLAS threads are set
            shards=range(8),
            placement="uncoded",
            topology="ring",
            rounds=ROUNDS,
            stop={"time_limit_s": LASTS_S},
            record={"every": ROUNDS},
        )
        seconds[n_params] = result.wall_s / result.nit
    if result.stacked_params is not None:  # rank 0
        print(json.dumps(seconds))


if __name__ == "__main__":
    main()
