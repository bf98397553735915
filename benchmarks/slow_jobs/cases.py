"""The scenarios of slow nodes, and the file with the results of their runs."""

import json
import math
from pathlib import Path
from typing import NamedTuple

from goco_mpi.errors import InputError, RunError

GOCO, WAITING = WAYS = "goco", "waiting"
GOSSIP, SUM = "gossip", "sum"
"""The job of GOCO, and its third way: the solver of ``waiting`` with copies."""
CALM, FROZEN = "calm", "frozen"
TITLES = {
    "spread": "nodes spread from 1 to {:g}x",
    "one": "one node {:g}x",
    "half": "half of the nodes {:g}x",
    "stalls": "stalls of {:g} s",
}
PHASES = ("start", "loading", "rounds", "end")
MAX_DIFFERENCE = 1e-6
"""Relative, between the losses of the two ways, which add other pieces."""
MAX_DIFFERENCE_OF_GOSSIP = 2e-3
"""Each way of that job may end with an error of about 0.1 % of the loss."""
USUAL_GAP_S = 1.0
"""Mean time between two stalls of a node."""


def ways_of(job: str) -> tuple[str, ...]:
    """Return the ways in which a job is done."""
    return (*WAYS, SUM) if job == GOSSIP else WAYS


def parse(scenario: str) -> tuple[str, float, float]:
    """Return the kind of a scenario, its slowness or the seconds of its stalls, and the mean time between these."""
    if scenario in (CALM, FROZEN):
        return scenario, 1.0, USUAL_GAP_S
    kind, *numbers = scenario.split(":")
    if kind in TITLES and all(number.replace(".", "", 1).isdecimal() for number in numbers):
        match kind, list(map(float, numbers)):
            case "stalls", [seconds, gap_s] if gap_s > 0.0:
                return kind, seconds, gap_s
            case _, [size] if size >= 1.0 or kind == "stalls":
                return kind, size, USUAL_GAP_S
    raise InputError(
        "--scenarios must be calm, frozen, stalls:SECONDS, stalls:SECONDS:GAP, or one:X, half:X, spread:X with X >= 1. "
        f"Got {scenario!r}."
    )


class Case(NamedTuple):
    """The settings of one run. The seed chooses the slow nodes and the stalls."""

    job: str
    data: str
    n_ranks: int
    scenario: str
    seed: int
    way: str

    @property
    def workload(self) -> str:
        """The name of all runs that can be compared with this one."""
        return f"{self.job} on {self.data}, {self.n_ranks} nodes"

    @property
    def title(self) -> str:
        """The scenario in words."""
        kind, size, gap_s = parse(self.scenario)
        title = "one node frozen for good" if kind == FROZEN else TITLES.get(kind, CALM).format(size)
        return title if gap_s == USUAL_GAP_S else f"{title} after {gap_s:g} s"

    @property
    def frozen_rank(self) -> int | None:
        """The rank that freezes for good when it has loaded its rows, if any."""
        return self._places.index(0) if self.scenario == FROZEN else None

    @property
    def _places(self) -> list[int]:
        return [(rank - self.n_ranks // 2 - 3 * self.seed) % self.n_ranks for rank in range(self.n_ranks)]

    @property
    def slowness(self) -> list[float]:
        """How many times as long each node takes."""
        (kind, size, _), n, places = parse(self.scenario), self.n_ranks, self._places
        if kind == "spread":
            return [1.0 + (size - 1.0) * place / (n - 1) for place in places]
        n_slow = {"one": 1, "half": n // 2}.get(kind, 0)
        return [size if place < n_slow else 1.0 for place in places]

    @property
    def has_slow_root(self) -> bool:
        """Whether some nodes are slow, and none is slower than that of rank 0."""
        return self.slowness[0] == max(self.slowness) > 1.0

    @property
    def stall_s(self) -> float:
        """The length of a stall."""
        kind, size, _ = parse(self.scenario)
        return size if kind == "stalls" else 0.0

    @property
    def gap_s(self) -> float:
        """The mean time between two stalls of a node."""
        return parse(self.scenario)[2]

    @property
    def limit(self) -> float:
        """The least possible time relative to calm nodes: their speed over that of these nodes."""
        speed = sum(1.0 / own for rank, own in enumerate(self.slowness) if rank != self.frozen_rank)
        return (1.0 + self.stall_s / self.gap_s) * self.n_ranks / speed


class Result(NamedTuple):
    """The figures of one run. ``n_standby`` counts the pieces for others, and ``model`` is a checksum.

    ``saved_s`` is the time at which the model is on disk. A job that leaves no model is `NO_MODEL`.
    """

    seconds: float
    phases: dict[str, float]
    n_standby: int
    loss: float
    model: str
    slow_text: str = ""
    saved_s: float = math.nan


NO_MODEL = Result(math.inf, {}, 0, math.nan, "", saved_s=math.inf)
Results = dict[Case, Result]


def append(path: Path, case: Case, result: Result) -> None:
    """Add a run to a file, as a line of JSON."""
    with path.open("a") as file:
        file.write(json.dumps({"case": case._asdict(), "result": result._asdict()}) + "\n")


def read(path: Path) -> Results:
    """Return the runs in a file; none if it does not exist."""
    results = {}
    for number, line in enumerate(path.read_text().splitlines() if path.exists() else (), start=1):
        try:
            run = json.loads(line)
            results[Case(**run["case"])] = Result(**run["result"])
        except ValueError, TypeError, KeyError:
            raise InputError(f"Line {number} of {path} is no run. Delete it, or choose other --results.") from None
    return results


def by_scenario(results: Results) -> dict[str, dict[str, list[Case]]]:
    """Return the runs with copies whose waiting run is there too, by workload and scenario."""
    found: dict[str, dict[str, list[Case]]] = {}
    for case in results:
        if case.way == GOCO and case._replace(way=WAITING) in results:
            found.setdefault(case.workload, {}).setdefault(case.scenario, []).append(case)
    return found


def over_waiting(results: Results, case: Case) -> float:
    """Return the time of a run over that of the waiting run with its seed."""
    return results[case].seconds / results[case._replace(way=WAITING)].seconds


def check_same_model(results: Results) -> None:
    """Raise a RunError unless all runs of a workload have the same loss, and those of one way the same bits.

    The bits of GOCO depend on its timing.
    """
    losses, models = dict[str, float](), dict[tuple[str, str], str]()
    for case, result in results.items():
        if not result.model and (case.scenario, case.way) == (FROZEN, WAITING):
            continue
        loss = losses.setdefault(case.workload, result.loss)
        model = models.setdefault((case.workload, case.way), result.model)
        has_same_bits = result.model == model or (case.job, case.way) == (GOSSIP, GOCO)
        difference = MAX_DIFFERENCE_OF_GOSSIP if case.job == GOSSIP else MAX_DIFFERENCE
        if not (has_same_bits and math.isclose(result.loss, loss, rel_tol=difference)):
            raise RunError(
                f"The models differ: {case} has the checksum {result.model} and the loss {result.loss}, but earlier "
                f"runs have {model} and {loss}."
            )
