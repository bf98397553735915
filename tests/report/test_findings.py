"""Findings about a run, from facts made by hand."""

import dataclasses
from typing import Any

import numpy as np
import pytest

from goco_mpi.report.engines import Allreduce, ExactSums, Gossip, Master
from goco_mpi.report.findings import Finding, RunFacts, find

ROUNDS = np.arange(0.0, 301.0, 10.0)
FLOOR = np.maximum(10.0 ** (-ROUNDS / 30.0), 1e-4)
"""Suboptimality that stays at 1e-4 from round 120 on."""


def facts(**changes: Any) -> RunFacts:
    """Return the facts of a run that converged without problems, with some changes."""
    return dataclasses.replace(
        RunFacts(
            engine=Gossip(),
            waiting=0.05,
            computing=0.9,
            late_fraction=0.0,
            rounds=ROUNDS,
            values=10.0 ** (-ROUNDS / 20.0),
            spread=np.full(len(ROUNDS), 1e-9),
            optimum_known=True,
            scale=1.0,
            seconds_per_round=0.5,
            curvature=2.0,
            spectral_gap=0.5,
            dissimilarity=0.01,
            n_shards=16,
            n_ranks=8,
            replication=2,
        ),
        **changes,
    )


def of(kind: str, found: list[Finding]) -> Finding:
    """Return the one finding of a kind."""
    (finding,) = [one for one in found if one.kind == kind]
    return finding


def kinds(**changes: Any) -> list[str]:
    """Return the kinds of all findings, in order."""
    return [finding.kind for finding in find(facts(**changes))]


def test_largest_part_of_the_time_comes_first() -> None:
    assert kinds()[0] == "computing"
    assert kinds(waiting=0.6, computing=0.3)[0] == "waiting"
    assert kinds(waiting=0.2, computing=0.2)[0] == "messages"


def test_finding_contains_its_numbers() -> None:
    text = find(facts(waiting=0.62, computing=0.25))[0].text
    assert "62 % waiting" in text
    assert "25 % of its time computing" in text
    assert "13 % on messages" in text


def test_waiting_is_reported_from_a_fifth_of_the_time() -> None:
    assert kinds(waiting=0.19, computing=0.7).count("waiting") == 0
    assert kinds(waiting=0.21, computing=0.7).count("waiting") == 1


def test_slowest_ranks_are_named_first() -> None:
    slow = {rank: 3.0 + rank for rank in range(6)}
    text = of("waiting", find(facts(waiting=0.6, computing=0.3, slow=slow))).text
    assert "rank 5 (8.0 times), rank 4 (7.0 times)" in text
    assert "and 2 more" in text
    assert "rank 0" not in text


def test_suggestions_against_waiting_depend_on_the_method() -> None:
    waiting = {"waiting": 0.7, "computing": 0.3}
    for changes, words in (
        ({"engine": Allreduce(), "method": "allreduce", "waits": True}, 'method.kind = "goco"'),
        ({"engine": Master(), "method": "gradient_coding"}, "placement.replication"),
        ({"engine": Master(), "method": "gradient_coding"}, 'method.kind = "sgc"'),
        ({"engine": Master(), "method": "sgc"}, "method.gradient_deadline_s"),
        ({"waits": True}, "leave out `method.message_deadline_s`"),
        ({}, "a shorter deadline: `method.message_deadline_s`"),
    ):
        assert words in " ".join(of("waiting", find(facts(**waiting, **changes))).tries)


def test_less_replication_is_suggested_only_without_late_gradients() -> None:
    def suggested(**changes: Any) -> bool:
        return "placement.replication = 1" in " ".join(of("computing", find(facts(**changes))).tries)

    assert suggested()
    assert not suggested(late_fraction=0.2)
    assert not suggested(slow={3: 9.0})
    assert not suggested(replication=1)


def test_copies_of_an_exact_sum_cost_no_gradients() -> None:
    one = of("computing", find(facts(engine=ExactSums(), method="lbfgs")))
    assert "gradient work" not in one.text
    assert not [text for text in one.tries if "replication" in text or "batch_size" in text]


def test_more_ranks_are_advised_only_if_passes_dominate() -> None:
    def tries(**changes: Any) -> tuple[str, ...]:
        return of("computing", find(facts(engine=ExactSums(), method="lbfgs", **changes))).tries

    assert "more ranks" in tries(solving=0.1)[0]
    assert tries(solving=0.8) == tries(computing=0.6, waiting=0.4) == ()


def test_shared_cores_are_reported() -> None:
    assert "unknown" not in kinds()
    assert "Several ranks shared a core" in of("unknown", find(facts(crowded=True))).title


def test_simulation_without_time_has_no_finding_about_time() -> None:
    found = find(facts(waiting=float("nan"), computing=float("nan")))
    assert found[0].kind == "unknown"
    assert "goco simulate --time" in " ".join(found[0].tries)
    assert not {"waiting", "computing", "messages"} & {finding.kind for finding in found}


