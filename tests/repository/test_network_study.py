"""The rows of the benchmark of a network on emulated nodes."""

from benchmarks import network_study
from benchmarks.network_study import ALLREDUCE, GOCO, UNCODED, WARM
from benchmarks.slow_jobs.cases import Case

CASES = [Case(WARM, "Fashion-MNIST", 8, "one:10", seed, "") for seed in (0, 1)]
SCORES = {
    ALLREDUCE: ([0.5, 0.795, 0.8], [0.5, 0.8, 0.9]),
    GOCO: ([0.795, 0.7, 0.8], [0.8, 0.85, 0.895]),
    UNCODED: ([0.5, 0.7, 0.8], [0.8, 0.85, 0.88]),
}


def row(way):
    results = {}
    for own, of_seeds in SCORES.items():
        step_s = 10.0 if own == ALLREDUCE else 1.0
        for case, scores in zip(CASES, of_seeds, strict=True):
            seconds = [step_s, 2 * step_s, 3 * step_s]
            results[network_study._key(case, own)] = {"seconds": seconds, "scores": scores, "whole": 4 * step_s}
    return network_study._row(results, CASES, way, {"learning_rate": 0.1, "momentum": 0.0})


def test_each_seed_has_the_target_of_its_own_allreduce():
    assert row(ALLREDUCE)["to the target"] == "25.00 s (1.00)"
    assert (row(GOCO)["to the target"], row(GOCO)[WARM]) == ("2.00 s (0.08)", "4.00 s (0.10)")


def test_a_seed_that_misses_the_target_gives_no_time():
    assert row(UNCODED)["to the target"] == "missed by 1 of 2"
    assert row(UNCODED)["final accuracy"] == "84.0 % (80.0 to 88.0)"
