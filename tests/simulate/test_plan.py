"""Plans for three machines with known answers, and the content of a plan."""

import dataclasses
import json
import shlex
from unittest import mock

import numpy as np
import pytest

from goco_mpi.cli.main import main
from goco_mpi.config.layout import lay_out
from goco_mpi.config.reading import parse_config, read_config
from goco_mpi.config.schema import to_dict
from goco_mpi.core import survivors
from goco_mpi.data.problem import load_problem
from goco_mpi.errors import InputError
from goco_mpi.record.outcome import Outcome
from goco_mpi.record.run_directory import read_run, write_run
from goco_mpi.report.plan_table import print_plan
from goco_mpi.simulate.planning import candidates
from goco_mpi.simulate.planning.advice import Candidate, Choice, Plan, describe, sentences, to_json
from goco_mpi.simulate.planning.candidates import EQUAL_TIME_RATIO, Planner
from goco_mpi.simulate.planning.settings import ExperimentFile
from goco_mpi.simulate.simulated_seconds import simulate_in_time
from goco_mpi.simulate.traces import read_costs

N = 8
DIGITS = {"source": "digits", "standardize": True, "shards": 16, "test_fraction": 0.7}
SORTED, MIXED = {**DIGITS, "partition": "by_label"}, {**DIGITS, "partition": "iid"}
GAP = 0.05


def recorded(path, data, gradient_s, latency_s, slow=None, never=None, factor=10.0):
    """Write the record of a run without replication with the given times, and return its directory.

    Rank ``slow`` took ``factor`` times as long, and rank ``never`` finished no gradient.
    """
    stragglers = {}
    if slow is not None or never is not None:
        stragglers = {"kind": "slow", "ranks": [slow if never is None else never], "factor": factor}
    config = parse_config(
        {
            "rounds": 150,
            "data": data,
            "model": {"kind": "softmax", "l2": 1e-2},
            "method": {"kind": "dgd", "preconditioned": False},
            "inject": stragglers,
        }
    )
    layout, problem = lay_out(config, N), load_problem(config)
    ranks = []
    for rank in range(N):
        seconds = gradient_s * (factor if rank == slow else 1.0)
        gradients = 0 if rank == never else 100
        ranks.append(
            {
                "rank": rank,
                "host": "here",
                "rows": problem.local_objective(layout, rank).n_rows,
                "rounds": 100,
                "gradients": gradients,
                "partial_gradients": 0,
                "late_gradients": 0 if gradients else 1,
                "compute_s": 100 * seconds,
                "wait_s": 100 * latency_s,
                "wall_s": 100 * (seconds + latency_s),
                "messages_sent": 400,
                "messages_received": 400,
            }
        )
    row = {"wall_s": 0.0, "loss": 1.0, "consensus_distance": 0.0, "test_score": None}
    outcome = Outcome([{"round": 0, **row}], ranks, np.zeros((N, problem.objective.n_params)), 0.1, 1.0, None)
    write_run(path, config, {"n_ranks": N}, outcome, force=True)
    return path


def planned(path, scale=1.0):
    """Return the plan for a recorded run, with only one learning rate."""
    found = read_costs(read_run(path))
    with mock.patch.object(candidates, "SCALES", (scale,)):
        return Planner(found.config, found.n_workers, found.cost, GAP).plan()


@pytest.fixture(scope="module")
def communication_bound(tmp_path_factory):
    """Plan for shards of one class each, messages that take as long as twenty gradients, and a slow rank."""
    path = tmp_path_factory.mktemp("runs") / "messages"
    return planned(recorded(path, SORTED, gradient_s=1e-3, latency_s=2e-2, slow=3, factor=50.0), scale=1.8)


@pytest.fixture(scope="module")
def compute_bound(tmp_path_factory):
    """Plan for similar shards, fast messages and a slow rank."""
    return planned(recorded(tmp_path_factory.mktemp("runs") / "work", MIXED, 2e-2, 1e-5, slow=3, factor=10.0))


@pytest.fixture(scope="module")
def with_an_unfinished_rank(tmp_path_factory):
    """Plan for shards of one class each, and a rank that never finishes a gradient."""
    return planned(recorded(tmp_path_factory.mktemp("runs") / "dead", SORTED, 2e-2, 1e-5, never=3, factor=1e9))


@pytest.mark.medium
def test_slow_messages_and_different_shards_favour_replication(communication_bound):
    plan = communication_bound
    assert plan.verdict == "code"
    assert plan.best.choice.replication > 1
    assert plan.message_share > 10.0
    assert plan.gain_over(plan.allreduce) > 1.5
    assert plan.gain_over(plan.uncoded) > EQUAL_TIME_RATIO
    assert plan.never_finish == []
    said = " ".join(sentences(plan))
    assert said.startswith("Replicate shards.")
    assert "not compute-bound" in said


