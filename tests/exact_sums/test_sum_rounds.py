"""The rounds of ``goco run`` with the default method, on the simulated network."""

import pytest
from mixed_ranks import SolvingInRounds, solve
from network import FOR_EVER, LONG_S, Schedule, Stop
from small_problems import PROBLEMS
from sum_runs import ChoicesInRounds


@pytest.mark.variants(3)
@pytest.mark.parametrize("seconds", [LONG_S, FOR_EVER], ids=["frozen", "killed"])
@pytest.mark.parametrize("mixed", [False, True], ids=["equal", "mixed"])
@pytest.mark.parametrize("name", ["logistic", "lasso", "in slices"])
def test_the_others_reach_the_optimum_without_one_rank(name, mixed, seconds):
    first, *_ = solve([PROBLEMS[name](0)], 4, mixed, [Stop(2, seconds, after_sends=5)], kind=SolvingInRounds)
    assert first.rules.is_mixed == mixed
    assert 2 in first.rounds.exchange.suspects()


def test_a_stop_request_ends_the_others_within_their_round():
    run = ChoicesInRounds(Schedule(4), "equal", "short", stops_run={1: 1}).run().check()
    assert [rank.rounds.stop_reason for rank in run.ranks] == [None, "signal", None, None]
    assert all(rank.rounds.exchange.stopped for rank in run.ranks)
    assert run.newest.round == 1


def test_lost_pieces_end_the_rounds_without_an_error():
    stops = tuple(Stop(rank, FOR_EVER, at_s=0.0) for rank in (1, 2))
    run = ChoicesInRounds(Schedule(3, stops), "equal", "short").run().check()
    assert (run.error, run.newest.round, run.newest.exchange.newly_failed()) == (None, 0, [1, 2])


def test_observers_get_all_hooks_of_each_sum_in_order():
    calls, of_round = [], ["before_round", "before_send", "before_mix", "after_round"]
    hooks = {name: lambda self, rank, name=name: calls.append(name) for name in ["start", *of_round, "finish"]}
    type("Noting", (ChoicesInRounds,), hooks)(Schedule(1), "equal", "short", copies=1).run().check()
    assert calls == ["start", *3 * of_round, "finish"]


def test_a_rank_skips_to_the_round_of_an_adopted_state():
    class Diverging(ChoicesInRounds):
        """The ranks first round differently after two sums, which rank 2 misses."""

        N_ITERATIONS = 4

        def after_round(self, rank):
            super().after_round(rank)
            self.kind = "mixed" if self.seen[0] and self.seen[1] else self.kind

    # After their last round the others send no stop message, so that rank 2 goes on.
    run = Diverging(Schedule(3, (Stop(2, LONG_S, at_s=0.0),)), "equal", "short", n_rounds=3).run().check()
    assert (run.seen[2], run.ranks[2].rounds.counts.jumped) == ([3], 2)


@pytest.mark.parametrize("length", ["short", "sliced"])
def test_a_stop_ends_a_sum_that_cannot_complete(length):
    class Limited(ChoicesInRounds):
        def after_round(self, rank):
            if rank.context.worker == 0:
                for other in (1, 2, 3):
                    self.network.stop(Stop(other, LONG_S))

        def poll(self, rank):
            if rank.clock() > 2.0:
                rank.stop("time_limit_s")

    first = Limited(Schedule(4), "equal", length).run().ranks[0]
    state = first.rounds.state_dict()
    assert first.ended_s[0] < LONG_S
    assert (first.rounds.stop_reason, state["round"], state["params"].tolist()) == ("time_limit_s", 1, [1.0])
