"""`goco watch`, with a status made by hand."""

import io
import math
from typing import Any

import pytest
from rich.console import Console

from goco_mpi.cluster.watching import JobView, evaluate, line, table
from goco_mpi.record.status_files import JobStatus, RankStatus

NOW = 1_000_000.0


def rank(number: int, age_s: float = 0.5, **values: Any) -> RankStatus:
    """Return the status of a rank ``age_s`` ago, after 100 rounds in ten seconds."""
    usual = {
        "host": f"node{number}",
        "state": "running",
        "noted_s": 10.0,
        "up_s": 10.2,
        "round": 100,
        "gradients": 100,
        "late": 0,
        "wait_s": 2.0,
        "suspects": [],
    }
    return RankStatus(number, {**usual, **values}, NOW - age_s)


def job(*ranks: RankStatus, n_ranks: int = 4, **changes: Any) -> JobStatus:
    """Return a job in which some ranks have written their status."""
    document = {"n_ranks": n_ranks, "rounds": 500, "method": "goco", "source": "digits", "period_s": 1.0, **changes}
    return JobStatus(document, {one.rank: one for one in ranks}, NOW - 10.0)


def all_running(**values: Any) -> list[RankStatus]:
    return [rank(number, **values) for number in range(4)]


def shown(view: JobView) -> str:
    """Return the table as a terminal shows it."""
    console = Console(file=io.StringIO(), width=110, force_terminal=False)
    console.print(table(view, "my_run"))
    return console.file.getvalue()  # type: ignore[attr-defined]


def test_speed_and_time_left_are_medians() -> None:
    view = evaluate(job(*all_running()[:3], rank(3, round=10, gradients=10)), None, NOW)
    assert (view.round, view.rounds_per_s, view.left_s) == (100, 10.0, 40.0)
    assert line(view).startswith("round 100 of 500, 10 rounds/s, about 40 s left")


def test_time_left_is_an_upper_bound_for_lbfgs() -> None:
    assert "at most 40 s left" in line(evaluate(job(*all_running(), method="lbfgs"), None, NOW))


def test_rates_are_computed_since_previous_status() -> None:
    before = job(*all_running())
    now = job(*all_running(noted_s=12.0, up_s=12.1, round=108, gradients=104, wait_s=3.0))
    view = evaluate(now, before, NOW)
    assert view.rounds_per_s == 4.0
    assert view.ranks[0].gradients_per_s == 2.0
    assert view.ranks[0].waiting == 0.5
    # Without a new status the rates are those since the start.
    assert evaluate(before, before, NOW).rounds_per_s == 10.0


def test_rates_of_resumed_run_start_at_its_checkpoint() -> None:
    resumed = all_running(round=5100, gradients=4000, wait_s=300.0)
    view = evaluate(job(*resumed, rounds=6000, first_rounds=[5000] * 4), None, NOW)
    assert (view.rounds_per_s, view.left_s) == (10.0, 90.0)
    # The gradients before the checkpoint are unknown, so this rate needs a second status.
    assert math.isnan(view.ranks[0].gradients_per_s)
    assert math.isnan(view.ranks[0].waiting)
    assert not any(one.slow for one in view.ranks)
    later = job(*all_running(round=5120, gradients=4016, wait_s=300.5, noted_s=12.0, up_s=12.0))
    view = evaluate(later, job(*resumed, first_rounds=[5000] * 4), NOW)
    assert (view.rounds_per_s, view.ranks[0].gradients_per_s, view.ranks[0].waiting) == (10.0, 8.0, 0.25)


def test_rank_with_few_gradients_is_slow() -> None:
    view = evaluate(job(*all_running()[:3], rank(3, gradients=20)), None, NOW)
    assert [one.slow for one in view.ranks] == [False, False, False, True]
    assert "rank 3 slow" in line(view)


def test_suspicions_of_neighbours_are_counted() -> None:
    view = evaluate(job(rank(0, suspects=[3]), rank(1), rank(2, suspects=[3, 1]), rank(3)), None, NOW)
    assert [one.suspected_by for one in view.ranks] == [0, 1, 0, 2]
    assert "rank 3 skipped by 2 ranks" in line(view)


def test_ranks_that_all_skip_each_other_have_no_problem() -> None:
    view = evaluate(job(*(rank(one, suspects=[0, 1, 2, 3]) for one in range(4))), None, NOW)
    assert not any(one.suspected_by for one in view.ranks)


