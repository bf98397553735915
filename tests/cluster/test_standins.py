"""The PBS and LSF scripts of the repository, with stand-ins of qsub and bsub on four emulated nodes."""

import signal

import jobs
import libraries
import pytest
from sites import LIMIT_S, Site

from goco_mpi.simulate.sweeps.sweep_file import read_sweep

pytestmark = pytest.mark.cluster

HOSTS, CORES = ["node1", "node2", "node3", "node4"], [1, 1, 2, 1]


@pytest.fixture
def site(request: pytest.FixtureRequest, open_site) -> Site:
    site = open_site(*request.param, CORES)
    site.add_to_prologue("unset OMP_NUM_THREADS")  # the examples for PBS ask for 8 cores
    return site


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Run each test with the scheduler and the MPI library of its marker, or with all if --goco-large is given."""
    cases = [one.args for one in metafunc.definition.iter_markers("batch")]
    if cases and metafunc.config.getoption("--goco-large"):
        cases = [(scheduler, library) for scheduler in ("pbs", "lsf") for library in libraries.NAMES]
    if cases:
        metafunc.parametrize("site", cases, indirect=True, ids="-".join)


def elements(scheduler: str, job: str, numbers: str, limit: str = "") -> list[str]:
    """Return the option for an array job, such as 1-2, of which at most ``limit`` elements run at a time."""
    return ["-J", numbers + limit if scheduler == "pbs" else f"{job}[{numbers}]{limit}"]


def check_run(site: Site, out: str, n_ranks: int = 4) -> None:
    site.check_ranks(HOSTS[:n_ranks], CORES[:n_ranks], out)
    jobs.check(site.place / out, n_ranks)


@pytest.mark.batch("pbs", "MPICH")
def test_a_job_trains_with_one_rank_per_host(site: Site) -> None:
    jobs.change(site.place / "experiments" / "train.toml", ("rounds = 300", "rounds = 100"))
    site.run(f"{site.scheduler}/train.sh")
    said = site.output().splitlines()
    assert [line.split()[0] for line in said[:5]] == ["date", "host", "job", "revision", "threads"]
    assert any("launcher_match  yes" in line for line in said)
    check_run(site, "runs/train")


@pytest.mark.batch("pbs", "Open MPI 4")
def test_strong_scaling(site: Site) -> None:
    check_scaling(site, "strong_scaling")


@pytest.mark.batch("lsf", "Intel MPI")
def test_weak_scaling(site: Site) -> None:
    check_scaling(site, "weak_scaling")


def check_scaling(site: Site, job: str) -> None:
    """Run a scaling job, with runs on an increasing number of nodes."""
    jobs.change(site.place / "experiments" / f"{job}.toml", ("rounds = 200", "rounds = 20"))
    site.run(f"{site.scheduler}/{job}.sh")
    for n_ranks in (1, 2, 4):
        check_run(site, f"runs/{job}/{n_ranks}", n_ranks)


@pytest.mark.batch("lsf", "Open MPI 5")
def test_an_array_runs_the_members_of_a_sweep(site: Site) -> None:
    sweep = site.place / "experiments" / "straggler_study.toml"
    jobs.change(sweep, ("rounds = 250", "rounds = 20"))
    first_two = "0-1" if site.scheduler == "pbs" else "1-2"  # LSF's arrays begin with 1
    site.run(f"{site.scheduler}/straggler_study.sh", *elements(site.scheduler, "straggler_study", first_two))
    members = [member.identity for member in read_sweep(sweep).members]
    written = site.place.glob("runs/straggler_study/experiments/*.toml")
    assert sorted(path.stem for path in written) == sorted(members[:2])
    for name in members[:2]:
        check_run(site, f"runs/straggler_study/runs/{name}")


@pytest.mark.batch("lsf", "MPICH")
def test_a_chain_of_jobs_continues_after_a_stop(site: Site) -> None:
    jobs.change(
        site.place / "experiments" / "resume_chain.toml",
        ("[stop]\ngradient_norm = 1e-8\n", '[inject]\nkind = "slow"\nwork_s = 0.005\n'),
        ("rounds = 100000", "rounds = 400"),
        ("every_s = 60", "every = 10"),
        ("every = 1000\n", "every = 100\n"),
    )
    chain = elements(site.scheduler, "resume_chain", "1-2", "%1")
    with site.start(f"{site.scheduler}/resume_chain.sh", *chain) as process:
        site.wait_for(lambda: list(site.place.glob("runs/*.checkpoints/*/complete.json")))
        if site.scheduler == "lsf":
            process.send_signal(signal.SIGUSR1)
        else:  # under PBS that signal kills the login shell, and with it the job
            (site.place / "runs" / "resume_chain.stop").touch()
        _, said = process.communicate(timeout=LIMIT_S)
    assert process.returncode == 0, said + site.output()
    site.check_ranks(HOSTS, CORES, "runs/resume_chain")
    assert jobs.check(site.place / "runs" / "resume_chain").history["round"][-1] == 400
    said = site.output()
    assert "stopped in round" in said
    assert said.index("has no checkpoint") < said.index("the run continues from round")


def test_the_stand_in_rejects_invalid_options(open_site) -> None:
    site = open_site("pbs", "MPICH", CORES)
    jobs.change(site.place / "pbs" / "train.sh", ("#PBS -r", "#PBS -Z"))
    with pytest.raises(AssertionError, match="unrecognized arguments: -Z"):
        site.run("pbs/train.sh")