@pytest.mark.medium
def test_slow_gradients_and_similar_shards_favour_no_replication(compute_bound):
    plan = compute_bound
    assert plan.verdict == "uncoded"
    assert plan.best.choice.replication == 1
    assert plan.message_share < 0.1
    # Gossip is faster than allreduce because it does not wait for the slow rank.
    assert plan.gain_over(plan.allreduce) > 1.5
    coded = [c.seconds for c in plan.candidates if c.choice.coded and c.choice.gossips and c.seconds is not None]
    assert plan.best.seconds <= EQUAL_TIME_RATIO * min(coded)
    said = " ".join(sentences(plan))
    assert said.startswith("Do not replicate shards.")
    assert "rounds are compute-bound" in said
    assert "failure of one rank can lose a shard" in said


@pytest.mark.medium
def test_a_rank_that_never_finishes_needs_replication(with_an_unfinished_rank):
    plan = with_an_unfinished_rank
    assert plan.never_finish == [3]
    assert plan.verdict == "code"
    assert plan.best.choice.replication >= 2
    assert plan.tolerated_failures >= 1
    assert plan.allreduce.seconds is None
    assert "never ends" in plan.allreduce.reason
    assert any("Ranks [3] never finish a gradient" in sentence for sentence in sentences(plan))


@pytest.mark.parametrize("name", ["compute_bound", "communication_bound"])
@pytest.mark.medium
def test_the_best_candidate_is_among_the_fastest(request, name):
    plan = request.getfixturevalue(name)
    reached = [c.seconds for c in plan.candidates if c.seconds is not None and c is not plan.lbfgs]
    assert plan.best.seconds <= EQUAL_TIME_RATIO * min(reached)
    # Candidates without replication and without deadlines are always included for comparison.
    choices = [c.choice for c in plan.candidates]
    assert {"allreduce", "dgd", "goco", "push_pull"} <= {choice.kind for choice in choices}
    assert len(set(choices)) == len(choices)
    assert {choice.late for choice in choices} >= {"drop", "reuse", "partial", "wait"}
    assert plan.uncoded.choice.replication == 1
    slower = [c.seconds for c in plan.candidates if c.choice.replication == 1 and c.choice.gossips]
    assert plan.uncoded.seconds == min((seconds for seconds in slower if seconds is not None), default=None)


@pytest.mark.medium
def test_an_experiment_without_gossip_gets_the_fastest_of_all_methods() -> None:
    data = {"source": "breast_cancer", "standardize": True, "shards": 16}
    raw = {"data": data, "model": {"kind": "logistic", "l2": 1e-2}, "inject": {"kind": "slow", "ranks": [3]}}
    plan = Planner(parse_config({**raw, "rounds": 100}), N, gap=1e-3).plan()
    assert plan.verdict == "lbfgs"
    assert plan.best == plan.lbfgs
    assert plan.allreduce.seconds is not None
    assert plan.gain_over(plan.allreduce) > 2.0
    assert plan.tolerated_failures == 1
    assert sentences(plan)[0].startswith("Use lbfgs. lbfgs reaches a remaining error of 0.001")
    assert not any("default method" in sentence for sentence in sentences(plan))


@pytest.mark.medium
def test_a_plan_for_gossip_gives_the_time_of_lbfgs(compute_bound: Plan) -> None:
    assert compute_bound.lbfgs.seconds is not None
    assert compute_bound.allreduce.seconds is not None
    assert any("The default method, lbfgs, takes" in sentence for sentence in sentences(compute_bound))


@pytest.mark.medium
def test_the_settings_of_a_plan_reproduce_its_simulation(communication_bound, tmp_path):
    best = communication_bound.best
    found = read_costs(read_run(recorded(tmp_path / "run", SORTED, 1e-3, 2e-2, slow=3, factor=50.0)))
    rounds = 2 * best.rounds  # as in the plan, the ranks do not end at the target
    config = parse_config({**to_dict(found.config), **best.settings(), "rounds": rounds, "record": {"every": 1}})
    outcome = simulate_in_time(config, N, cost=found.cost, measured=True).outcome
    problem = load_problem(config)
    start, optimum = outcome.history[0]["loss"], problem.optimum()
    reached = [row["round"] for row in outcome.history if row["loss"] <= optimum + GAP * (start - optimum)]
    # The plan counts the rounds until half of the ranks have reached the target.
    assert reached
    assert reached[0] == best.rounds


