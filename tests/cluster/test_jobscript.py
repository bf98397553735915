"""The options of ``goco jobscript``, and the example scripts. Other tests of this folder run the scripts."""

import runpy
import shlex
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
data.source = "synthetic"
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


def test_the_time_of_lsf_is_rounded_up_to_minutes(here, capsys):
    assert "-W 00:11" in directives(jobscript(capsys, "lsf", "small.toml", "--nodes", "4", "--time", "00:10:01"))


@pytest.mark.parametrize("words", ["--memory site", "--directive=--mem-per-cpu=2G"])
def test_the_memory_can_be_left_to_the_site_or_a_directive(here, capsys, words):
    found = directives(jobscript(capsys, "slurm", "small.toml", "--nodes", "4", *words.split()))
    assert not [line for line in found if line.startswith("--mem=")]


def test_pbs_gets_tolerance_of_failures_only_on_request(here, capsys):
    option = "-W tolerate_node_failures=all"
    for more in ([], [f"--directive={option}"]):
        assert main(["jobscript", "pbs", "small.toml", "--nodes", "4", *more]) == 0
        script, said = capsys.readouterr()
        assert (option in directives(script), option in said) == (bool(more), not more)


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
    (here / "digits.toml").write_text('data.source = "digits"\n')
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
