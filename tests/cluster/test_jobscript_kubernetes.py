"""The MPIJob that ``goco jobscript kubernetes`` prints.

`SCHEMA` has the fields that goco writes. The whole schema is in the custom resource definition of the MPI operator, in
``manifests/base/kubeflow.org_mpijobs.yaml`` of https://github.com/kubeflow/mpi-operator. ``kubectl get crd
mpijobs.kubeflow.org -o yaml`` prints it, too. To check the jobs against it, set GOCO_MPIJOB_CRD to its path.
"""

import os
import re
import runpy
import subprocess
import time
from pathlib import Path
from typing import Any

import jsonschema
import pytest
import yaml

from goco_mpi.cli.main import main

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
LAUNCHER = """\
#!/bin/sh
printf '%s\\0' "$@" >>calls
printf '\\n' >>calls
case "$*" in
    *" goco info") exit "${INFO_CODE:-0}" ;;
    *) eval "${RUN:-}"; exit "${RUN_CODE:-0}" ;;
esac
"""


def fields(**properties: Any) -> dict[str, Any]:
    """Return the schema of an object that has these fields and no others."""
    return {
        "type": "object",
        "properties": properties,
        "required": list(properties),
        "additionalProperties": False,
    }


def pod(container: dict[str, Any], **more: Any) -> dict[str, Any]:
    volume = fields(name={"const": "work"}, persistentVolumeClaim=fields(claimName=TEXT))
    container = fields(
        name=TEXT,
        image=TEXT,
        workingDir={"const": "/work"},
        volumeMounts=one(fields(name={"const": "work"}, mountPath={"const": "/work"})),
        command={"type": "array", "items": TEXT},
        **container,
    )
    return fields(spec=fields(containers=one(container), volumes=one(volume), **more))


def one(item: dict[str, Any]) -> dict[str, Any]:
    return {"type": "array", "items": item, "minItems": 1, "maxItems": 1}


TEXT = {"type": "string", "minLength": 1}
COUNT = {"type": "integer", "minimum": 1}
SCHEMA = fields(
    apiVersion={"const": "kubeflow.org/v2beta1"},
    kind={"const": "MPIJob"},
    metadata=fields(name={"type": "string", "pattern": "^[a-z]([-a-z0-9]*[a-z0-9])?$", "maxLength": 48}),
    spec=fields(
        mpiImplementation={"enum": ["OpenMPI", "Intel", "MPICH"]},
        slotsPerWorker={"const": 1},
        launcherCreationPolicy={"enum": ["AtStartup", "WaitForWorkersReady"]},
        runPolicy=fields(
            backoffLimit={"type": "integer", "minimum": 0},
            cleanPodPolicy={"enum": ["None", "Running", "All"]},
        ),
        mpiReplicaSpecs=fields(
            Launcher=fields(
                replicas={"const": 1},
                restartPolicy={"enum": ["Never", "OnFailure"]},
                template=pod({}, activeDeadlineSeconds=COUNT),
            ),
            Worker=fields(
                replicas=COUNT,
                restartPolicy={"enum": ["Never", "OnFailure"]},
                template=pod({"resources": fields(limits=fields(cpu=COUNT, memory=TEXT) | {"required": ["cpu"]})}),
            ),
        ),
    ),
)


@pytest.fixture
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "small.toml").write_text(EXPERIMENT)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def mpi_job(capsys: pytest.CaptureFixture[str], *words: str, experiment: str = "small.toml") -> dict[str, Any]:
    """Return the job that the command prints."""
    code = main(["jobscript", "kubernetes", experiment, "--nodes", "4", "--container", "goco:1", *words])
    printed, said = capsys.readouterr()
    assert (code, said) == (0, "")
    return yaml.safe_load(printed)


def replicas(job: dict[str, Any], kind: str) -> dict[str, Any]:
    return job["spec"]["mpiReplicaSpecs"][kind]


def pod_spec(job: dict[str, Any], kind: str) -> dict[str, Any]:
    return replicas(job, kind)["template"]["spec"]


def launch(job: dict[str, Any], directory: Path, **variables: str) -> tuple[int, list[list[str]]]:
    """Run the launcher's command as Kubernetes would, without mpiexec and sleep; return its exit code and its calls."""
    for name, text in (("mpiexec", LAUNCHER), ("sleep", "#!/bin/sh\n")):
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)

    def expand(found: re.Match[str]) -> str:
        return {"$$": "$", "$(HOME)": "/expanded"}.get(found[0], found[0])

    (container,) = pod_spec(job, "Launcher")["containers"]
    command = [re.sub(r"\$\$|\$\([^)]*\)", expand, word) for word in container["command"]]
    done = subprocess.run(command, cwd=directory, env={"PATH": f"{directory}:{os.environ['PATH']}", **variables})
    lines = (directory / "calls").read_text().split("\n")[:-1]
    return done.returncode, [line.split("\0")[:-1] for line in lines]


