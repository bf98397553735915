"""Each wait has a default timeout, which a key or the variable replaces."""

import pytest

from goco_mpi.protocol.membership.disk_probes import Signs
from goco_mpi.protocol.membership.limits import Limit, Phase, of_program, of_run, of_sums
from goco_mpi.protocol.membership.roster import RankReport, Roster
from goco_mpi.protocol.membership.verdicts import Decision, WaitRules

pytestmark = pytest.mark.variants("all")
HOUR, VARIABLE = 3600, Limit(7200.0)


@pytest.mark.parametrize(
    ("limits", "needed", "progress", "end"),
    [
        (of_program(None, True), HOUR, HOUR, 600),
        (of_program(None, False), HOUR, HOUR, HOUR),
        (of_program(VARIABLE, True), 7200, HOUR, 7200),
        (of_run(None, True, None, None), HOUR, HOUR, 60),
        (of_run(None, False, None, None), HOUR, HOUR, HOUR),
        (of_run(VARIABLE, True, None, None), 7200, HOUR, 7200),
        (of_run(VARIABLE, True, 60.0, None), 7200, HOUR, 60),
        (of_run(Limit(5.0), True, None, 900.0), 900, 900, 5),
        (of_sums(None, None), HOUR, HOUR, 600),
        (of_sums(Limit(5.0), 20.0), 20, 20, 20),
    ],
)
def test_the_timeouts_are_those_of_the_manual(limits, needed, progress, end):
    assert [limits[phase].seconds for phase in (Phase.SUM, Phase.PROGRESS, Phase.END)] == [needed, progress, end]
    assert all(limits[phase].seconds <= 7200 for phase in Phase)


@pytest.mark.parametrize(
    ("key", "step_s", "expected"), [(None, 1, 60), (None, 90, 900), (None, 900, HOUR), (60, 90, 60)]
)
def test_only_a_default_grows_with_long_gradients(key, step_s, expected):
    assert of_run(None, True, key, None)[Phase.END].after_step(step_s).seconds == expected


def seconds_until_end(size, phase, answer=None):
    """Return how long rank 0 waits for ranks that are silent, or always give one answer; None after three hours."""
    roster = Roster(0, size)
    rules, limit = WaitRules(roster, phase), of_program(None, True)[phase]
    while rules.waited_s < 3 * HOUR:
        rules.count(0.5)
        rules.ask()
        roster.outbox.clear()
        for rank in range(1, size) if answer else ():
            roster.receive(rank, answer)
        if rules.verdict(limit, False, len, None).decision is Decision.END_JOB:
            return rules.waited_s
    return None


def test_a_minority_without_a_directory_ends_the_job():
    assert seconds_until_end(3, Phase.END) == 600 + HOUR


@pytest.mark.parametrize(("is_in_gradient", "expected"), [(True, pytest.approx(HOUR, abs=1)), (False, None)])
def test_a_round_waits_an_hour_for_a_gradient_and_always_for_a_callback(is_in_gradient, expected):
    answer = RankReport({}, n_steps=7, signs=Signs(is_in_package=is_in_gradient))
    assert seconds_until_end(2, Phase.ROUND, answer) == expected
