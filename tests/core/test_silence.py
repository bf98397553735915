"""Mixing, take-over and comeback follow one age limit, and a stated limit keeps its meaning."""

import numpy as np
import pytest

from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core.comeback import Comeback
from goco_mpi.core.completion_rates import RateEstimate
from goco_mpi.core.latest_values import LatestValues
from goco_mpi.core.silence import Silence
from goco_mpi.core.topology import ring


def limits(tables):
    mixing = lay_out(parse_config(tables), 4).mixing(0)
    return [mixing.of_step(round_, [], []).max_age for round_ in (3, 1000)]


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    ("method", "tables", "expected"),
    [
        ({}, {}, [5, 100]),
        ({"max_age": 30}, {}, [30, 30]),
        ({"age_grows": False}, {}, [30, 30]),
        ({"kind": "dgd"}, {}, [30, 30]),
        ({"late_messages": "skip"}, {}, [0, 0]),
        ({}, {"placement": {"replication": 1}}, [30, 30]),
        ({}, {"inject": {"kind": "delays", "message_loss": 0.5}}, [30, 30]),
    ],
)
def test_the_limit_grows_only_by_default_and_where_copies_take_over(method, tables, expected):
    tables = {"method": {"kind": "goco", **method}, **tables}
    assert limits(tables) == limits(to_dict(parse_config(tables))) == expected


def test_a_limit_that_is_changed_in_a_record_holds():
    tables = to_dict(parse_config({"method": {"kind": "goco"}}))
    tables["method"]["max_age"] = 7
    assert limits(tables) == [7, 7]


def test_news_from_afar_is_no_silence_and_a_mark_travels():
    """On a ring of 40, the ranks 1 to 4 send nothing from round 50 to 99. Their last messages count up to round 54."""
    graph, found = ring(40), {}
    silence, tables = (
        Silence(graph, np.ones((40, 1), dtype=bool), 30, age_grows=True),
        [LatestValues(40) for _ in range(40)],
    )
    for round_ in range(130):
        awake = [rank for rank in range(40) if not (1 <= rank <= 4 and 50 <= round_ < 100)]
        found[round_] = [np.flatnonzero(silence.found(tables[rank], rank, round_)).tolist() for rank in (0, 20)]
        for rank in awake:
            tables[rank].post(rank, round_, 1.0)
        sent = {rank: tables[rank].entries.flatten() for rank in awake}
        for rank in awake:
            for neighbor in sent.keys() & graph.neighbors(rank):
                tables[rank].merge(sent[neighbor])
            silence.mark(tables[rank], graph.neighbors(rank), round_ + 1)
    assert all(found[round_] == [[], []] for round_ in (*range(55), 129))
    assert [found[round_] for round_ in (55, 70, 75)] == [[[1], []], [[1], [4]], [[1], [1, 2, 3, 4]]]


@pytest.mark.parametrize(("gap", "n_muted"), [(5, 0), (6, 2), (40, 20)])
def test_a_woken_rank_listens_if_it_was_away_beyond_the_limit(gap, n_muted):
    comeback = Comeback(0.5, age_grows=True)
    assert sum(comeback.step(round_) for round_ in (0, *range(1 + gap, 99))) == n_muted


@pytest.mark.parametrize(("period", "has_stopped"), [(1, True), (3, False)])
def test_dropped_gradients_stop_only_a_rank_that_used_to_finish_them(period, has_stopped):
    estimate = RateEstimate("recent")
    for round_ in range(244):
        estimate.update(round_, float(round_ < 240 and round_ % period == 0))
    assert estimate.has_stopped == has_stopped