VARIANTS = [
    "",
    "--requeue --cores 16",
    "--mpi openmpi --volume data.2",
    "--scaling strong",
    "--scaling weak --set seed=3",
]


@pytest.mark.parametrize("words", VARIANTS)
def test_mpi_job_has_only_known_fields(here: Path, capsys: pytest.CaptureFixture[str], words: str) -> None:
    jsonschema.validate(mpi_job(capsys, *words.split()), SCHEMA)


def strict(schema: Any) -> Any:
    """Return a schema that refuses unknown fields, as the server does."""
    if isinstance(schema, list):
        return [strict(item) for item in schema]
    if not isinstance(schema, dict):
        return schema
    closed = {key: strict(value) for key, value in schema.items()}
    if isinstance(schema.get("properties"), dict) and "type" in schema:
        closed.setdefault("additionalProperties", False)
    return closed


@pytest.mark.skipif("GOCO_MPIJOB_CRD" not in os.environ, reason="GOCO_MPIJOB_CRD does not name the operator's schema")
@pytest.mark.parametrize("words", VARIANTS)
def test_mpi_job_fits_schema_of_the_operator(here: Path, capsys: pytest.CaptureFixture[str], words: str) -> None:
    definition = yaml.safe_load(Path(os.environ["GOCO_MPIJOB_CRD"]).read_text())
    (version,) = (one for one in definition["spec"]["versions"] if one["name"] == "v2beta1")
    schema = strict(version["schema"]["openAPIV3Schema"])
    schema["properties"]["metadata"].pop("additionalProperties", None)
    job = mpi_job(capsys, *words.split())
    jsonschema.validate(job, schema)
    pod_spec(job, "Worker")["volume"] = []
    with pytest.raises(jsonschema.ValidationError, match="volume"):
        jsonschema.validate(job, schema)


