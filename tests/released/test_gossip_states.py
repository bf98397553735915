"""The stored states of exact GOCO and of averaged GOCO go on: to scikit-learn's optimum, and with the same steps."""

import numpy as np
import pytest
import write_take_over_states
from released_files import unpack
from resumed_runs import resumed_in
from sklearn.datasets import load_diabetes
from sklearn.linear_model import PoissonRegressor, Ridge
from sklearn.preprocessing import scale
from write_gossip_states import ARCHIVE, COMMON, EXPERIMENTS

from goco_mpi import train
from goco_mpi.config.reading import parse_config
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay
from goco_mpi.simulate.simulated_rounds import simulate_experiment


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
def test_stored_gossip_states_go_on_to_their_results(tmp_path):
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    if world.size != 3:
        pytest.skip("3 ranks wrote the checkpoints")
    if world.rank == 0:
        unpack(ARCHIVE, tmp_path)
    folder, model = world.bcast(tmp_path), PoissonRegressor(alpha=0.1, solver="newton-cholesky", tol=1e-12)
    model.fit(*load_diabetes(return_X_y=True))
    method = {**EXPERIMENTS["averaged"]["method"], "tolerance": None}  # no check ends within one round
    uninterrupted = simulate_experiment(parse_config({**COMMON, "method": method, "rounds": 13}), 3).stacked_params
    for name, rounds, expected in (
        ("exact", 1000, np.append(model.coef_, model.intercept_)),
        ("averaged", 13, uninterrupted.mean(axis=0)),
    ):
        result = train({**EXPERIMENTS[name], "rounds": rounds}, out=folder / name, resume=True)
        assert resumed_in(folder / name) == EXPERIMENTS[name]["rounds"]
        np.testing.assert_allclose(result.x, expected, atol=1e-7)


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.parametrize(("version", "name"), [(2, "push_pull"), (3, "push_pull"), (3, "momentum"), (4, "push_pull")])
def test_runs_with_deadlines_replay_and_go_on(version, name, tmp_path):
    from mpi4py import MPI

    world = MPI.COMM_WORLD
    if world.rank == 0:
        unpack(ARCHIVE.with_name(f"files-rates-{version}.tar.xz"), tmp_path)
    out, (features, targets) = world.bcast(tmp_path / name), load_diabetes(return_X_y=True)
    replayed = replay(read_run(out)).agrees
    world.Barrier()
    result = train({**write_take_over_states.EXPERIMENTS[version][name], "rounds": 400}, out=out, resume=True)
    assert replayed
    assert resumed_in(out) == 10
    model = Ridge(0.5 * len(targets)).fit(scale(features), targets)
    np.testing.assert_allclose(result.x, np.append(model.coef_, model.intercept_), atol=0.2)
    assert replay(read_run(out)).agrees


@pytest.mark.parametrize(
    ("version", "other", "name"),
    [(version, 5 - version, name) for version in (2, 3) for name in write_take_over_states.EXACT]
    + [(4, 3, name) for name in write_take_over_states.EXPERIMENTS[4]]
    + [(5, 4, "frozen_rank")],
)
def test_a_run_replays_by_the_rules_of_its_version(version, other, name, tmp_path):
    unpack(ARCHIVE.with_name(f"files-rates-{version}.tar.xz"), tmp_path)
    run = read_run(tmp_path / name)
    assert replay(run).agrees
    run.run["environment"]["stated_rates"] = other
    assert not replay(run).agrees


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.ranks(3)
@pytest.mark.variants("all")
@pytest.mark.parametrize(("archive", "rules"), [("frozen-0.4.0", ("stated", False)), ("rates-5", ("recent", True))])
def test_a_run_with_a_slow_rank_goes_on_with_its_own_defaults(archive, rules, tmp_path):
    from mpi4py import MPI

    if MPI.COMM_WORLD.rank == 0:
        unpack(ARCHIVE.with_name(f"files-{archive}.tar.xz"), tmp_path)
    out = MPI.COMM_WORLD.bcast(tmp_path / "frozen_rank")
    replayed = replay(read_run(out)).agrees
    MPI.COMM_WORLD.Barrier()
    for rounds in (90, 100):
        train({**write_take_over_states.EXPERIMENTS[5]["frozen_rank"], "rounds": rounds}, out=out, resume=True)
    method = read_run(out).run["config"]["method"]
    assert (method["rates"], method["age_grows"]) == rules
    assert resumed_in(out) > 70
    assert replayed
    assert replay(read_run(out)).agrees
