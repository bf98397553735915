"""``goco info --check``, with facts about a job made by hand and with real jobs."""

import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from goco_mpi.cli.main import main
from goco_mpi.cluster.job_check import examine
from goco_mpi.mpi.job_facts import JobFacts, LinkFacts, RankFacts
from goco_mpi.mpi.process.cores import numa_domains

TIMEOUT_S = 60
"""Limit for a job that hangs."""


def rank(**changes: Any) -> RankFacts:
    """Return a rank that has a node of eight cores to itself."""
    fit = RankFacts("node0", 1, 8, 8, 8, "goco_mpi 1, Python 3", "MPICH 5", 1e-7, 0.0)
    return replace(fit, **changes)


def job(*ranks: RankFacts, **changes: Any) -> JobFacts:
    """Return a job without problems, with some changes. By default it has four nodes with one rank each."""
    ranks = ranks or tuple(rank(host=f"node{i}", wall_offset_s=1e-3 * i) for i in range(4))
    links = [LinkFacts((i, i + 1), 2e-6 * (1 + i), 1e10) for i in range(len(ranks) - 1)]
    healthy = JobFacts(ranks, "srun", len(ranks), len(ranks), True, "/scratch", "", [], True, 3600.0, 120.0, links)
    return replace(healthy, **changes)


def nodes(n: int, **changes: Any) -> list[RankFacts]:
    return [rank(host=f"node{i}", **changes) for i in range(n)]


@pytest.mark.parametrize(
    "facts", [job(), job(rank(), links=[], launched=None, expected=None, batch=False, left_s=None)]
)
def test_healthy_job_needs_no_advice(facts: JobFacts) -> None:
    results = examine(facts)
    assert [(result.level, result.advice) for result in results] == [("ok", "")] * len(results)
    assert len({result.subject for result in results}) == len(results) >= 8


def test_ranks_on_three_nodes_in_turn_need_no_advice() -> None:
    assert {result.level for result in examine(job(*nodes(3, ranks_on_node=2, threads=4) * 2))} == {"ok"}


SLOW_LINK = [LinkFacts((0, 1), 2e-6, 1e10), LinkFacts((1, 2), 2e-6, 1e10), LinkFacts((2, 3), 3e-6, 1e8)]
PROBLEMS: dict[str, tuple[JobFacts, str, str, list[str]]] = {
    "ranks alone": (job(rank(), launched=4), "number of ranks", "problem", ["4 ranks", "srun --mpi=pmi2"]),
    "ranks missing": (job(expected=6), "number of ranks", "problem", ["4 ranks", "--ranks asks for 6"]),
    "a node with half of the ranks": (
        job(*[replace(r, ranks_on_node=2, threads=4) for r in [*nodes(2), *nodes(2)]]),
        "ranks per node",
        "advice",
        ["2 (2 nodes)", "node0 or node1", "less than half"],
    ),
    "a large node with one rank": (
        job(*nodes(2, threads=128, cores=128, node_cores=128, domains=8, node_domains=8)),
        "NUMA domains",
        "advice",
        ["8 per rank, of 8", "128 threads", "--ranks-per-node 8"],
    ),
    "ranks that change their domain": (
        job(*[rank(ranks_on_node=2, threads=4, domains=2, node_domains=2)] * 2),
        "NUMA domains",
        "advice",
        ["node0", "--bind-to numa"],
    ),
    "no kernels on one node": (
        job(*nodes(2), rank(host="node2", missing_kernels="There was no compiler.")),
        "kernels",
        "advice",
        ["1 of 3 ranks", "node2", "no compiler"],
    ),
    "low thread level": (job(*nodes(2, thread_advice="Export it.")), "thread level", "advice", ["fit", "Export it."]),
    "threads beyond the node": (job(*nodes(2, threads=16)), "threads", "problem", ["OMP_NUM_THREADS"]),
    "threads beyond the binding": (job(*nodes(2, cores=1)), "threads", "problem", ["8 per rank, on 1 of 8"]),
    "cores idle": (job(*nodes(2, threads=2)), "threads", "advice", ["--cpus-per-task"]),
    "ranks take turns": (
        job(*[rank(ranks_on_node=16, threads=1, cores=8) for _ in range(16)]),
        "threads",
        "advice",
        ["16 ranks share", "8 cores of node0"],
    ),
    "another MPI": (
        job(rank(), rank(host="node1", mpi="MPICH 4")),
        "MPI",
        "problem",
        ["MPICH 5 (on node0)", "MPICH 4 (on node1)"],
    ),
    "another version": (job(rank(), rank(host="node1", software="goco_mpi 2")), "software", "problem", ["node1"]),
    "fault tolerance not used": (job(fault_tolerant=None), "failure of a rank", "advice", ["--with-ft ulfm"]),
    "read-only": (job(write_error="Read-only file system"), "run directory", "problem", ["Read-only", "--out"]),
    "not shared": (
        job(hosts_without_access=["node3"]),
        "run directory",
        "problem",
        ["1 of 4 nodes", "node3", "shared file system"],
    ),
    "coarse clock": (job(*nodes(2, tick_s=0.015)), "clock", "problem", ["15 ms", "method.message_deadline_s"]),
    "clocks apart": (job(rank(), rank(host="node1", wall_offset_s=-80.0)), "time of day", "advice", ["node1", "-80.0"]),
    "little time": (job(left_s=100.0), "time limit", "advice", ["100 s", "stop.margin_s"]),
    "unknown time": (job(left_s=None), "time limit", "advice", ["GOCO_JOB_END_TIME", "signal"]),
    "slow network": (
        job(links=[LinkFacts((0, 1), 1e-3, 1e8), LinkFacts((1, 2), 1e-3, 1e8)]),
        "link between nodes",
        "advice",
        ["1 ms", "100 MB/s", "interconnect"],
    ),
    "one slow link": (
        job(links=SLOW_LINK),
        "slowest link between nodes",
        "advice",
        ["ranks 2 (node2) and 3 (node3)", "100 MB/s", "repair"],
    ),
}


