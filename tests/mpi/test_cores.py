"""The threads of a rank on imitated nodes of 128 cores."""

import functools
import os

import pytest

from goco_mpi.mpi.process import cores, launcher

EIGHT = {"PMI_SIZE": "8", "PMI_RANK": "0", "MPI_LOCALNRANKS": "8"}
UNEVEN = {"SLURM_STEP_NUM_TASKS": "9", "SLURM_STEP_TASKS_PER_NODE": "4,2(x2),1"}
QUOTA_V1 = {"cpu/cpu.cfs_quota_us": "1600000", "cpu/cpu.cfs_period_us": "100000"}


@pytest.fixture
def threads(tmp_path, monkeypatch):
    def count(variables, limits=(), own=128, mpiexec=128):
        files = {f"sys/fs/cgroup/{name}": text for name, text in dict(limits).items()}
        files["proc/self/cgroup"] = "2:cpu,cpuacct:/job\n1:cpuset:/job\n0::/job/task"
        files |= {"proc/30/stat": "30 (my (wrapper)) S 20 1", "proc/20/stat": "20 (hydra_pmi_proxy) S 1 1"}
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text + "\n")
        with monkeypatch.context() as patch:
            patch.setattr(os, "environ", dict(variables))
            patch.setattr(os, "cpu_count", lambda: 128)
            patch.setattr(os, "getppid", lambda: 30)
            patch.setattr(os, "sched_getaffinity", lambda pid: set(range(mpiexec if pid == 20 else own)), False)
            for name in ("usable_cores", "node_cores"):
                patch.setattr(launcher, name, functools.partial(getattr(cores, name), tmp_path))
            found = launcher.rank_threads(launcher.inspect(variables))
            assert os.environ == variables
        return found

    return count


@pytest.mark.parametrize(
    ("variables", "limits", "expected"),
    [
        ({}, {"job/cpu.max": "max 100000", **QUOTA_V1, "cpu/cpu.cfs_quota_us": "-1"}, 128),
        ({}, {"job/cpu.max": "250000 100000"}, 3),
        (EIGHT, QUOTA_V1, 2),
        (EIGHT, {"job/task/cpuset.cpus.effective": "0-14,64"}, 2),
        (EIGHT, {"cpuset/job/cpuset.cpus": "8-15"}, 1),
        ({**EIGHT, "SLURM_CPUS_ON_NODE": "8"}, {}, 1),
        ({"PMI_SIZE": "64", "PMI_LOCAL_SIZE": "1"}, {}, 128),
        ({"PMI_SIZE": "64", "PALS_LOCAL_SIZE": "2"}, {}, 64),
        ({"PALS_RANKID": "3", "PALS_LOCAL_SIZE": "16"}, {}, 8),
        ({**UNEVEN, "SLURM_NODEID": "2"}, {}, 64),
        ({**UNEVEN, "SLURM_NODEID": "3"}, {}, 128),
    ],
)
def test_ranks_divide_the_cores_of_the_job(threads, variables, limits, expected):
    assert threads(variables, limits) == expected


@pytest.mark.medium
@pytest.mark.parametrize(("mpiexec", "expected"), [(8, 1), (64, 8), (1, 8)], ids=["shared", "bound", "bound elsewhere"])
def test_unbound_ranks_share_the_cores_of_mpiexec(threads, mpiexec, expected):
    assert threads(EIGHT, own=8, mpiexec=mpiexec) == expected
