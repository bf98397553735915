"""Jobs whose ranks are on imitated hosts, in any order."""

import json

import freezing_rank
import numpy as np
import pytest
from experiment_tables import plain, plain_config
from frozen_jobs import Job

import goco_mpi
from goco_mpi.mpi.process.start import MPI
from goco_mpi.mpi.session import Session
from goco_mpi.record.run_directory import read_run
from goco_mpi.run.checkpoint.job_experiment import experiment_of_job
from goco_mpi.simulate.replay_run import replay

SHUFFLED = """
import runpy, sys
from mpi4py import MPI
MPI.Get_processor_name = lambda: "abccab"[MPI.COMM_WORLD.rank]
sys.argv[1:] = {entry!r}, "2,3", "early"
runpy.run_path({program!r}, run_name="__main__")
"""


@pytest.mark.medium
@pytest.mark.variants(2)
@pytest.mark.parametrize("entry", ["train", "minimize", "fit", "fit_goco", "sums"])
def test_a_job_on_shuffled_hosts_ends_without_one(mpiexec, tmp_path, entry):
    job = Job(mpiexec, tmp_path, SHUFFLED.format(entry=entry, program=freezing_rank.__file__), n_ranks=6)
    assert job.wait() == 75, job.log
    assert len(job.frozen) == 2
    assert "cannot spare" not in job.log
    job.check_model()


def put_alone(monkeypatch, rank):
    monkeypatch.setattr(MPI, "Get_processor_name", lambda: "small" if MPI.COMM_WORLD.rank == rank else "large")
    monkeypatch.setattr(Session, "_has_warned_of_hosts", False)


@pytest.mark.mpi(min_size=3)
def test_a_job_names_a_needed_host_once(session, monkeypatch, capfd):
    put_alone(monkeypatch, 1)
    for is_first in (True, False):
        goco_mpi.train(plain({"rounds": 2}))
        assert capfd.readouterr().err.count("cannot spare the host large.") == (is_first and session.root)
    for call in (goco_mpi.standby_sum(float, range(6)), goco_mpi.partial_mean(np.zeros(2))):
        put_alone(monkeypatch, 1)
        with call:
            assert capfd.readouterr().err.count("cannot spare the host large.") == session.root


@pytest.mark.medium
@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize(("kind", "recorded"), [("lbfgs", [0, 1, 1]), ("goco_exact", [0, 1, 0])])
def test_a_run_resumes_and_replays_on_other_hosts(session, monkeypatch, tmp_path, kind, recorded):
    out = session.broadcast(tmp_path) / "out"
    tables = plain({"data": {"source": "breast_cancer"}, "model": {"kind": "logistic"}, "checkpoint": {"every": 1}})
    for rounds, alone, nodes in ((2, 1, [0, 1, 0]), (4, 0, recorded)):
        put_alone(monkeypatch, alone)
        goco_mpi.train(tables | {"rounds": rounds, "method": {"kind": kind}}, out=out, resume=True)
        run = read_run(out)
        assert run.run["config"]["placement"]["nodes"][:3] == nodes
        assert replay(run).agrees


@pytest.mark.mpi(min_size=4)
def test_gossip_has_its_copies_on_two_hosts_and_keeps_them(session, monkeypatch, tmp_path):
    out, holders = session.broadcast(tmp_path) / "out", []
    tables = plain({"data": {"shards": 24}, "method": {"kind": "goco"}, "checkpoint": {"every": 1}})
    for rounds, host in ((2, session.rank % 2), (4, session.rank // 2)):
        monkeypatch.setattr(MPI, "Get_processor_name", lambda host=host: f"node{host}")
        goco_mpi.train(tables | {"rounds": rounds}, out=out, resume=True)
        holders.append((run := read_run(out)).run["result"]["holders"])
        assert replay(run).agrees
    assert holders[0] == holders[1]
    assert all(first % 2 != second % 2 for first, second in holders[0])


def test_a_checkpoint_without_nodes_keeps_its_placement(tmp_path):
    (path := tmp_path / "out.checkpoints" / "checkpoint-00000001").mkdir(parents=True)
    document = {"n_ranks": 6, "rounds": [1] * 6, "config": {"placement": {"replication": 2, "ranks_per_node": 1}}}
    (path / "complete.json").write_text(json.dumps(document | {"metadata": {}}))

    def resumed(kind, hosts):
        config = experiment_of_job(plain_config({"method": {"kind": kind}}), hosts, 10**10, tmp_path / "out", False)
        return config.placement.ranks_per_node, config.placement.nodes

    assert resumed("lbfgs", "abcabc") == resumed("goco_exact", "abcabc") == resumed("goco_exact", "aabbcc") == (1, ())
    assert resumed("lbfgs", "aabbcc") == (2, ())
    assert resumed("lbfgs", "abca") == (1, (0, 1, 2, 0))
