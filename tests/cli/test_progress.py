"""The progress of a run where there is no terminal."""

from types import SimpleNamespace

import pytest

from goco_mpi.cli import progress


@pytest.mark.parametrize("first", [0, 800])
def test_the_rate_is_that_of_the_rounds_made_here(first, monkeypatch, capsys):
    """A resumed run begins with a later round, and every run reads its data before the first."""
    now = 100.0
    monkeypatch.setattr(progress.time, "monotonic", lambda: now)
    with progress.Progress() as shown:
        now += 60.0  # data
        shown.begin(1000, 4, first)
        for seconds, rounds in ((1.0, 2), (10.0, 22)):  # too early for a line, and late enough
            now += seconds
            shown.show(first + rounds)
    assert capsys.readouterr().err == f"round {first + 22} of 1000, 2 rounds/s\n"


@pytest.mark.parametrize(("worker", "quiet", "n_lines"), [(0, False, 1), (0, True, 0), (1, False, 0)])
def test_rank_0_shows_the_rounds_unless_quiet(worker, quiet, n_lines, monkeypatch, capsys):
    now = 100.0
    monkeypatch.setattr(progress.time, "monotonic", lambda: now)
    context = SimpleNamespace(worker=worker, n_workers=4)
    rank = SimpleNamespace(context=context, n_rounds=50, round=0, path=lambda: None, test_score=None)
    with progress.Progress(quiet) as shown:
        shown.start(rank)
        now, rank.round = 120.0, 10
        shown.after_round(rank)
    assert capsys.readouterr().err == n_lines * "round 10 of 50, 0.5 rounds/s\n"
