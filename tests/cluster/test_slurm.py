"""The job scripts of the repository on a real Slurm with four nodes."""

import contextlib
import csv
import json
import os
import re
import signal
import subprocess
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path

import jobs
import pytest
import slurm
from sklearn.datasets import load_breast_cancer
from slurm import Slurm

pytestmark = pytest.mark.cluster

SCRIPTS = sorted(path.name for path in (jobs.REPOSITORY / "jobscripts" / "slurm").glob("*.sh"))


@pytest.fixture(scope="module")
def cluster(need: Callable[[str | None], None], required: bool) -> Iterator[Slurm]:
    if required and slurm.missing():
        slurm.install(slurm.PACKAGES)
    need(slurm.missing())
    with Slurm() as running:
        yield running


@pytest.fixture
def place(tmp_path: Path) -> Path:
    return jobs.copy(tmp_path)


def output(place: Path, name: str, job: str) -> str:
    path = place / f"{name}-{job}.out"
    return path.read_text() if path.exists() else ""


@pytest.mark.parametrize("script", SCRIPTS)
def test_slurm_accepts_every_script(cluster: Slurm, place: Path, script: str) -> None:
    ended = cluster.run("sbatch", "--test-only", f"slurm/{script}", cwd=place)
    assert ended.returncode == 0, ended.stderr
    assert "4 nodes" in ended.stderr or "node[1-4]" in ended.stderr


def test_a_job_trains_on_four_nodes(cluster: Slurm, place: Path) -> None:
    jobs.change(place / "experiments" / "train.toml", ("rounds = 300", "rounds = 100"))
    job = cluster.submit("slurm/train.sh", cwd=place)
    assert cluster.wait(job) == {job: "COMPLETED"}, output(place, "train", job)
    said = output(place, "train", job).splitlines()
    assert [line.split()[0] for line in said[:5]] == ["date", "host", "job", "revision", "threads"]
    assert any("n_ranks  4" in line for line in said)
    assert any("launcher_match  yes" in line for line in said)
    assert "ranks: 4, threads per rank: 1" in said
    assert "mem=16000M" in cluster.run("scontrol", "show", "job", job, cwd=place).stdout  # not the default of 20M each
    record = jobs.check(place / "runs" / "train")
    assert record.run["result"]["suboptimality"] < 0.5
    # A second job finds the finished run.
    before = (place / "runs" / "train" / "run.json").read_bytes()
    job = cluster.submit("slurm/train.sh", cwd=place)
    assert cluster.wait(job) == {job: "COMPLETED"}, output(place, "train", job)
    assert (place / "runs" / "train" / "run.json").read_bytes() == before


@pytest.mark.parametrize(
    ("options", "facts"),
    [
        ("--time 1:59:30 --directive=--comment=fast", "TimeLimit=02:00:00 Comment=fast Requeue=0 OverSubscribe=NO"),
        ("--cores 2 --ranks-per-node 2 --memory 1gb --requeue", "NumTasks=8 CPUs/Task=1 MinMemoryNode=1G Requeue=1"),
        ("--chain 3", "ArrayTaskId=1-3%1"),
    ],
)
def test_slurm_understands_the_request(cluster, place, options, facts):
    goco(cluster, place, f"jobscript slurm experiments/train.toml --nodes 4 {options} >job.sh")
    job = cluster.submit("--hold", "job.sh", cwd=place)
    shown = cluster.run("scontrol", "show", "job", job, cwd=place).stdout.split()
    cluster.run("scancel", job, cwd=place)
    assert set(facts.split()) <= set(shown)


def test_an_array_runs_the_members_of_a_sweep(cluster: Slurm, place: Path) -> None:
    jobs.change(place / "experiments" / "straggler_study.toml", ("rounds = 250", "rounds = 40"))
    job = cluster.submit("--array=0,5", "slurm/straggler_study.sh", cwd=place)
    states = cluster.wait(job)
    assert states == {f"{job}_0": "COMPLETED", f"{job}_5": "COMPLETED"}
    runs = sorted((place / "runs" / "straggler_study" / "runs").glob("*/run.json"))
    kinds = {jobs.check(path.parent).run["config"]["method"]["kind"] for path in runs}
    assert kinds == {"goco", "allreduce"}
    ended = cluster.run("bash", "-c", ". ./site.sh; goco sweep experiments/straggler_study.toml --collect", cwd=place)
    assert ended.returncode == 0, ended.stderr
    assert "2 of 6 members are finished" in ended.stdout


@pytest.fixture(scope="module")
def large_cluster(cluster: Slurm) -> Iterator[Slurm]:
    """A second Slurm, in which two jobs of four nodes run at a time. Its first node is larger than the others."""
    with Slurm(n_nodes=8, cpus=[3] + [2] * 7) as running:
        yield running


