"""Frozen ranks, the loss of single ranks and notices about the graph, on real ranks."""

import networkx as nx
import numpy as np
import pytest
from experiment_tables import plain

from goco_mpi import minimize, train
from goco_mpi.record.run_directory import read_run
from goco_mpi.simulate.replay_run import replay

pytestmark = [pytest.mark.mpi(min_size=2), pytest.mark.ranks(3)]


class Distance:
    def loss(self, x, shard):
        return 0.5 * np.sum((x - shard) ** 2)

    def gradient(self, x, shard, out):
        np.subtract(x, shard, out=out)


SHARDS = [np.array([float(k)]) for k in range(8)]


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["goco", "lbfgs"])
def test_a_run_with_freezes_ends_resumes_and_replays(session, tmp_path, kind):
    out, seen = session.comm.bcast(tmp_path / "run"), []
    data = {"source": "breast_cancer", "standardize": True}
    tables = plain({"data": data, "model": {"kind": "logistic"}, "method": {"kind": kind}})
    tables |= {"inject": {"freezes": [[0, 1, 12], [1, 14]]}, "checkpoint": {"every": 4}}
    for rounds in (8, 20):
        train({**tables, "rounds": rounds}, out=out, resume=True, callback=lambda round_, x: seen.append(round_))
        assert replay(read_run(out)).differences.max() < 1e-6
    assert max(session.comm.allgather(max(seen))) > 8


def test_a_frozen_rank_wakes_after_the_others_have_ended(session, tmp_path):
    log = session.comm.bcast(tmp_path / "log")

    def note(round_, x):
        with log.open("a") as file:
            file.write(f"{session.rank}\n")

    keys = {"rounds": 20, "method": {"kind": "goco"}, "inject": {"freezes": [[0, 0]]}}
    minimize(Distance(), np.zeros(1), shards=SHARDS, callback=note, **keys)
    is_frozen = [rank == "0" for rank in log.read_text().split()]
    assert is_frozen == sorted(is_frozen)
    assert sum(is_frozen) < 10


@pytest.mark.parametrize("graph", [nx.Graph, nx.DiGraph])
def test_a_line_records_its_median_rank_and_notices_directions(session, capsys, graph):
    topology, seen = {"kind": "edges", "edges": nx.path_graph(session.size, graph).edges}, []
    keys = {"rounds": 3, "method": {"kind": "dgd", "late_gradients": "wait"}, "record": {"rank_loss": True}}
    result = minimize(
        Distance(), np.zeros(1), shards=SHARDS, topology=topology, callback=lambda _, x: seen.append(x[0]), **keys
    )
    losses = session.comm.allgather(np.mean((seen[-1] - np.arange(8)) ** 2) / 2)
    assert result.history[-1]["rank_loss"] == pytest.approx(np.median(losses))
    assert ("directed" in capsys.readouterr().err) == (graph is nx.DiGraph and session.root)