def test_falling_error_means_not_converged() -> None:
    text = of("rounds", find(facts(values=10.0 ** (-ROUNDS / 50.0)))).text
    assert "0.0001 % of the initial one" in text
    assert "every 50 rounds (25 s)" in text


def test_slow_decrease_is_distinguished_from_scatter() -> None:
    slow = 1.0 / (1.0 + ROUNDS / 50.0)
    assert "rounds" in kinds(values=slow)
    # By chance lower at the end than before, but no more than it goes up and down.
    scatter = FLOOR * 10.0 ** (0.2 * (-1.0) ** np.arange(len(ROUNDS)) - ROUNDS / 1000.0)
    assert "rounds" not in kinds(values=scatter)


def test_reaching_the_optimum_is_good() -> None:
    assert "accuracy of floating-point numbers" in find(facts(values=10.0 ** (-ROUNDS / 20.0)))[1].text
    assert "rounds" not in kinds(values=np.maximum(10.0 ** (-ROUNDS / 10.0), 1e-14))


def test_disagreement_can_limit_a_run() -> None:
    # 1/2 curvature spread^2 = 1e-4, as much as the suboptimality that stays.
    found = find(facts(values=FLOOR, spread=np.full(len(ROUNDS), 1e-2)))
    finding = of("mixing", found)
    assert "up to 0.01 % higher than that of their mean, which is 0.01 %" in finding.text
    assert "push_pull" in " ".join(finding.tries)
    assert "noise" not in [one.kind for one in found]


def test_small_spectral_gap_is_reported() -> None:
    spread = np.full(len(ROUNDS), 1e-2)
    text = of("mixing", find(facts(values=FLOOR, spread=spread, spectral_gap=0.01))).text
    assert "0.01, with which agreement takes tens of rounds" in text
    tries = " ".join(of("mixing", find(facts(values=FLOOR, spread=spread, spectral_gap=0.01))).tries)
    assert 'topology.kind = "exponential"' in tries


def test_unbiased_method_is_not_suggested_twice() -> None:
    spread = np.full(len(ROUNDS), 1e-2)
    tries = " ".join(of("mixing", find(facts(values=FLOOR, spread=spread, method="push_pull"))).tries)
    assert "push_pull" not in tries


def test_noise_is_reported_if_ranks_agree() -> None:
    assert "minibatches" in of("noise", find(facts(values=FLOOR, minibatches=True))).text
    text = of("noise", find(facts(values=FLOOR, late_fraction=0.3))).text
    assert "30 % of the gradients were late" in text
    assert "noise" not in kinds(values=FLOOR, late_fraction=0.3, late="reuse")


def test_unknown_reason_is_reported_as_unknown() -> None:
    finding = of("unknown", find(facts(values=FLOOR)))
    assert "The record does not show the reason" in finding.text
    # Nor where the curvature is unknown, and with it what not agreeing costs.
    assert "unknown" in kinds(values=FLOOR, spread=np.full(len(ROUNDS), 1e-2), curvature=float("nan"))


def test_flat_loss_without_optimum_is_unknown() -> None:
    loss = 0.3 + FLOOR
    finding = of("unknown", find(facts(values=loss, optimum_known=False)))
    assert "record.optimum = true" in " ".join(finding.tries)
    assert "rounds" in kinds(values=1.0 / (1.0 + ROUNDS / 50.0), optimum_known=False)


@pytest.mark.parametrize("values", [np.array([1.0, 0.5]), np.full(31, np.nan)])
def test_short_or_infinite_history_is_unknown(values: np.ndarray) -> None:
    assert "The progress per round is unknown" in [
        finding.title for finding in find(facts(values=values, rounds=np.arange(float(len(values)))))
    ]


@pytest.mark.parametrize(
    ("dissimilarity", "replication", "method", "kind"),
    [
        (1e-4, 2, "goco", "good"),  # alike
        (0.045, 4, "goco", "good"),  # evened out: 1/4 of the shards on each rank
        (4.0, 2, "goco", "heterogeneity"),
        (4.0, 2, "push_pull", "heterogeneity"),
        (float("nan"), 2, "goco", "unknown"),
    ],
)
def test_heterogeneity_depends_on_deviation_of_gradients(
    dissimilarity: float, replication: int, method: str, kind: str
) -> None:
    found = find(facts(dissimilarity=dissimilarity, replication=replication, method=method))
    assert found[-1].kind == kind
    if kind == "heterogeneity":
        assert bool(found[-1].tries) == (method == "goco")
    if kind == "good":
        assert ("are similar" in found[-1].title) == (dissimilarity < 1e-3)


def test_allreduce_has_no_finding_about_shards() -> None:
    assert not {"heterogeneity", "mixing"} & set(kinds(engine=Allreduce(), method="allreduce", dissimilarity=4.0))
