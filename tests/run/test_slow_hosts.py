"""The slow ranks in the record of a run on MPI."""

from types import SimpleNamespace

import pytest
from mpi4py import MPI

from goco_mpi import train
from goco_mpi.record import slow_ranks
from goco_mpi.run.gossip.gossip_engine import GossipEngine


@pytest.mark.medium
@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("method", ["lbfgs", "goco"])
def test_a_resumed_run_names_its_slow_rank_0(method, tmp_path, monkeypatch):
    monkeypatch.setattr(slow_ranks, "MIN_COST_S", 0.0)
    world = MPI.COMM_WORLD
    tables = {
        "data": {"source": "digits", "shards": world.size},
        "model": {"kind": "softmax", "search": False, "refit": False},
        "method": {"kind": method} | ({"preconditioned": False} if method == "goco" else {}),
        "placement": {"replication": 2},
        "checkpoint": {"every": 4},
        "inject": {"kind": "slow", "ranks": [0], "factor": 1e4, "work_s": 0.002},
    }
    out = world.bcast(tmp_path / "run")
    for rounds in (12, 20):
        record = train({**tables, "rounds": rounds}, out=out, resume=True).record
    if record is not None:
        first = record["slow_ranks"][0]
        assert (first["rank"], first["host"]) == (0, MPI.Get_processor_name())
        assert first["pieces_by_others"] == (20 - 12 if method == "lbfgs" else None)
        assert slow_ranks.slow_text(record).startswith("Slow since the run was resumed: rank")


@pytest.mark.parametrize(("later", "seconds"), [([], {}), ([(1.0, 0.1, False)], {1.0: 0.1})])
def test_the_first_gradient_of_gossip_gives_no_slowness(later, seconds):
    engine = SimpleNamespace(
        session=SimpleNamespace(rank=0, host="node", share_cores=False),
        rank=SimpleNamespace(gradient_times=[(1.0, 2.0, True), *later], n_finished=1),
        problem=SimpleNamespace(local=SimpleNamespace(n_rows=10, load=80.0)),
    )
    assert GossipEngine.pace(engine).seconds == seconds