def test_the_page_on_studies_leads_to_both_figures(large_cluster: Slurm, place: Path) -> None:
    rows = [(i % 7, i % 5 + 2 * (i % 2), ("no", "yes")[i % 2]) for i in range(4000)]
    (place / "train.csv").write_text("age,size,answer\n" + "".join(f"{a},{b},{c}\n" for a, b, c in rows))
    # To save time, the site's protocol is the right one, and no job prints the versions. Other tests cover both.
    jobs.change(place / "site.sh", ("export PYTHONPATH", "export SLURM_MPI_TYPE=pmi2 PYTHONPATH"))
    jobs.change(place.parent / "bin" / "goco", ("exec ", '[ "$1" = info ] || exec '))
    page = (jobs.REPOSITORY / "docs" / "studies.md").read_text().partition("## Scaling without")[0]
    tables = []
    for language, text in re.findall(r"^```(\w+)[^\n]*\n(.*?)^```", page, re.MULTILINE | re.DOTALL):
        if language == "toml":
            (place / "study.toml").write_text(text)
            continue
        ended = large_cluster.run("bash", "-ec", f". ./site.sh\n{text}", cwd=place)
        assert ended.returncode == 0, ended.stderr
        for job in re.findall(r"Submitted batch job (\d+)", ended.stdout):
            states = large_cluster.wait(job, pause_s=0.5)
            assert set(states.values()) == {"COMPLETED"}, [out.read_text() for out in place.glob("*.out")]
        if cells := [line.split("│")[1:-1] for line in ended.stdout.splitlines() if "│" in line]:
            tables.append([[cell.strip() for cell in row] for row in cells])
    variants = tomllib.loads((place / "study.toml").read_text())["variant"]
    runs = [(variant["name"], slow) for variant in variants for slow in ("[]", "[0]")]
    for study, sizes in (("stragglers", ["4"]), ("scaling", ["2", "4"])):
        with (place / "runs" / study / "results.csv").open(newline="") as file:
            first_rows = [row for row in csv.DictReader(file) if row["round"] in ("0", "")]
        found = [(row["variant"], row["inject.ranks"], row["ranks"], row["status"]) for row in first_rows]
        assert found == [(*run, size, "done") for run in runs for size in sizes]
        figure = (place / f"{study}.svg").read_text()
        assert all(variant["name"] in figure for variant in variants)
    costs, times = tables
    labels = {"[]": "no slow rank", "[0]": "rank 0 slow"}
    assert [(row[1], row[-1]) for row in costs] == [(f"{name}, {labels[slow]}", "1 of 1") for name, slow in runs]
    kinds = sorted(variant["method"]["kind"] for variant in variants)
    assert [row[0] for row in times[::2]] == [kind + slow for kind in kinds for slow in ("", ", 1 slow (10 x)")]
    assert [row[1] for row in times] == ["2", "4"] * len(runs)
    assert "never" not in [row[2] for row in times]


@pytest.mark.parametrize("kind", ["none", "pmix"])
def test_a_wrong_srun_protocol_is_rejected_with_advice(cluster: Slurm, place: Path, kind: str) -> None:
    script = place / "slurm" / "train.sh"
    jobs.change(script, ("exec srun", f"exec srun --mpi={kind}"), ("in '' pmi2 pmix mpiexec", "in ''"))
    job = cluster.submit("slurm/train.sh", cwd=place)
    assert cluster.wait(job) == {job: "FAILED"}
    said = output(place, "train", job)
    assert said.count("srun --mpi=pmi2 (MPICH) or --mpi=pmix (Open MPI)") == 1
    assert not (place / "runs" / "train").exists()


def test_two_ranks_per_node_get_the_requested_memory(cluster, place):
    # These nodes have one /dev/shm, so that MPICH must do without shared memory.
    with (place / "site.sh").open("a") as site:
        site.write("export MPIR_CVAR_NOLOCAL=1\n")
    options = "--nodes 2 --ranks-per-node 2 --memory 1G --mpi pmi2 --set rounds=10 --prologue site.sh"
    cluster.run("bash", "-c", f". ./site.sh; goco jobscript slurm experiments/train.toml {options} >job.sh", cwd=place)
    job = cluster.submit("job.sh", cwd=place)
    assert cluster.wait(job) == {job: "COMPLETED"}, output(place, "train", job)
    assert "mem=2G,node=2" in cluster.run("scontrol", "show", "job", job, cwd=place).stdout
    jobs.check(place / "runs" / "train", n_ranks=4)


