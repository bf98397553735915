"""The text that ``goco jobscript`` prints. In tests/cluster it runs under real schedulers."""

from __future__ import annotations

import runpy
import shlex
import subprocess
from pathlib import Path

import pytest

from goco_mpi.cli.main import main
from goco_mpi.cluster.batch_script.job import Job, Run, clock, parse_time
from goco_mpi.errors import InputError

JOBSCRIPTS = Path(__file__).resolve().parents[2] / "jobscripts"
RENDERER = runpy.run_path(str(JOBSCRIPTS / "render.py"))
EXPERIMENT = """\
rounds = 5
[data]
source = "synthetic"
shards = 8
[data.synthetic]
n_samples = 64
[model]
kind = "least_squares"
"""
SWEEP = """\
ranks = 4
mode = "mpi"
[base]
rounds = 5
[grid]
seed = [0, 1, 2]
"""


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "small.toml").write_text(EXPERIMENT)
    (tmp_path / "sweep.toml").write_text(SWEEP)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def jobscript(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    """Return the script that the command prints."""
    code = main(["jobscript", *words])
    printed, said = capsys.readouterr()
    assert code == 0
    lacks_size = words[0] == "pbs" and not {"--cores", "--memory"} <= set(words)
    notices = [line for line in said.splitlines() if "tolerate_node_failures" not in line]
    assert ["with the size of a node" in line for line in notices] == [True] * lacks_size
    return printed


def directives(script: str) -> list[str]:
    lines = script.splitlines()[2:]
    return [line.split(" ", 1)[1] for line in lines[: lines.index("")]]


@pytest.mark.parametrize("job", RENDERER["JOBS"])
@pytest.mark.parametrize("scheduler", RENDERER["SCHEDULERS"])
def test_example_scripts_are_up_to_date(scheduler: str, job: str) -> None:
    path = JOBSCRIPTS / scheduler / f"{job}.sh"
    assert path.read_text() == RENDERER["render"](scheduler, job), "make jobscripts renders them anew"
    assert path.stat().st_mode & 0o111


def test_there_are_no_other_example_scripts() -> None:
    found = {str(path.relative_to(JOBSCRIPTS)) for path in JOBSCRIPTS.glob("*/*.sh")}
    assert found == {f"{scheduler}/{job}.sh" for scheduler in RENDERER["SCHEDULERS"] for job in RENDERER["JOBS"]}


SIZES = "small.toml --cores 16 --memory 64gb --ranks-per-node 2"
# Arguments beside --nodes 4, and the options of the scheduler that the script must have.
OPTIONS: dict[str, tuple[str, list[str]]] = {
    "slurm, one rank per node and a signal": (
        "slurm small.toml",
        ["--nodes=4", "--ntasks-per-node=1", "--exclusive", "--time=01:00:00", "--signal=B:USR1@120", "--no-requeue"],
    ),
    "slurm, all memory": ("slurm small.toml", ["--mem=0"]),
    "slurm, sizes": (f"slurm {SIZES}", ["--nodes=4", "--ntasks-per-node=2", "--cpus-per-task=8", "--mem=64G"]),
    "pbs, sizes": (f"pbs {SIZES}", ["-l select=4:ncpus=16:mpiprocs=2:mem=64gb"]),
    "lsf, sizes": (f"lsf {SIZES}", ["-n 8", '-R "span[ptile=2]"', '-R "rusage[mem=64GB/host]"', "-M 64GB"]),
    "slurm, days": ("slurm small.toml --time 2-00:00:30", ["--time=48:00:30"]),
    "slurm, cores": ("slurm small.toml --cores 16", ["--cpus-per-task=16"]),
    "slurm, again": ("slurm small.toml --requeue", ["--requeue", "--open-mode=append"]),
    "slurm, chain": ("slurm small.toml --chain 3", ["--array=1-3%1", "--output=%x-%A_%a.out"]),
    "slurm, array": ("slurm sweep.toml --array", ["--array=0-2"]),
    "slurm, more": ("slurm small.toml --directive=--qos=low --directive=-C=fast", ["--qos=low", "-C=fast"]),
    "pbs, one rank per node": (
        "pbs small.toml",
        ["-l select=4:mpiprocs=1", "-l place=scatter:exclhost", "-l walltime=01:00:00", "-r n", "-N small"],
    ),
    "pbs, cores": ("pbs small.toml --cores 16", ["-l select=4:ncpus=16:mpiprocs=1"]),
    "pbs, chain": ("pbs small.toml --chain 3", ["-J 1-3%1", "-r y"]),
    "pbs, array": ("pbs sweep.toml --array", ["-J 0-2", "-r y"]),
    "lsf, one rank per node and a signal": (
        "lsf small.toml",
        ["-n 4", '-R "span[ptile=1]"', "-x", "-W 01:00", "-wa USR1", "-wt 2", "-rn", '-J "small"'],
    ),
    "lsf, whole minutes": ("lsf small.toml --time 00:10:01", ["-W 00:11"]),
    "lsf, cores": ("lsf small.toml --cores 16", ['-R "affinity[core(16)]"']),
    "lsf, again": ("lsf small.toml --requeue", ["-r", '-Q "99"']),
    "lsf, chain": ("lsf small.toml --chain 3", ['-J "small[1-3]%1"', "-o small-%J_%I.out"]),
    "lsf, array": ("lsf sweep.toml --array", ['-J "sweep[1-3]"']),
}


@pytest.mark.parametrize("name", OPTIONS)
def test_script_has_scheduler_options(here: Path, capsys: pytest.CaptureFixture[str], name: str) -> None:
    words, expected = OPTIONS[name]
    found = directives(jobscript(capsys, *words.split(), "--nodes", "4"))
    assert [line for line in expected if line not in found] == []


@pytest.mark.parametrize("scheduler", RENDERER["SCHEDULERS"])
def test_script_has_no_other_scheduler_options(here: Path, capsys: pytest.CaptureFixture[str], scheduler: str) -> None:
    text = "\n".join(directives(jobscript(capsys, scheduler, "small.toml", "--nodes", "4")))
    for word in ("array", "-J 0", "[1-", "cpus-per-task", "ncpus", "affinity", "-Q"):
        assert word not in text


def test_pbs_gets_tolerance_of_failures_only_on_request(here, capsys):
    option = "-W tolerate_node_failures=all"
    for more in ([], [f"--directive={option}"]):
        assert main(["jobscript", "pbs", "small.toml", "--nodes", "4", *more]) == 0
        script, said = capsys.readouterr()
        assert (option in directives(script), option in said) == (bool(more), not more)


# Arguments, and texts that the script must have, or must not have.
CONTENT: dict[str, tuple[str, list[str], list[str]]] = {
    "srun": (
        "slurm small.toml",
        [
            "for protocol in '' pmi2 pmix",
            "--kill-on-bad-exit=1",
            '--ranks "$ranks" --resume',
            "train 4 small.toml runs/small",
        ],
        ["mpiexec", "GOCO_JOB_END_TIME", "scontrol"],
    ),
    "srun with Open MPI": ("slurm small.toml --mpi pmix", ["srun --mpi=pmix "], ["pmi2"]),
    "srun of Cray": ("slurm small.toml --mpi cray_shasta", ["srun --mpi=cray_shasta "], ["pmi2"]),
    "memory of the site": ("slurm small.toml --memory site", [], ["#SBATCH --mem="]),
    "memory in a directive": ("slurm small.toml --directive=--mem-per-cpu=2G", [], ["#SBATCH --mem="]),
    "sizes of pods": (f"kubernetes {SIZES} --container a", ["memory: 64Gi", "Worker: 2", "-n 8", "THREADS=8"], []),
    "failure in an array": (
        "slurm sweep.toml --array --requeue",
        ['scontrol requeue "${SLURM_ARRAY_JOB_ID}_$SLURM_ARRAY_TASK_ID"'],
        [],
    ),
    "mpiexec under Slurm": ("slurm small.toml --launcher mpiexec", ['mpiexec -n "$ranks"', "$out.stop"], ["exec srun"]),
    "nodes of PBS": ("pbs small.toml", ['mpiexec --hostfile "$PBS_NODEFILE"', "+ 3600"], ["srun"]),
    "nodes of LSF": (
        "lsf small.toml",
        ['mpiexec --hostfile "$LSB_DJOB_HOSTFILE"', "+ 3600", "PRTE_MCA_plm_ssh_agent=blaunch"],
        ["srun"],
    ),
    "settings": ("pbs small.toml --set seed=3", ["train 4 small.toml runs/small --set seed=3\n"], []),
    "place": ("pbs small.toml --out /data/a", ["train 4 small.toml /data/a\n"], []),
    "image": (
        "slurm small.toml --container goco.sif",
        ['"$ranks" apptainer exec --bind "$PWD" goco.sif goco run', "launch 4 apptainer"],
        [],
    ),
    "strong": (
        "slurm small.toml --scaling strong --nodes 6",
        [f"train {n} small.toml runs/small/{n}" for n in (1, 2, 4, 6)],
        ["train 3", "n_samples"],
    ),
    "weak": (
        "slurm small.toml --scaling weak --nodes 2",
        ["runs/small/2 --set data.synthetic.n_samples=128 --set data.shards=16\n"],
        ["train 4"],
    ),
    "strong scaling of a sweep": (
        "slurm sweep.toml --array --scaling strong --nodes 3",
        [f'train {n} runs/sweep/experiments/"$member".toml runs/sweep/runs/"$member"/{n}' for n in (1, 2, 3)],
        ["train 4", "--set"],
    ),
    "strong scaling with artificial work": (
        "slurm slow.toml --array --scaling strong --nodes 2",
        ['runs/"$member"/1 --set inject.work_s=0.5 &&\n', 'runs/"$member"/2 --set inject.work_s=0.25\n'],
        [],
    ),
    "weak scaling of a sweep": (
        "slurm synthetic.toml --array --scaling weak --nodes 2",
        ['runs/"$member"/2 --set data.synthetic.n_samples=8000 --set data.shards=32\n'],
        [],
    ),
    "failure": ("slurm small.toml --requeue", ['scontrol requeue "$SLURM_JOB_ID"', "-lt 5"], []),
    "sweep": (
        "lsf sweep.toml --array",
        ["sweep.toml --out runs/sweep --member $((LSB_JOBINDEX - 1))", 'runs/sweep/runs/"$member"'],
        [],
    ),
}


@pytest.mark.parametrize("name", CONTENT)
def test_script_has_expected_commands(here: Path, capsys: pytest.CaptureFixture[str], name: str) -> None:
    (here / "synthetic.toml").write_text(SWEEP.replace("rounds = 5", 'data.source = "synthetic"'))
    (here / "slow.toml").write_text(SWEEP.replace("rounds = 5", 'inject = {kind = "slow", work_s = 0.5}'))
    words, present, absent = CONTENT[name]
    nodes = [] if "--nodes" in words else ["--nodes", "4"]
    script = jobscript(capsys, *words.split(), *nodes)
    for text in present:
        assert text in script
    for text in absent:
        assert text not in script


def test_second_line_of_script_is_its_command(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    script = jobscript(capsys, "slurm", "small.toml", "--nodes", "2", "--directive=--comment=a b", "--set", "seed=3")
    words = shlex.split(script.splitlines()[1].removeprefix("# goco "))
    assert jobscript(capsys, *words[1:]) == script


# Arguments beside --nodes 4, and words that the error must have.
REFUSED: dict[str, tuple[str, list[str]]] = {
    "no such experiment": ("slurm missing.toml", ["missing.toml", "No such file"]),
    "an experiment that is not valid": ("slurm small.toml --set method.kindd=dgd", ["method.kindd", "kind"]),
    "one that does not fit the nodes": ("pbs small.toml --set placement.replication=5", ["replication", "5"]),
    "one that fits the nodes and not fewer": (
        "pbs small.toml --scaling strong --set placement.replication=4",
        ["--scaling", "On 2 nodes", "replication", "Got 4", "raise --nodes"],
    ),
    "no nodes": ("slurm small.toml --nodes 0", ["--nodes", "between 1", "Got 0"]),
    "minutes or hours": ("slurm small.toml --time 30:00", ["--time", "HH:MM:SS", "'30:00'"]),
    "seconds above 59": ("slurm small.toml --time 00:10:60", ["--time", "HH:MM:SS"]),
    "no time to stop": ("slurm small.toml --time 00:03:59", ["--time", "240", "239"]),
    "srun elsewhere": ("pbs small.toml --launcher srun", ["--launcher", "pbs", "mpiexec", "'srun'"]),
    "what srun speaks elsewhere": ("lsf small.toml --mpi pmix", ["--mpi", "srun"]),
    "a directive that is none": ("slurm small.toml --directive partition", ["--directive", "'partition'"]),
    "a chain of none": ("slurm small.toml --chain 0", ["--chain", "Got 0"]),
    "a chain of a sweep": ("slurm sweep.toml --array --chain 2", ["--chain", "--array"]),
    "settings of a sweep": ("slurm sweep.toml --array --set seed=1", ["--array", "--set"]),
    "memory without a unit": ("slurm small.toml --memory 64", ["--memory", "64G", "'64'"]),
    "no ranks": ("slurm small.toml --ranks-per-node 0", ["--ranks-per-node", "Got 0"]),
    "more ranks than cores": ("pbs small.toml --cores 2 --ranks-per-node 4", ["--cores", "4", "Got 2"]),
    "an unknown protocol": ("slurm small.toml --mpi pmi2;", ["--mpi", "cray_shasta"]),
    "no cores": ("pbs small.toml --cores 0", ["--cores", "Got 0"]),
    "a sweep as an experiment": ("slurm sweep.toml", ["ranks"]),
    "a sweep of another size": ("slurm sweep.toml --array --nodes 8", ["ranks", "8", "has 4"]),
    "data that do not grow": ("slurm digits.toml --scaling weak", ["synthetic", "'digits'"]),
    "a simulated sweep": ("slurm simulated.toml --array", ["mode", "mpi"]),
    "a sweep of one run": ("slurm one.toml --array", ["two runs", "one"]),
    "a run that does not fit": ("slurm bad.toml --array", ["Run 1", "replication"]),
    "a run that is not valid": ("slurm worse.toml --array", ["Run 1", "method.learning_rate_scale"]),
    "a sweep that does not fit fewer nodes": ("slurm bad.toml --array --scaling strong", ["Run 1", "replication"]),
    "runs that would grow differently": ("slurm sizes.toml --array --scaling weak", ["Run 1", "in the same way"]),
    "the same run twice": ("slurm twice.toml --array", ["the same"]),
}


@pytest.mark.parametrize("name", REFUSED)
def test_invalid_option_is_refused(here: Path, capsys: pytest.CaptureFixture[str], name: str) -> None:
    (here / "digits.toml").write_text("rounds = 5\n")
    (here / "simulated.toml").write_text(SWEEP.replace('"mpi"', '"simulate"'))
    (here / "one.toml").write_text(SWEEP.replace("[0, 1, 2]", "[0]"))
    (here / "twice.toml").write_text(SWEEP.replace("[0, 1, 2]", "[0, 1, 1]"))
    sizes = "[grid.data]\nsource = ['synthetic']\n[grid.data.synthetic]\nn_samples = [100, 200]"
    (here / "sizes.toml").write_text(SWEEP.replace("[grid]\nseed = [0, 1, 2]", sizes))
    (here / "bad.toml").write_text(SWEEP.replace("seed = [0, 1, 2]", "placement.replication = [1, 0]"))
    (here / "worse.toml").write_text(SWEEP.replace("seed = [0, 1, 2]", "method.learning_rate_scale = [1.0, 0.0]"))
    words, expected = REFUSED[name]
    nodes = [] if "--nodes" in words else ["--nodes", "4"]
    assert main(["jobscript", *words.split(), *nodes]) == 2
    printed, said = capsys.readouterr()
    assert printed == ""
    assert len(said.splitlines()) == 1
    for word in expected:
        assert word in said


@pytest.mark.parametrize("option", ["--prologue", "--directive", "--out", "--set", "--container"])
def test_line_break_in_an_option_is_refused(here: Path, capsys: pytest.CaptureFixture[str], option: str) -> None:
    value = {"--set": 'data.source="a\nb"', "--directive": "--comment=a\n#SBATCH --wrap=b"}.get(option, "a\nb")
    given = [f"{option}={value}"] if option == "--directive" else [option, value]
    assert main(["jobscript", "slurm", "small.toml", "--nodes", "2", *given]) == 2
    printed, said = capsys.readouterr()
    assert printed == ""
    assert option in said or "TOML" in said or "data.source" in said


def test_job_checks_its_values() -> None:
    with pytest.raises(InputError, match="EXPERIMENT must be one line"):
        Job("goco", "a\nb", "a", 1, (Run(1, "out"),))


@pytest.mark.parametrize(
    "text", ["", "1", "01:00", "1:2:3", "00:60:00", "-1:00:00", "1-2-00:00:00", "00:00:00\n", "\u0661:00:00"]
)
def test_invalid_time_is_refused(text: str) -> None:
    with pytest.raises(InputError, match="HH:MM:SS"):
        parse_time(text)


@pytest.mark.parametrize(("text", "seconds"), [("00:00:00", 0), ("100:00:01", 360001), ("1-01:00:00", 90000)])
def test_valid_time_is_parsed(text: str, seconds: int) -> None:
    assert parse_time(text) == seconds
    assert parse_time(clock(seconds)) == seconds


@pytest.mark.parametrize("path", sorted(JOBSCRIPTS.glob("**/*.sh")), ids=lambda path: f"{path.parent.name}/{path.name}")
def test_bash_can_parse_every_script(path: Path) -> None:
    subprocess.run(["bash", "-n", path], check=True)