def test_rank_without_new_status_is_silent() -> None:
    view = evaluate(job(*all_running()[:3], rank(3, age_s=75.0)), None, NOW)
    assert [one.state for one in view.ranks] == ["running"] * 3 + ["silent"]
    assert "3 of 4 ranks running; rank 3 silent for 1 min 14 s" in line(view)  # since the newest status of another rank


def test_clock_offset_makes_no_rank_silent() -> None:
    for off in (-3600.0, 4.0):
        late = evaluate(job(*all_running()), None, NOW + off)
        assert {one.state for one in late.ranks} == {"running"}


def test_all_ranks_can_be_silent() -> None:
    view = evaluate(job(*all_running()), None, NOW + 300.0)
    assert {one.state for one in view.ranks} == {"silent"}
    assert "0 of 4 ranks running" in line(view)
    assert "no status for 5 min 0 s: the job may have been killed" in line(view)
    assert "left" not in line(view)
    assert "rounds/s," not in shown(view)


def test_stopped_run_has_no_time_left() -> None:
    view = evaluate(job(*all_running(state="ended")), None, NOW)
    assert line(view).startswith("round 100 of 500, the rounds have ended, ")


def test_large_job_has_longer_silence_limit() -> None:
    large = job(*all_running()[:3], rank(3, 90.0), period_s=20.0)
    assert {one.state for one in evaluate(large, None, NOW).ranks} == {"running"}


def test_stuck_rank_is_reported_with_its_round() -> None:
    view = evaluate(job(*all_running()[:3], rank(3, up_s=40.0)), None, NOW)
    assert view.ranks[3].state == "running"
    assert "rank 3 in round 100 for 30 s" in line(view)
    # If all rounds take that long, no rank is stuck.
    long = [rank(number, round=2, noted_s=60.0, up_s=85.0) for number in range(4)]
    assert not any(one.problems for one in evaluate(job(*long), None, NOW).ranks)


def test_loss_needs_the_parts_of_all_ranks() -> None:
    view = evaluate(job(*[rank(number, loss=0.25 * number) for number in range(4)]), None, NOW)
    assert view.loss == 1.5
    assert "loss about 1.5" in line(view)
    view = evaluate(job(*[rank(number, loss=0.25) for number in range(3)], rank(3)), None, NOW)
    assert math.isnan(view.loss)
    assert "loss reported by 3 of 4 ranks" in line(view)


def test_job_without_status_is_preparing() -> None:
    view = evaluate(job(), None, NOW)
    assert line(view) == "preparing: no rank has started its rounds"
    assert "not started" in shown(view)
    first = evaluate(job(*all_running(noted_s=0.0, up_s=0.0, round=0, gradients=0, wait_s=0.0)), None, NOW)
    assert "first round not finished" in line(first)


def test_finished_rounds_have_no_time_left() -> None:
    assert "all rounds done" in line(evaluate(job(*all_running(), rounds=100), None, NOW))


def test_ended_ranks_have_no_problems() -> None:
    view = evaluate(job(*all_running()[:3], rank(3, state="ended", gradients=1, age_s=50.0)), None, NOW)
    assert view.ranks[3].state == "ended"
    assert view.ranks[3].problems == ""
    assert "ended" in shown(view)


def test_table_shows_all_ranks_of_small_job() -> None:
    text = shown(evaluate(job(*all_running()[:3], rank(3, gradients=20, host="[bold]odd")), None, NOW))
    assert "my_run  goco on digits, 4 ranks" in text
    assert "round 100 of 500, 10 rounds/s, about 40 s left" in text
    for number in range(3):
        assert f"node{number}" in text
    assert "[bold]odd" in text
    assert "slow" in text
    assert "20 %" in text


def test_table_of_large_job_shows_problems_first() -> None:
    ranks = [rank(number) for number in range(300)]
    ranks[217] = rank(217, age_s=60.0)
    ranks[44] = rank(44, gradients=5)
    text = shown(evaluate(job(*ranks, n_ranks=300), None, NOW))
    assert "node217" in text
    assert "node44" in text
    assert "and 276 more ranks" in text
    assert len(text.splitlines()) < 40


@pytest.mark.parametrize("n_troubled", [4, 6])
def test_line_names_four_problems_and_counts_the_rest(n_troubled: int) -> None:
    ranks = [rank(number, gradients=10 if number < n_troubled else 100) for number in range(20)]
    text = line(evaluate(job(*ranks, n_ranks=20), None, NOW))
    assert text.count("slow") == 4
    assert ("2 more" in text) == (n_troubled == 6)
