"""The hosts, threads and variables that the ranks of a batch script report, for each scheduler and MPI library."""

import shlex
import shutil

import jobs
import libraries
import pytest
from sites import STANDINS

from goco_mpi.cli.main import main

pytestmark = pytest.mark.cluster

HOSTS, CORES = ["node1", "node2", "node3"], [1, 2, 1]
SCHEDULERS = ["slurm", "pbs", "lsf"]
TEXT = "a b;c=d 'e' \"$f\"\ng"
# The settings of a site's modules, which are meant for programs with one rank per core.
FOR_OTHER_PROGRAMS = (
    "export OMPI_MCA_hwloc_base_binding_policy=core PRTE_MCA_hwloc_default_binding_policy=core HYDRA_BINDING=core",
    "export OMPI_MCA_rmaps_base_mapping_policy=core PRTE_MCA_rmaps_default_mapping_policy=core",
    "export I_MPI_PIN_DOMAIN=core SLURM_CPU_BIND=cores SLURM_EXACT=1 MKL_NUM_THREADS=1",
)


def check_site(site, options=""):
    site.add_to_prologue(*FOR_OTHER_PROGRAMS, f"export TEXT={shlex.quote(TEXT)}")
    site.run(site.write_script(f"--nodes 3 {options}"))
    site.check_ranks(HOSTS, CORES)
    assert [(one["TEXT"], one["MV2_ENABLE_AFFINITY"]) for one in site.variables()] == [(TEXT, "0")] * 3
    assert ("GOCO_JOB_END_TIME" in site.variables()[-1]) == (site.scheduler != "slurm")


@pytest.mark.parametrize("library", libraries.NAMES)
def test_srun_gives_each_rank_its_node(open_site, library):
    site = open_site("slurm", library, CORES)
    check_site(site)
    assert f"srun --mpi  {'pmix' if 'Open' in library else 'pmi2'}" in site.output()


@pytest.mark.parametrize("library", libraries.NAMES)
def test_mpiexec_under_slurm_gives_each_rank_its_node(open_site, library):
    check_site(open_site("slurm", library, CORES), "--launcher mpiexec")


@pytest.mark.parametrize("library", libraries.NAMES)
def test_pbs_gives_each_rank_its_node(open_site, library):
    check_site(open_site("pbs", library, CORES))


@pytest.mark.parametrize("library", libraries.NAMES)
def test_lsf_gives_each_rank_its_node(open_site, library):
    site = open_site("lsf", library, CORES)
    check_site(site)
    shells = {line.split()[0] for line in (site.nodes.directory / "logins").read_text().splitlines()}
    assert shells == {"ssh" if library == "Intel MPI" else "blaunch"}


@pytest.mark.parametrize("library", ["Open MPI 4", "Open MPI 5"])
@pytest.mark.parametrize("is_in_file", [True, False])
def test_open_mpi_keeps_the_variables_of_the_site(open_site, library, is_in_file):
    site = open_site("pbs", library, CORES)
    if is_in_file:
        (site.home / ".openmpi").mkdir()
        (site.home / ".openmpi" / "mca-params.conf").write_text("mca_base_env_list = OF_SITE=a:b\n")
    else:
        site.add_to_prologue("export OMPI_MCA_mca_base_env_list=OF_SITE=a:b")
    check_site(site)
    assert [one["OF_SITE"] for one in site.variables()] == ["a:b"] * 3


def test_mpiexec_starts_the_ranks_if_slurm_lacks_pmix(open_site):
    site = open_site("slurm", "Open MPI 4", CORES)
    srun = site.place.parent / "bin" / "srun"
    srun.write_text(f'#!/bin/bash\n[[ $* != *--mpi=pmix* ]] && exec {shutil.which("srun")} "$@"\n')
    srun.chmod(0o755)
    check_site(site)
    assert "the launcher is mpiexec" in site.output()


@pytest.mark.parametrize("library", libraries.NAMES)
@pytest.mark.parametrize("scheduler", SCHEDULERS)
def test_two_ranks_per_node_in_a_scaling_study(open_site, scheduler, library):
    site = open_site(scheduler, library, [2, 2])
    site.run(site.write_script("--nodes 2 --ranks-per-node 2 --scaling strong"), SLOTS="4")
    site.check_ranks(["node1"] * 2, [1] * 2, "runs/e/2")
    site.check_ranks(["node1"] * 2 + ["node2"] * 2, [1] * 4, "runs/e/4")