@pytest.mark.parametrize("protocol", ["pmi2", "pmix"])
def test_a_command_in_an_interactive_shell_is_one_rank(cluster, place, protocol):
    user, terminal = os.openpty()
    typed = ". ./site.sh; goco info >alone 2>&1; unset ${!PMIX_@}; "
    typed += "srun --overlap --mpi=pmi2 timeout 99 goco info >step 2>&1; exit\n"
    command = ["srun", "-n", "2", f"--mpi={protocol}", "--pty", "bash", "--norc"]
    os.write(user, typed.encode())
    subprocess.run(command, stdin=terminal, stdout=terminal, env=cluster.environment, cwd=place, timeout=60)
    os.close(user)
    os.close(terminal)
    for name, n_ranks in (("alone", 1), ("step", 2)):
        assert f"n_ranks  {n_ranks}" in (place / name).read_text()
        assert "launcher_match  yes" in (place / name).read_text()


def test_a_chain_of_jobs_continues_after_failures(cluster: Slurm, place: Path) -> None:
    """One run with all these failures, each in another job of the chain."""
    out, name = place / "runs" / "resume_chain", "resume_chain"
    jobs.change(
        place / "experiments" / "resume_chain.toml",
        ("[stop]\ngradient_norm = 1e-8\n", '[inject]\nkind = "delays"\nwork_s = 0.02\n'),
        ("every_s = 60", "every = 10"),
    )
    jobs.change(place / "slurm" / "resume_chain.sh", ("in '' pmi2", "in pmi2"))  # saves a start in each job
    job = cluster.submit("slurm/resume_chain.sh", cwd=place)

    def element(number: int) -> str:
        return f"{job}_{number}"

    def is_running(number: int) -> bool:
        return cluster.states(job).get(element(number)) == "RUNNING"

    def wrote_another(number: int) -> bool:
        """Return whether this job of the chain has written a checkpoint."""
        text = output(place, name, element(number)) if is_running(number) else ""
        return "threads" in text and newest() > start

    def newest() -> int:
        """Return the round in which the slowest rank would resume."""
        sets = [json.loads(path.read_text()) for path in out.parent.glob("*.checkpoints/*/complete.json")]
        return max((min(each["rounds"]) for each in sets), default=0)

    start = newest()
    cluster.wait_for(lambda: wrote_another(1), "the first job wrote no checkpoint")
    cluster.signal_batch(element(1), "USR1")
    cluster.wait_for(lambda: is_running(2), "the second job did not start")
    assert cluster.states(job)[element(1)] == "COMPLETED"
    assert jobs.check(out).run["result"]["stopped_by"] == "signal"

    start = newest()
    cluster.wait_for(lambda: wrote_another(2), "the second job wrote no checkpoint")
    os.kill(cluster.ranks("run")[2], signal.SIGKILL)
    cluster.wait_for(lambda: is_running(3), "the third job did not start")

    start = newest()
    cluster.wait_for(lambda: wrote_another(3), "the third job wrote no checkpoint")
    # At least a hundred rounds are left for the next jobs. The rounds may differ when a run is resumed.
    n_rounds = newest() + 100
    jobs.change(place / "experiments" / "resume_chain.toml", ("rounds = 100000", f"rounds = {n_rounds}"))
    first = cluster.ranks("run")[0]
    cluster.fail_node(3)
    try:
        with contextlib.suppress(ProcessLookupError):  # Slurm may have ended the step already
            os.kill(first, signal.SIGKILL)  # MPI aborts after a broken connection, but these ranks use shared memory
        cluster.wait_for(lambda: not is_running(3), "the failed node was not noticed")
    finally:
        cluster.start_node(3)  # later tests need it too
    assert set(cluster.wait(job, hurries=True).values()) == {"COMPLETED"}
    record = jobs.check(out)
    assert record.history["round"][-1] == n_rounds
    for number in (2, 3):  # requeued, and found a later checkpoint or the finished run
        assert "restarted 1 times" in output(place, name, element(number))


def goco(cluster: Slurm, place: Path, words: str) -> str:
    ended = cluster.run("bash", "-c", f". ./site.sh; goco {words}", cwd=place)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout


QUICK_GUARD = ("sleep 10", "sleep 1")