@pytest.mark.medium
def test_tolerated_failures_are_those_of_the_best_placement(communication_bound):
    best = communication_bound.best
    config = parse_config({"data": {"shards": 16}, **{k: v for k, v in best.settings().items() if k != "step"}})
    placement = lay_out(config, N).placement
    assert (
        communication_bound.tolerated_failures == survivors.tolerated_failures(placement) == best.choice.replication - 1
    )
    assert communication_bound.loss_probability[0.05] == survivors.loss_probability(placement, 0.05)


@pytest.mark.medium
def test_a_plan_reports_that_no_candidate_reaches_the_gap(tmp_path):
    raw = {
        "rounds": 1,
        "data": SORTED,
        "model": {"kind": "softmax", "l2": 1e-2},
        "method": {"learning_rate_scale": 1e-3},
    }
    plan = Planner(parse_config(raw), 4, gap=1e-9).plan()
    assert plan.verdict == "none"
    assert plan.best is None
    assert plan.gain_over(plan.allreduce) is None
    assert sentences(plan)[0].startswith("No candidate")
    document = json.loads(to_json(plan))
    assert (document["best"], document["gain_over_allreduce"]) == (None, None)


@pytest.mark.medium
def test_json_contains_the_same_plan(with_an_unfinished_rank):
    plan = with_an_unfinished_rank
    document = json.loads(to_json(plan))
    assert document["verdict"] == "code"
    assert document["ranks"] == N
    assert document["best"]["seconds"] == plan.best.seconds
    assert document["gain_over_allreduce"] is None  # allreduce does not reach the target
    assert document["loss_probability"] == {f"{rho:g}": p for rho, p in plan.loss_probability.items()}
    assert [c["choice"] for c in document["candidates"]] == [describe(c.choice) for c in plan.candidates]
    parse_config(document["best"]["settings"])  # the settings are valid tables of an experiment file


EXPERIMENT = """\
rounds = 40
[data]
source = "synthetic"
shards = 8
[data.synthetic]
n_samples = 200
n_features = 4
[model]
kind = "least_squares"
"""