@pytest.mark.variants(2)
@pytest.mark.parametrize("scheduler", SCHEDULERS)
@pytest.mark.parametrize(("options", "prologue"), [("--cores 1", ""), ("", "export OMP_NUM_THREADS=1")])
def test_the_user_can_choose_the_threads(open_site, scheduler, options, prologue):
    site = open_site(scheduler, "MPICH", [2, 2])
    site.add_to_prologue(prologue)
    site.run(site.write_script(f"--nodes 2 {options}"))
    site.check_ranks(HOSTS[:2], [1, 1])


def test_a_container_sees_the_data_and_the_output(open_site, tmp_path):
    site = open_site("pbs", "Open MPI 5", CORES)
    scratch = tmp_path / "scratch"
    for folder in ("my data", "links", "parts", "results", "graph", "base"):
        (scratch / folder).mkdir(parents=True)
    for part in "ab":
        (scratch / "my data" / f"{part}.csv").write_text("x,y\n" + "".join(f"{i},{i % 7}.5\n" for i in range(60)))
        (scratch / "parts" / f"{part}.csv").symlink_to(scratch / "my data" / f"{part}.csv")
    (scratch / "links" / "newest").symlink_to("../parts")
    (scratch / "graph" / "w.txt").write_text("0.5 0.25 0.25\n0.25 0.5 0.25\n0.25 0.25 0.5\n")
    shutil.copy(STANDINS / "apptainer", tmp_path / "bin")
    site.add_to_prologue(f"export HIDDEN={shlex.quote(str(scratch))}")
    (scratch / "base" / "b.toml").write_text(
        f"rounds = 3\ndata = {{source = '{scratch}/links/newest/*.csv', target = 'y'}}\n"
        "model = {kind = 'least_squares', search = false}\n"
        f"method.kind = 'goco'\ntopology = {{kind = 'matrix', matrix = '{scratch}/graph/w.txt'}}\n"
    )
    sweep = "base = '../scratch/base/b.toml'\nranks = 3\nmode = 'mpi'\ngrid.seed = [1, 2]\n"
    out = scratch / "results" / "new" / "e"
    site.run(site.write_script(f"--nodes 3 --container goco.sif --array --out {out}", sweep))
    first, second = out.glob("runs/*/run.json")
    for record in (first, second):
        site.check_ranks(HOSTS, CORES, str(record.parent))


def test_an_own_program_has_its_nodes_and_their_cores(open_site):
    site = open_site("slurm", "MPICH", CORES)
    (site.place / "my fit.py").write_text(
        "import os, sys\nfrom mpi4py import MPI\n"
        "own = os.uname().nodename, len(os.sched_getaffinity(0)), os.environ['OMP_NUM_THREADS']\n"
        'print(f"{sys.argv[1:]} {MPI.COMM_WORLD.allgather(own)}")\n'
    )
    site.add_to_prologue(*FOR_OTHER_PROGRAMS, "export SLURM_MPI_TYPE=pmi2")
    job = site.slurm.submit("--nodes=3", "own_program.sh", "my fit.py", "a b", cwd=site.place)
    assert site.slurm.wait(job) == {job: "COMPLETED"}, site.output()
    assert site.output().count("['a b'] [('node1', 1, '1'), ('node2', 2, '2'), ('node3', 1, '1')]") == 3


def test_a_job_and_its_report_name_misplaced_ranks(open_site, capsys):
    site = open_site("lsf", "Open MPI 4", [2, 2])
    script = site.write_script("--nodes 2 --scaling strong")
    jobs.change(site.place / script, ("ppr:1:node", "core"))
    site.run(script)
    said = site.output()
    assert said.index("each node was meant to have 1 of the 2 ranks, but node1 has 2") < said.index("ranks: 2,")
    assert main(["report", str(site.place / "runs" / "e"), "--scaling"]) == 0
    printed = " ".join(capsys.readouterr().out.split())
    assert f"Ranks shared a node in '{site.place}/runs/e/2' (up to 2 on one). " in printed


def test_a_job_names_a_rank_that_is_bound_to_one_core(open_site):
    site = open_site("pbs", "Open MPI 5", [2, 2])
    script = site.write_script("--nodes 2")
    jobs.change(site.place / script, ("binding_policy=none", "binding_policy=hwthread"))
    site.run(script)
    assert "rank 0 was meant to have 2 cores of node1, but it is bound to 1" in site.output()
