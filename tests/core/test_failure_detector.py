"""The failure detector, which decides for which neighbours a rank waits."""

from hypothesis import example, given, settings
from hypothesis import strategies as st

from goco_mpi.core.exchange.failure_detector import MAX_ROUNDS_TO_TRUST, ROUNDS_TO_TRUST, FailureDetector

IN_TIME, LATE = False, True


def suspecting() -> FailureDetector:
    """Return the detector of a neighbour that has missed one deadline, with its message of round 0."""
    detector = FailureDetector()
    detector.update(newest_round=0, late=LATE, missed=True)
    return detector


def rounds_until_trusted(detector: FailureDetector, newest_round: int) -> int:
    """Return the number of rounds with new but late messages after which a suspect is trusted again."""
    for count in range(1, 10 * MAX_ROUNDS_TO_TRUST):
        detector.update(newest_round + count, LATE, missed=False)
        if not detector.suspect:
            return count
    raise AssertionError("never trusted again")


def test_a_neighbour_in_time_is_trusted() -> None:
    detector = FailureDetector()
    for round_ in range(20):
        assert not detector.suspect
        detector.update(round_, IN_TIME, missed=False)
    assert not detector.suspect


def test_one_missed_deadline_makes_a_suspect() -> None:
    assert suspecting().suspect


def test_a_suspect_in_time_is_trusted_after_three_rounds() -> None:
    detector = suspecting()
    for round_ in range(1, ROUNDS_TO_TRUST + 1):
        assert detector.suspect
        detector.update(round_, IN_TIME, missed=False)
    assert not detector.suspect


def test_a_missed_round_with_news_does_not_count_towards_trust() -> None:
    # The message may be newer than that of the previous round, but still be late.
    detector = FailureDetector()
    for round_ in range(10):
        detector.update(round_, LATE, missed=True)
        assert detector.suspect


def test_a_suspect_out_of_step_is_trusted_after_three_rounds() -> None:
    # A neighbour that is as fast, but some rounds behind, sends a newer message in every round.
    assert rounds_until_trusted(suspecting(), newest_round=100) == ROUNDS_TO_TRUST


def test_each_wait_in_vain_doubles_the_rounds_until_the_next() -> None:
    detector, newest_round, attempts = suspecting(), 1000, []
    for _ in range(8):
        attempts.append(rounds_until_trusted(detector, newest_round))
        newest_round += 1000
        detector.update(newest_round, LATE, missed=True)
    assert attempts == [3, 6, 12, 24, 48, 48, 48, 48]


def test_catching_up_resets_the_rounds_until_trust() -> None:
    detector, newest_round = suspecting(), 1000
    for _ in range(5):
        rounds_until_trusted(detector, newest_round)
        newest_round += 1000
        detector.update(newest_round, LATE, missed=True)
    for _ in range(2 * ROUNDS_TO_TRUST):
        newest_round += 1
        detector.update(newest_round, IN_TIME, missed=False)
    assert not detector.suspect
    newest_round += 1000
    detector.update(newest_round, LATE, missed=True)
    assert rounds_until_trusted(detector, newest_round) == ROUNDS_TO_TRUST


def test_a_round_without_news_restarts_the_count() -> None:
    detector, newest_round = suspecting(), 0
    for _ in range(10):
        for _ in range(ROUNDS_TO_TRUST - 1):
            newest_round += 1
            detector.update(newest_round, LATE, missed=False)
        detector.update(newest_round, LATE, missed=False)
        assert detector.suspect


def test_a_neighbour_that_is_always_slow_costs_one_wait() -> None:
    detector = FailureDetector()
    waits = 0
    for round_ in range(200):
        newest_round = 10 * (round_ // 10)  # ten times slower, and the neighbour skips rounds
        late = newest_round < round_
        missed = late and not detector.suspect
        waits += missed
        detector.update(newest_round, late, missed)
    assert waits == 1


def test_a_recovered_neighbour_is_trusted_within_five_rounds() -> None:
    detector = suspecting()
    for _ in range(50):  # frozen
        detector.update(0, LATE, missed=False)
    rounds = 0
    while detector.suspect:
        rounds += 1
        detector.update(100 + rounds, IN_TIME, missed=False)
    assert rounds <= 5


SPELLS = st.lists(
    st.tuples(
        st.sampled_from(["in time", "late", "late with news", "silent"]), st.integers(1, 2 * ROUNDS_TO_TRUST + 1)
    ),
    max_size=14,
)
"""Phases of a neighbour, with their numbers of rounds."""


@settings(max_examples=400, deadline=None)
@given(spells=SPELLS, start=st.integers(0, 3))
@example(spells=[("late", 1), ("in time", 4), ("late", 1), ("late with news", 7)], start=0)
@example(
    spells=[("late", 1), ("late with news", 3), ("late", 1), ("in time", 4), ("late", 1), ("late with news", 7)],
    start=0,
)
@example(spells=[("in time", 7), ("silent", 1), ("in time", 7), ("late", 2), ("in time", 3)], start=0)
def test_skipping_updates_of_settled_neighbours_changes_nothing(spells: list[tuple[str, int]], start: int) -> None:
    always, skipping = FailureDetector(), FailureDetector()
    round_, newest_round, n_skipped = 0, start - 1, 0
    for spell, n_rounds in spells:
        for _ in range(n_rounds):
            if spell == "in time":
                newest_round = max(newest_round + 1, round_)
            elif spell == "late with news":
                newest_round = max(newest_round, min(newest_round + 1, round_ - 1))
            elif spell == "late":  # sometimes a newer message
                newest_round = max(newest_round, min(newest_round + round_ % 2, round_ - 1))
            late = newest_round < round_
            # The exchange only waits for neighbours that are no suspects.
            always.update(newest_round, late, missed=late and not always.suspect)
            if late or not skipping.settled:
                skipping.update(newest_round, late, missed=late and not skipping.suspect)
            else:
                n_skipped += 1
            assert skipping.suspect == always.suspect
            round_ += 1
    if [spell for spell, _ in spells] == ["in time"] and spells[0][1] > ROUNDS_TO_TRUST:
        assert n_skipped == spells[0][1] - ROUNDS_TO_TRUST  # some updates are skipped