@pytest.mark.parametrize("name", PROBLEMS)
def test_each_problem_gives_one_result_with_advice(name: str) -> None:
    facts, subject, level, words = PROBLEMS[name]
    [result] = [result for result in examine(facts) if result.level != "ok"]
    assert (result.subject, result.level) == (subject, level)
    text = f"{result.found} {result.advice}"
    for word in words:
        assert word.lower() in text.lower()
    assert result.advice.endswith(".")


@pytest.mark.parametrize(("per_node", "cores"), [(8, 128), (4, 128), (1, 16)])
def test_bound_ranks_and_small_nodes_get_no_advice(per_node: int, cores: int) -> None:
    own, domains = cores // per_node, max(per_node, 2)
    sizes = {"threads": own, "cores": own, "node_cores": cores, "domains": domains // per_node, "node_domains": domains}
    ranks = [one for one in nodes(4, ranks_on_node=per_node, **sizes) for _ in range(per_node)]
    levels = {result.subject: result.level for result in examine(job(*ranks))}
    assert (levels["NUMA domains"], set(levels.values())) == ("ok", {"ok"})


def test_domains_without_cores_are_not_counted(tmp_path: Path) -> None:
    for number, cores in enumerate(["0-1,4-5", "2-3,6-7", ""]):
        (folder := tmp_path / f"sys/devices/system/node/node{number}").mkdir(parents=True)
        (folder / "cpulist").write_text(f"{cores}\n")
    assert numa_domains(tmp_path) == [{0, 1, 4, 5}, {2, 3, 6, 7}]
    assert numa_domains(tmp_path / "sys") == []


def test_shared_cores_give_no_advice_about_the_network() -> None:
    crowded = job(*[rank(host=f"node{i}", ranks_on_node=16, threads=1) for i in range(4)], links=SLOW_LINK)
    assert not any("between nodes" in result.subject for result in examine(crowded) if result.level != "ok")


def check(mpiexec: list[str], directory: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
    launcher = ("PMI", "OMPI_COMM_WORLD", "MPI_LOCAL", "PMIX", "SLURM_", "PBS_", "GOCO_JOB")
    kept = {name: value for name, value in os.environ.items() if not name.startswith(launcher)}
    return subprocess.run(
        [*mpiexec, "-n", "3", sys.executable, "-m", "goco_mpi", "info", "--check", *arguments],
        cwd=directory,
        env={**kept, "OMP_NUM_THREADS": "1"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
    )


@pytest.mark.medium
def test_check_of_real_job_leaves_no_files(mpiexec: list[str], tmp_path: Path) -> None:
    ended = check(mpiexec, tmp_path, "--ranks", "3")
    assert (ended.returncode, ended.stderr) == (0, "")
    for word in ("number of ranks", "3 ranks", "MPI", "run directory", "link within a node", "MB/s", "clock"):
        assert word in ended.stdout
    assert ended.stdout.count("number of ranks") == 1  # only one rank prints
    assert list(tmp_path.iterdir()) == []


def test_check_options_need_check(capsys: pytest.CaptureFixture[str]) -> None:
    for arguments in (["--ranks", "2"], ["--out", "runs/mine"]):
        assert main(["info", *arguments]) == 2
        assert "--check" in capsys.readouterr().err


@pytest.mark.medium
def test_problem_gives_exit_code_one(mpiexec: list[str], tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    ended = check(mpiexec, tmp_path, "--ranks", "4", "--out", "file/out")
    assert (ended.returncode, ended.stderr) == (1, "")
    assert "problem, number of ranks: --ranks asks for 4" in ended.stdout
    assert "problem, run directory" in ended.stdout