@pytest.mark.medium
def test_the_command_prints_settings_that_can_be_used(tmp_path, capsys):
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    options = ["--ranks", "4", "--gap", "1e-6", "--set", "simulate.gradient_s=0.001"]
    assert main(["plan", str(tmp_path / "e.toml"), *options]) == 0
    out = capsys.readouterr().out
    assert "allreduce" in out
    settings = shlex.split(out.splitlines()[-1])[2::2]
    config = read_config(tmp_path / "e.toml", settings)
    assert main(["plan", str(tmp_path / "e.toml"), *options, "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["ranks"] == 4
    assert lay_out(config, 4).config.method.kind == document["verdict"] == "goco_exact"


@pytest.mark.variants("all")
@pytest.mark.parametrize(
    "options", [{"preconditioned": True}, {"decay_at": (100, 150), "decay_factor": 0.5}, {"learning_rate": 1e-5}]
)
def test_a_shell_and_the_reader_understand_the_printed_settings(tmp_path, capsys, options):
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    best = Candidate(Choice("goco", 2, "ring"), options, 1.0, 10)
    best = dataclasses.replace(best, overrides=ExperimentFile(tmp_path / "e.toml").settings(best.settings(), 10))
    print_plan(Plan(4, GAP, [best], best, "code", best, best, best, 1, {0.1: 0.2}, 2.0, []))
    settings = shlex.split(capsys.readouterr().out.splitlines()[-1])[2::2]
    method = read_config(tmp_path / "e.toml", settings).method
    assert {name: getattr(method, name) for name in options} == options


@pytest.mark.parametrize(
    ("options", "rule"),
    [
        (["--ranks", "1"], "several ranks"),
        (["--ranks", "0"], "several ranks"),
        (["--gap", "0"], "--gap must be"),
        (["--gap", "nan"], "--gap must be"),
    ],
)
def test_invalid_options_are_rejected(tmp_path, capsys, options, rule):
    (tmp_path / "e.toml").write_text(EXPERIMENT)
    assert main(["plan", str(tmp_path / "e.toml"), *options]) == 2
    assert rule in capsys.readouterr().err


def test_a_recorded_run_cannot_be_changed(tmp_path, capsys):
    assert main(["plan", str(tmp_path), "--set", "rounds=3"]) == 2
    assert "--set needs an experiment file" in capsys.readouterr().err


@pytest.mark.medium
def test_a_run_with_a_list_of_nodes_is_planned_for_other_ranks(tmp_path, capsys):
    file = recorded(tmp_path / "run", MIXED, 1e-3, 1e-4) / "run.json"
    run = json.loads(file.read_text())
    placement = {"nodes": [rank % 2 for rank in range(N)]}
    run["config"] |= {"rounds": 3, "method": {"kind": "goco"}, "placement": placement}
    file.write_text(json.dumps(run))
    assert main(["plan", str(file.parent), "--ranks", "2", "--gap", "0.9", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)


def test_a_plan_needs_the_record_of_a_run(tmp_path):
    with pytest.raises(InputError):
        planned(tmp_path)


def test_a_plan_reports_a_gap_that_is_too_large():
    found = Candidate(Choice("dgd", 1, "ring"), {}, 2.0, 2)
    allreduce = Candidate(Choice("allreduce", 1, "ring"), {}, 6.0, 2)
    plan = Plan(8, 0.5, [found, allreduce], found, "uncoded", allreduce, found, allreduce, 0, {0.1: 0.2}, 2.0, [])
    assert "smaller --gap" in sentences(plan)[-1]


@pytest.mark.parametrize(("kind", "replications"), [("dgd", {1}), ("goco", {1, 2}), ("push_pull", {1, 2})])
def test_only_coded_methods_are_tried_with_replication(kind, replications):
    raw = {
        "data": {"source": "synthetic", "synthetic": {"n_samples": 100, "n_features": 3}},
        "model": {"kind": "least_squares"},
    }
    planner = Planner(parse_config(raw), 4)
    varied = list(planner._variations(Candidate(Choice(kind, 1, "exponential"), {}, 1.0, 10)))
    assert {choice.replication for choice in varied} == replications
    assert {choice.kind for choice in varied} == {kind}


def test_gains_are_ratios_of_the_times_to_the_gap():
    best, other, never = (
        Candidate(Choice("goco", 2, "ring"), {}, 2.0, 10),
        Candidate(Choice("goco", 1, "ring"), {}, 6.0, 10),
        Candidate(Choice("allreduce", 1, "ring"), {}, reason="not within 10 rounds"),
    )
    plan = Plan(8, 0.01, [best, other, never], best, "code", never, other, never, 1, {0.1: 0.2}, 2.0, [])
    assert plan.gain_over(other) == 3.0
    assert plan.gain_over(never) == float("inf")
    assert "3.0 times as fast as goco, d = 1" in sentences(plan)[0]
    assert "allreduce does not reach it (not within 10 rounds)" in sentences(plan)[0]


def test_a_plan_reports_the_dissimilarity_of_the_shards():
    other = Candidate(Choice("allreduce", 1, "ring"), {}, 6.0, 20)
    found = [
        Plan(8, 0.1, [], None, "none", other, other, other, 0, {}, 2.0, [], n_shards=16, gradient_dissimilarity=figure)
        for figure in (24.0, 1e-3, None)
    ]
    sorted_, mixed, unknown = ([said for said in sentences(plan) if "dissimilarity" in said] for plan in found)
    # Two of 16 shards: 24 / 2 * 14 / 15; four: 24 / 4 * 12 / 15.
    assert "is 24: " in sorted_[0]
    assert "deviates from the mean by about 335 %" in sorted_[0]
    assert "With two replicas of each shard it is 219 %" in sorted_[0]
    assert "so similar that replication gains little" in mixed[0]
    assert unknown == []


def test_an_invalid_candidate_has_the_error_as_reason():
    config = parse_config(
        {
            "rounds": 3,
            "data": {"source": "synthetic", "shards": 4, "synthetic": {"n_samples": 100, "n_features": 3}},
            "model": {"kind": "least_squares"},
            "inject": {"kind": "bernoulli", "probability": [1.0, 0.0]},
        }
    )
    reasons = {found.choice.kind: found.reason for found in Planner(config, 2).plan().candidates}
    assert "would never be used" in reasons["dgd"]


@pytest.mark.medium
def test_slow_comparisons_are_stopped_on_many_ranks(monkeypatch):
    monkeypatch.setattr(candidates, "MAX_WORKERS_ALL_STEPS", N - 1)
    monkeypatch.setattr(candidates, "MAX_COMPARISON_RATIO", 5.0)
    data = {"source": "breast_cancer", "standardize": True}
    config = parse_config({"rounds": 2000, "data": data, "model": {"kind": "logistic", "search": False}})
    plan = Planner(config, N, gap=1e-9).plan()  # far below the error that the set-up of gossip leaves
    assert plan.verdict == "lbfgs"
    assert plan.uncoded.reason == "stopped after 5 times the best time"