def test_mpi_job_has_one_worker_per_rank(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = mpi_job(capsys, "--cores", "16", "--volume", "data")
    assert job["metadata"]["name"] == "small"
    assert replicas(job, "Worker")["replicas"] == 4
    (worker,) = pod_spec(job, "Worker")["containers"]
    assert (worker["image"], worker["resources"]) == ("goco:1", {"limits": {"cpu": 16}})
    for kind in ("Launcher", "Worker"):
        assert pod_spec(job, kind)["volumes"][0]["persistentVolumeClaim"] == {"claimName": "data"}


def test_launcher_starts_and_resumes_the_run(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    begin = int(time.time())
    code, calls = launch(mpi_job(capsys, "--cores", "16", "--time", "02:00:00"), here)
    assert code == 0
    end = int(calls[-1].pop(6).removeprefix("GOCO_JOB_END_TIME="))
    assert 0 <= end - begin - 7200 <= 60
    start = ["-n", "4", "env", f"PATH={here}:{os.environ['PATH']}", "OMP_NUM_THREADS=16"]
    start += ["GOCO_RANKS_PER_NODE=1", "goco"]
    run = ["run", "small.toml", "--out", "runs/small", "--ranks", "4", "--resume"]
    assert calls == [[*start, "info"], [*start, *run]]


def test_pod_outlives_the_run(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = mpi_job(capsys, "--time", "02:00:00")
    assert pod_spec(job, "Launcher")["activeDeadlineSeconds"] > 7200


def test_failed_run_ends_the_launcher(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, calls = launch(mpi_job(capsys, "--scaling", "strong"), here, RUN_CODE="7")
    assert (code, [call[1] for call in calls]) == (7, ["4", "1"])


def test_a_series_goes_on_after_a_biased_run(here, capsys):
    code, calls = launch(mpi_job(capsys, "--scaling", "strong"), here, RUN_CODE="4")
    assert (code, len(calls)) == (0, 4)


def test_pod_ends_a_launcher_that_outlives_its_run(here, capsys):
    assert launch(mpi_job(capsys, "--out", "a"), here, RUN="echo 0 >a.ended; kill -STOP $$")[0] == 0


@pytest.mark.parametrize(("words", "code"), [("", 0), ("--scaling strong", 3)])
def test_signal_to_the_pod_reaches_the_launcher(here, capsys, words, code):
    waits = "trap 'exit 0' TERM; for i in $(seq 200); do kill $PPID; /bin/sleep 0.05; done"
    ended, calls = launch(mpi_job(capsys, *words.split()), here, RUN=waits, RUN_CODE="7")
    assert (ended, len(calls)) == (code, 2)


@pytest.mark.parametrize(
    ("words", "stopped_by", "code"),
    [("--requeue", "scheduler", 3), ("--requeue", "stop_file", 0), ("", "scheduler", 3), ("", "stop_file", 3)],
)
def test_a_new_pod_continues_a_run_that_was_out_of_time(here, capsys, words, stopped_by, code):
    stops = f"""mkdir a; echo '    "stopped_by": "{stopped_by}"' >a/run.json; exit 3"""
    assert launch(mpi_job(capsys, "--out", "a", *words.split()), here, RUN=stops)[0] == code


def test_launcher_gives_up_if_workers_stay_unreachable(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    code, calls = launch(mpi_job(capsys), here, INFO_CODE="255")
    assert (code, len(calls)) == (1, 30)
    assert all(call[-1] == "info" for call in calls)


def test_scaling_study_runs_on_one_job(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    _, calls = launch(mpi_job(capsys, "--scaling", "strong"), here)
    assert [call[1] for call in calls] == ["4", "1", "2", "4"]


def test_job_restarts_only_with_requeue(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert mpi_job(capsys)["spec"]["runPolicy"]["backoffLimit"] == 0
    assert mpi_job(capsys, "--requeue")["spec"]["runPolicy"]["backoffLimit"] == 5


def test_openmpi_gets_hostfile_of_the_operator(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    job = mpi_job(capsys, "--mpi", "openmpi")
    assert job["spec"]["mpiImplementation"] == "OpenMPI"
    _, calls = launch(job, here)
    assert all(call[:2] == ["--hostfile", "/etc/mpi/hostfile"] for call in calls)


def test_special_characters_reach_goco(here: Path, capsys: pytest.CaptureFixture[str]) -> None:
    name = """it's a "$HOME" $(HOME) $$ `x`: #\\ *.toml"""
    (here / name).write_text(EXPERIMENT)
    job = mpi_job(capsys, "--out", "runs/é $(touch pwned)", experiment=name)
    jsonschema.validate(job, SCHEMA)
    _, calls = launch(job, here)
    assert calls[-1][8:12] == ["run", name, "--out", "runs/é $(touch pwned)"]
    assert not (here / "pwned").exists()


# Arguments, and words that the error must have.
REFUSED = {
    "no image": ("", ["--container"]),
    "array": ("--container a --array", ["--array"]),
    "chain": ("--container a --chain 2", ["--chain", "--requeue"]),
    "prologue": ("--container a --prologue site.sh", ["--prologue", "image"]),
    "directive": ("--container a --directive=--qos=low", ["--directive"]),
    "launcher": ("--container a --launcher mpiexec", ["--launcher"]),
    "protocol of srun": ("--container a --mpi pmix", ["--mpi", "openmpi", "'pmix'"]),
    "name of a volume": ("--container a --volume A_b", ["--volume", "'A_b'"]),
    "path outside the volume": ("--container a --out /data", ["--out", "volume", "'/data'"]),
    "parent directory": ("--container a --out ../data", ["--out", "volume"]),
    "too many ranks for the data": ("--container a --set placement.replication=5", ["replication", "5"]),
}


@pytest.mark.parametrize("name", REFUSED)
def test_option_without_meaning_is_refused(here: Path, capsys: pytest.CaptureFixture[str], name: str) -> None:
    words, expected = REFUSED[name]
    assert main(["jobscript", "kubernetes", "small.toml", "--nodes", "4", *words.split()]) == 2
    printed, said = capsys.readouterr()
    assert (printed, len(said.splitlines())) == ("", 1)
    for word in expected:
        assert word in said


@pytest.mark.parametrize("words", ["slurm --volume a", "pbs --volume a", "slurm --mpi openmpi"])
def test_option_of_kubernetes_is_refused_elsewhere(here: Path, capsys: pytest.CaptureFixture[str], words: str) -> None:
    scheduler, option, value = words.split()
    assert main(["jobscript", scheduler, "small.toml", "--nodes", "4", option, value]) == 2
    assert option in capsys.readouterr().err


@pytest.mark.parametrize("job", RENDERER["KUBERNETES_JOBS"])
def test_example_mpi_jobs_are_up_to_date(job: str) -> None:
    text = (JOBSCRIPTS / "kubernetes" / f"{job}.yaml").read_text()
    assert text == RENDERER["render"]("kubernetes", job), "make jobscripts renders them again"
    jsonschema.validate(yaml.safe_load(text), SCHEMA)


def test_there_are_no_other_example_mpi_jobs() -> None:
    assert {path.stem for path in JOBSCRIPTS.glob("**/*.yaml")} == set(RENDERER["KUBERNETES_JOBS"])