def begin_rounds(cluster: Slurm, place: Path, *changes: tuple[str, str]) -> str:
    """Submit a job on three nodes, and return its number after its first checkpoint."""
    table = load_breast_cancer()
    labels = table.target_names[table.target]
    with (place / "cancer.csv").open("w", newline="") as file:
        rows = ([*row, label] for row, label in zip(table.data.tolist(), labels, strict=True))
        csv.writer(file).writerows([[*table.feature_names, "target"], *rows])
    (place / "cancer.toml").write_text(
        'data = {source = "cancer.csv", standardize = true}\nmodel = {kind = "logistic", l2 = 0.002}\n'
        'checkpoint.every = 1\nstop.shutdown_s = 3\ninject = {kind = "delays", work_s = 0.1}\n'
    )
    goco(cluster, place, "jobscript slurm cancer.toml --nodes 3 --mpi pmi2 --requeue --prologue site.sh >job.sh")
    jobs.change(place / "job.sh", ('(launch 3 "${goco[@]}" info)', ""), *changes)
    job = cluster.submit("job.sh", cwd=place)
    cluster.wait_for(lambda: list(place.glob("runs/*.checkpoints/*/complete.json")), "the rounds did not begin", 60)
    return job


def check_model(cluster: Slurm, place: Path, absent: int) -> None:
    table = load_breast_cancer()
    labels = table.target_names[table.target]
    result = json.loads((place / "runs" / "cancer" / "run.json").read_text())["result"]
    assert (result["stopped_by"], [one["rank"] for one in result["absent_ranks"]]) == ("tolerance", [absent])
    assert "provisional" not in result
    lines = goco(cluster, place, "predict runs/cancer cancer.csv").splitlines()
    assert (labels == [line.split(",")[0] for line in lines[-len(labels) :]]).mean() > 0.97


@pytest.mark.every_quarter
def test_a_job_completes_although_a_node_never_returns(cluster, place):
    with Slurm(3, timeouts="SlurmdTimeout=8\nMessageTimeout=4") as own:
        job = begin_rounds(own, place)
        *healthy, frozen = own.ranks("run")
        own.signal_node(3, signal.SIGSTOP)
        for pid in healthy:  # so the job outlasts the timeout on any machine
            os.kill(pid, signal.SIGSTOP)
        own.wait_for(lambda: "node3 not responding, setting DOWN" in own.log("slurmctld"), "the node stayed up")
        assert own.states(job) == {job: "RUNNING"}
        for pid in healthy:
            os.kill(pid, signal.SIGCONT)
        assert own.wait(job, 90) == {job: "COMPLETED"}, output(place, "cancer", job)
        assert own.ranks("run") == [frozen]
        own.fail_node(3)
    check_model(cluster, place, absent=2)


def test_a_job_finishes_and_ends_without_its_script(cluster, place):
    with Slurm(3) as own:
        job = begin_rounds(own, place, QUICK_GUARD)
        own.signal_node(1, signal.SIGSTOP)
        own.mark_down(1)
        own.wait_for(lambda: own.states(job)[job] != "RUNNING", "the job kept its nodes", 90)
        own.fail_node(1)  # saves the time in which Slurm tries to reach the frozen srun
        assert own.wait(job, 90) == {job: "CANCELLED"}
    check_model(cluster, place, absent=0)


# Notes the nodes of each run. The first two runs name the node of rank 1 as frozen, and end as an abort does.
FREEZING_GOCO = """\
#!/bin/bash
[ "$1 $SLURM_PROCID" = "run 1" ] || exit 0
scontrol show hostnames | paste -s >>nodes
[ "$(wc -l <nodes)" -le 2 ] || exit 0
printf '%s\\n' {code} "1 $SLURMD_NODENAME.example.org" '2 node[1-8]' '3 $(>expanded)' >"$4.ended"
kill -KILL $$
"""


def submit_freezing(cluster: Slurm, place: Path, options: str, code: int) -> str:
    goco(cluster, place, f"jobscript slurm experiments/train.toml --mpi none --prologue site.sh {options} >job.sh")
    (place.parent / "bin" / "goco").write_text(FREEZING_GOCO.format(code=code))
    return cluster.submit("job.sh", cwd=place)


@pytest.mark.parametrize(("options", "code"), [("--requeue", 1), ("--chain 3", 0)])
def test_the_next_jobs_avoid_frozen_nodes(large_cluster, place, options, code):
    job = submit_freezing(large_cluster, place, f"--nodes 5 --directive=--exclude=node8 {options}", code)
    assert set(large_cluster.wait(job, 60, hurries=True).values()) == {"COMPLETED"}
    first, second, third = (line.split() for line in (place / "nodes").read_text().splitlines())
    assert not {"node8", first[1]} & set(second)
    assert set(third) == {f"node{i}" for i in range(1, 8)} - {first[1], second[1]}
    assert not (place / "expanded").exists()


def test_no_node_is_excluded_if_too_few_remain(cluster, place):
    job = submit_freezing(cluster, place, "--nodes 4 --chain 2", 0)
    assert set(cluster.wait(job, 60).values()) == {"COMPLETED"}
    assert "not excluded" in output(place, "train", f"{job}_1")
