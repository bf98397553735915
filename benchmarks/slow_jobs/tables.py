"""The tables of the runs with slow nodes: medians over the seeds, and the figures that have aims."""

from collections.abc import Iterator, Sequence
from statistics import median

from benchmarks.measuring import Row, figure
from benchmarks.slow_jobs.cases import CALM, GOSSIP, SUM, WAITING, Case, Result, Results, by_scenario, over_waiting

RATIO, STANDBY, LOADING, AFTER_START = "job / waiting", "pieces for others", "loading / calm", "after the start / calm"
AIMS = {
    ("run", CALM): {STANDBY: 10.0, RATIO: 1.1},
    ("run", "one:1.5"): {RATIO: 1.0},
    ("run", "one:3"): {RATIO: 0.7, LOADING: 1.4},
    ("run", "one:10"): {RATIO: 0.45, LOADING: 1.4, AFTER_START: 1.4},
    ("run", "half:1.5"): {RATIO: 1.0},
    ("run", "half:3"): {RATIO: 0.7},
    ("run", "stalls:0.05"): {RATIO: 1.0},
    ("rows", CALM): {RATIO: 1.05},
    ("rows", "half:1.5"): {RATIO: 0.92},
    ("rows", "half:3"): {RATIO: 0.75},
    ("rows", "spread:2"): {RATIO: 0.9},
    ("fit", CALM): {RATIO: 1.1},
    (GOSSIP, "one:10"): {RATIO: 0.7},
}


def rows(results: Results) -> Iterator[Row]:
    """Yield two tables for each workload."""
    for scenarios in by_scenario(results).values():
        for cases in scenarios.values():
            yield _medians(results, cases)
        for cases in scenarios.values():
            yield from _aims(results, cases, [results[case] for case in scenarios.get(CALM, ())])


def _medians(results: Results, cases: Sequence[Case]) -> Row:
    own, waiting = [results[case] for case in cases], [results[case._replace(way=WAITING)] for case in cases]
    ratios, phases = [over_waiting(results, case) for case in cases], own[0].phases

    def phases_of(runs: Sequence[Result]) -> str:
        return ", ".join(f"{median(run.phases[name] for run in runs):.2f}" for name in phases if runs[0].model)

    with_copies = [results[other].seconds for case in cases if (other := case._replace(way=SUM)) in results]
    return {
        cases[0].workload: cases[0].title,
        "seeds": str(len(cases)),
        "limit": f"{cases[0].limit:.2f}",
        "seconds": f"{median(run.seconds for run in own):.2f}",
        "waiting": f"{median(run.seconds for run in waiting):.2f}",
        **({"lbfgs with copies": f"{median(with_copies):.2f}"} if with_copies else {}),
        "model on disk": f"{median(run.saved_s for run in own):.2f}",
        RATIO: f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})",
        ", ".join(phases): phases_of(own),
        "the same, waiting": phases_of(waiting),
        STANDBY: f"{median(run.n_standby for run in own):g}",
    }


def _aims(results: Results, cases: Sequence[Case], calm: Sequence[Result]) -> Iterator[Row]:
    found = {case: _quantities(results, case, calm) for case in cases}
    for name, aim in AIMS.get((cases[0].job, cases[0].scenario), {}).items():
        for label, some in (("", cases), (", slow rank 0", [case for case in cases if case.has_slow_root])):
            if samples := [found[case][name] for case in some if name in found[case]]:
                yield figure(f"{cases[0].title}{label}: {name}", samples, at_most=aim)


def _quantities(results: Results, case: Case, calm: Sequence[Result]) -> dict[str, float]:
    run = results[case]
    found = {RATIO: over_waiting(results, case), STANDBY: run.n_standby}
    if calm and case.job == "run":
        found[LOADING] = run.phases["loading"] / median(one.phases["loading"] for one in calm)
        found[AFTER_START] = _after_start_s(run) / median(map(_after_start_s, calm))
    return found


def _after_start_s(run: Result) -> float:
    return run.seconds - run.phases["start"]
