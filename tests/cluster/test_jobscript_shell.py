"""Run batch scripts in a shell, with replacements for the launcher and for goco.

In tests/cluster they run under real schedulers and launchers.
"""

import contextlib
import json
import os
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from goco_mpi.cli.main import main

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
# Records its arguments. A run then acts according to the file "behaviour".
LAUNCHER = """\
trap 'echo usr1 >>signals; exit "${behaviour#signal }"' USR1
behaviour=$(cat behaviour)
[[ $1 = ${WORKS:-*} ]] || exit 2
[[ $* = *" goco "* ]] || exit 0
while [ "$1" != goco ]; do shift; done
printf '%s\\0' "$OMP_NUM_THREADS" "$@" >call
cat call >>calls
printf '\\n' >>calls
[ "$2" = info ] && exit
out=$5
case $behaviour in
    wait) while [ ! -e "$out.stop" ]; do sleep 0.02; done; rm "$out.stop"; exit 3 ;;
    signal*) while :; do sleep 0.02; done ;;
    *" "*) eval "$behaviour" ;;
    *) exit "$behaviour" ;;
esac
"""
LIMIT_S = 20.0
ENVIRONMENT = {
    "slurm": {"SLURM_SUBMIT_DIR": ".", "SLURM_JOB_ID": "17", "SLURM_JOB_CPUS_PER_NODE": "5(x4)"},
    "pbs": {"PBS_O_WORKDIR": ".", "PBS_JOBID": "17.server", "PBS_NODEFILE": "nodes"},
    "lsf": {"LS_SUBCWD": ".", "LSB_JOBID": "17", "LSB_DJOB_HOSTFILE": "nodes"},
}


class Shell:
    """A directory in which scripts run with replacements for all other programs."""

    def __init__(self, directory: Path, render: Callable[..., str]) -> None:
        self.directory = directory
        self._render = render
        (directory / "bin").mkdir()
        self.replace(mpiexec=LAUNCHER, srun=LAUNCHER, scontrol='echo "$@" >>requeued', squeue="")
        self.replace(ompi_info="", sleep=f"exec {shutil.which('sleep')} 0.001")
        (directory / "small.toml").write_text(EXPERIMENT)
        (directory / "nodes").write_text("a\nb\nc\nd\n")

    def replace(self, **programs: str) -> None:
        for name, text in programs.items():
            (self.directory / "bin" / name).write_text(f"#!/bin/bash\n{text}\n")
            (self.directory / "bin" / name).chmod(0o755)

    @contextlib.contextmanager
    def start(self, *words: str, behaviour: str = "0", **more: str) -> Iterator[subprocess.Popen[str]]:
        (self.directory / "behaviour").write_text(behaviour)
        (self.directory / "script.sh").write_text(self._render(*words))
        process = subprocess.Popen(
            ["bash", "script.sh"],
            cwd=self.directory,
            env={
                "PATH": f"{self.directory / 'bin'}:{os.environ['PATH']}",
                "TMPDIR": ".",
                **ENVIRONMENT[words[0]],
                **more,
            },
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        with process:
            try:
                yield process
            finally:  # leaving waits for its end, which a failed test may never see
                if process.poll() is None:
                    os.killpg(process.pid, signal.SIGKILL)

    def run(self, *words: str, behaviour: str = "0", **more: str) -> tuple[int, str, str]:
        with self.start(*words, behaviour=behaviour, **more) as process:
            printed, said = process.communicate(timeout=LIMIT_S)
        return process.returncode, printed, said

    def calls(self) -> list[list[str]]:
        """Return the number of threads and the arguments of each call of goco."""
        lines = self._text("calls").split("\n")[:-1]
        return [line.split("\0")[:-1] for line in lines]

    def requeued(self) -> list[str]:
        return self._text("requeued").splitlines()

    def keep_checkpoint(self) -> None:
        place = self.directory / "runs" / "small.checkpoints" / "checkpoint-00000001"
        place.mkdir(parents=True)
        (place / "complete.json").touch()

    def wait_for_run(self) -> None:
        limit = time.monotonic() + LIMIT_S
        while not any(call[2] == "run" for call in self.calls()):
            assert time.monotonic() < limit, "no run was started"
            time.sleep(0.02)

    def _text(self, name: str) -> str:
        path = self.directory / name
        return path.read_text() if path.exists() else ""


@pytest.fixture
def shell(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Shell:
    if not (shutil.which("bash") and shutil.which("nproc")):
        pytest.skip("no bash or nproc")
    monkeypatch.chdir(tmp_path)

    def render(*words: str) -> str:
        assert main(["jobscript", *words, "--nodes", "4"]) == 0
        return capsys.readouterr().out

    return Shell(tmp_path, render)


@pytest.mark.parametrize("scheduler", ENVIRONMENT)
def test_script_prints_job_info_and_runs_goco(shell: Shell, scheduler: str) -> None:
    code, printed, said = shell.run(scheduler, "small.toml")
    assert (code, said) == (0, "")
    assert [line.split()[0] for line in printed.splitlines()[:5]] == ["date", "host", "job", "revision", "threads"]
    assert "17" in printed.splitlines()[2]
    run = ["run", "small.toml", "--out", "runs/small", "--ranks", "4", "--resume"]
    assert shell.calls() == [["", "goco", "info"], ["", "goco", *run]]


@pytest.mark.parametrize("scheduler", ENVIRONMENT)
def test_special_characters_are_quoted(shell: Shell, scheduler: str) -> None:
    name = """it's a "$HOME" `x`; \\ *.toml"""
    (shell.directory / name).write_text(EXPERIMENT)
    words = [scheduler, name, "--out", "runs/a b$(touch pwned)", "--set", "record.every=3"]
    code, _, said = shell.run(*words, "--prologue", "pro logue.sh")
    assert code == 2
    assert "pro logue.sh" in said
    (shell.directory / "pro logue.sh").write_text("export OMP_NUM_THREADS=3\n")
    code, _, said = shell.run(*words, "--prologue", "pro logue.sh")
    assert (code, said) == (0, "")
    expected = ["3", "goco", "run", name, "--out", "runs/a b$(touch pwned)", "--ranks", "4", "--resume"]
    assert shell.calls()[-1] == [*expected, "--set", "record.every=3"]
    assert not (shell.directory / "pwned").exists()


@pytest.mark.parametrize("scheduler", ENVIRONMENT)
def test_script_returns_exit_code_of_the_run(shell: Shell, scheduler: str) -> None:
    assert shell.run(scheduler, "small.toml", behaviour="7")[0] == 7
    assert shell.run(scheduler, "small.toml", "--scaling", "strong", behaviour="7")[0] == 7
    assert sum(call[2] == "run" for call in shell.calls()) == 2  # larger runs were not started


SWEEP = 'ranks = 4\nmode = "mpi"\n[base]\nrounds = 5\n{}\n[grid]\nseed = [0, 1, 2]\n'
# The options of a job on four nodes, and for each of its runs the ranks, the directory and the settings.
SERIES = {
    "strong": ("small.toml --scaling strong", ["1 runs/small/1", "2 runs/small/2", "4 runs/small/4"]),
    "two ranks per node": ("small.toml --scaling strong --ranks-per-node 2 --out a", ["2 a/2", "4 a/4", "8 a/8"]),
    "weak": (
        "small.toml --scaling weak --out a",
        [f"{n} a/{n} data.synthetic.n_samples={64 * n} data.shards={8 * n}" for n in (1, 2, 4)],
    ),
    "a sweep": ("slow.toml --array --out a", ["4 a/runs/second"]),
    "a sweep with artificial work": (
        "slow.toml --array --scaling strong --out a",
        [f"{n} a/runs/second/{n} inject.work_s={0.5 / n}" for n in (1, 2, 4)],
    ),
    "a growing sweep": (
        "synthetic.toml --array --scaling weak --out a",
        [f"{n} a/runs/second/{n} data.synthetic.n_samples={4000 * n} data.shards={16 * n}" for n in (1, 2, 4)],
    ),
}


@pytest.mark.parametrize("name", SERIES)
def test_the_runs_of_a_job_follow_each_other(shell, name):
    Path("synthetic.toml").write_text(SWEEP.format('data.source = "synthetic"'))
    Path("slow.toml").write_text(SWEEP.format('data.source = "synthetic"\ninject = {kind = "slow", work_s = 0.5}'))
    shell.replace(goco='[ "${!#}" = 1 ] && echo second')  # names the member
    words, expected = SERIES[name]
    assert shell.run("slurm", *words.split(), SLURM_ARRAY_JOB_ID="16", SLURM_ARRAY_TASK_ID="1")[0] == 0
    assert [" ".join([call[7], call[5], *call[10::2]]) for call in shell.calls() if call[2] == "run"] == expected


@pytest.mark.parametrize("words", ["pbs small.toml", "lsf small.toml"])
def test_signal_to_all_processes_ends_none_of_them(shell: Shell, words: str) -> None:
    with shell.start(*words.split(), behaviour="wait") as process:
        shell.wait_for_run()
        os.killpg(process.pid, signal.SIGUSR1)
        assert process.wait(LIMIT_S) == 3


@pytest.mark.parametrize("name", ["USR1", "TERM"])
@pytest.mark.parametrize("words", ["pbs small.toml", "lsf small.toml", "slurm small.toml --launcher mpiexec"])
def test_signal_stops_mpiexec_run_by_a_file(shell: Shell, words: str, name: str) -> None:
    with shell.start(*words.split(), "--scaling", "strong", behaviour="wait") as process:
        shell.wait_for_run()
        process.send_signal(getattr(signal, f"SIG{name}"))
        assert process.wait(LIMIT_S) == 3
    assert sum(call[2] == "run" for call in shell.calls()) == 1  # the next run was not started


@pytest.mark.parametrize(("stopped_by", "n_runs"), [("stop_file", 3), ("scheduler", 1), ("signal", 1)])
def test_only_the_stop_file_lets_a_series_go_on(shell, stopped_by, n_runs):
    code, _, _ = shell.run("pbs", "small.toml", "--scaling", "strong", behaviour=stopped(stopped_by, 1))
    assert (code, len(shell.calls()) - 1) == (3, n_runs)


@pytest.mark.parametrize(
    ("words", "code", "n_runs"), [("small.toml", 4, 1), ("small.toml --scaling strong", 0, 3), ("a.toml --array", 0, 1)]
)
def test_a_biased_run_is_a_result_only_in_a_study(shell, words, code, n_runs):
    Path("a.toml").write_text(SWEEP.format('data.source = "synthetic"'))
    shell.replace(goco="echo first")  # names the member
    ended = shell.run("pbs", *words.split(), behaviour=record(exit_code=4) + "exit 4", PBS_ARRAY_INDEX="0")
    assert (ended[0], len(shell.calls()) - 1) == (code, n_runs)


@pytest.mark.parametrize(
    ("scheduler", "index"), [("slurm", "SLURM_ARRAY_TASK_ID"), ("pbs", "PBS_ARRAY_INDEX"), ("lsf", "LSB_JOBINDEX")]
)
def test_only_the_last_job_of_a_chain_fails_at_its_limit(shell, scheduler, index):
    def code(place, behaviour):
        variables = {index: str(place), "SLURM_ARRAY_JOB_ID": "16"}
        return shell.run(scheduler, "small.toml", "--chain", "3", behaviour=behaviour, **variables)[0]

    assert [code(place, stopped("scheduler", place)) for place in (1, 2, 3)] == [0, 0, 3]
    assert code(1, "4") == 4


@pytest.mark.parametrize("scheduler", ENVIRONMENT)
def test_a_prologue_may_be_strict_and_set_a_trap(shell, scheduler):
    Path("site.sh").write_text("set -euo pipefail; trap 'touch cleaned' EXIT\n")
    assert shell.run(scheduler, "small.toml", "--requeue", "--prologue", "site.sh")[0] == 0
    assert (shell.calls()[-1][2], Path("cleaned").exists()) == ("run", True)


def test_only_stop_file_of_earlier_job_is_deleted(shell: Shell) -> None:
    stop = shell.directory / "runs" / "small.stop"
    stop.parent.mkdir()
    stop.write_text("16.server\n")
    assert shell.run("pbs", "small.toml")[0] == 0
    assert not stop.exists()
    stop.touch()
    assert shell.run("pbs", "small.toml")[0] == 0
    assert stop.exists()  # goco refuses to start


@pytest.mark.parametrize("name", ["small.stop", "small.ended"])
def test_a_script_keeps_notes_under_the_names_of_its_files(shell, name):
    notes = shell.directory / "runs" / name
    notes.parent.mkdir()
    notes.write_text("a week of notes\n")
    shell.run("pbs", "small.toml")
    assert notes.read_text() == "a week of notes\n"


@pytest.mark.parametrize(("behaviour", "code"), [("0", 0), ("3", 3), ("7", 7)])
def test_signal_is_passed_on_to_srun(shell: Shell, behaviour: str, code: int) -> None:
    shell.keep_checkpoint()
    with shell.start("slurm", "small.toml", "--requeue", behaviour=f"signal {behaviour}") as process:
        shell.wait_for_run()
        process.send_signal(signal.SIGUSR1)
        assert process.wait(LIMIT_S) == code
    assert (shell.directory / "signals").read_text() == "usr1\n"
    assert shell.requeued() == []  # the signal was a request to stop


@pytest.mark.parametrize("scheduler", ENVIRONMENT)
def test_signal_just_before_a_run_is_not_lost(shell, scheduler):
    shell.replace(mkdir='kill -USR1 "$PPID"')
    assert shell.run(scheduler, "small.toml", behaviour="7")[0] == 3
    assert [call[2] for call in shell.calls()] == ["info"]


@pytest.mark.parametrize("scheduler", ["pbs", "lsf"])
def test_signal_while_the_launcher_starts_is_not_lost(shell, scheduler):
    # The script gets the signal after it has started the launcher, and before it has noted that process.
    Path("site.sh").write_text("""set -T; trap '[[ $BASH_COMMAND != "run=\\$!" ]] || kill -USR1 $$' DEBUG\n""")
    assert shell.run(scheduler, "small.toml", "--prologue", "site.sh", behaviour="wait")[0] == 3


def test_run_without_checkpoint_is_not_requeued(shell: Shell) -> None:
    shell.run("slurm", "small.toml", "--requeue", behaviour="137")
    assert shell.requeued() == []


@pytest.mark.parametrize(
    ("behaviour", "restarts", "requeued"),
    [("137", 0, True), ("137", 4, True), ("137", 5, False), *((code, 0, False) for code in "01234")],
)
def test_only_run_with_failed_rank_is_requeued(shell: Shell, behaviour: str, restarts: int, requeued: bool) -> None:
    shell.keep_checkpoint()
    code, printed, _ = shell.run(
        "slurm", "small.toml", "--requeue", behaviour=behaviour, SLURM_RESTART_COUNT=str(restarts)
    )
    assert code == int(behaviour)
    assert f"restarted {restarts} times" in printed
    assert shell.requeued() == (["requeue 17"] if requeued else [])


def test_job_is_not_requeued_by_default(shell: Shell) -> None:
    shell.keep_checkpoint()
    shell.run("slurm", "small.toml", behaviour="137")
    assert shell.requeued() == []


def test_lsf_restarts_a_job_five_times_from_a_checkpoint(shell):
    words = "lsf", "small.toml", "--requeue"
    assert shell.run(*words, behaviour="127")[0] == 127
    shell.keep_checkpoint()
    assert [shell.run(*words, behaviour="137")[0] for _ in range(6)] == [99] * 5 + [137]
    assert shell.run(*words, behaviour="137", LSB_JOBID="18")[0] == 99


@pytest.mark.parametrize(("works", "chosen"), [("*", "default"), ("--mpi=*", "pmi2"), ("--mpi=pmix", "pmix")])
def test_srun_takes_the_first_protocol_that_works(shell, works, chosen):
    code, printed, _ = shell.run("slurm", "small.toml", WORKS=works)
    assert (code, printed.split()[-1], shell.calls()[-1][2]) == (0, chosen, "run")


def test_the_log_says_if_no_launcher_starts_the_ranks(shell):
    code, _, said = shell.run("slurm", "small.toml", WORKS="none")
    assert (code, "neither srun nor mpiexec" in said) == (2, True)


@pytest.mark.parametrize("scheduler", ["pbs", "lsf"])
@pytest.mark.parametrize(
    ("domains", "n_cores", "binding"),
    [("2 2", 16, "numa"), ("8 8", 16, "none"), ("2 2", 4, "none"), ("2 8", 16, "none")],
)
def test_mpiexec_binds_ranks_that_fill_one_domain_each(shell, scheduler, domains, n_cores, binding):
    shown = "$PRTE_MCA_hwloc_default_binding_policy $PALS_CPU_BIND $HYDRA_BINDING ${I_MPI_PIN_DOMAIN:-none}"
    shell.replace(grep=f'[ "$1" = -ls ] && seq {domains[0]}', nproc=f"echo {n_cores}", getconf="echo 16")
    shell.replace(mpiexec=f"[[ $* = *cpulist* ]] && printf '%s\\n' {domains}; echo {shown} >binding")
    assert shell.run(scheduler, "small.toml", "--ranks-per-node", "2")[0] == 0
    assert (shell.directory / "binding").read_text().split() == [binding] * 4


def test_srun_gives_each_rank_of_a_node_successive_cores(shell):
    shell.replace(srun='[[ $* != *" goco run "* ]] || echo "$@" >options')
    assert shell.run("slurm", "small.toml", "--ranks-per-node", "2")[0] == 0
    wanted = {"--nodes=4", "--ntasks=8", "--ntasks-per-node=2", "--cpus-per-task=2", "--distribution=block:block"}
    assert wanted <= set((shell.directory / "options").read_text().split())


@pytest.mark.parametrize(("chosen", "binding"), [("", "cores"), ("ldoms", "ldoms")])
def test_srun_does_not_leave_binding_to_the_site(shell, chosen, binding):
    shell.replace(srun='[[ $* != *" goco run "* ]] || echo "$@" >options')
    shell.run("slurm", "small.toml", "--ranks-per-node", "2", SLURM_CPU_BIND=chosen)
    assert f"--cpu-bind={binding}" in (shell.directory / "options").read_text().split()


@pytest.mark.parametrize("scheduler", ["pbs", "lsf"])
def test_a_launcher_that_hangs_after_a_question_does_not_hold_up_the_job(shell, scheduler):
    # The time limit is over as soon as the launcher has answered.
    limit = 'while [ "$1" != mpiexec ]; do shift; done; "$@" & read -r <answered; kill -KILL $!'
    hangs = "[[ $* != *cpulist* ]] || { echo 8; echo >answered; kill -STOP $$; }\n"
    os.mkfifo(shell.directory / "answered")
    shell.replace(
        timeout=limit, mpiexec=hangs + LAUNCHER, grep='[ "$1" = -ls ] && seq 2', nproc="echo 16", getconf="echo 16"
    )
    assert shell.run(scheduler, "small.toml", "--ranks-per-node", "2")[0] == 0
    assert shell.calls()[-1][2] == "run"


def ended(*lines: str) -> str:
    """Return the shell code with which a run announces its abort."""
    return f"printf '%s\\n' {shlex.join(lines)} >\"$out.ended\"; "


def record(**result: object) -> str:
    """Return the shell code with which a run writes its record."""
    text = json.dumps({"result": {"exit_code": 0, **result}}, indent=2)
    return f'mkdir -p "$out"; echo {shlex.quote(text)} >"$out/run.json"; '


HANG = "trap '' TERM; kill -STOP $$"
STATUS = 'mkdir "$out.status"; touch "$out.status/job"; '
# The behaviour of the launcher, the exit code of the script, and whether the job is requeued.
ENDINGS = {
    "finished without a rank": (ended("0", "2 c") + "exit 137", 0, False),
    "an error that srun hides": (ended("1") + "exit 137", 1, False),
    "an error after the record": (record() + ended("1") + "exit 0", 1, False),
    "unfinished without a rank": (ended("1", "2 c") + "exit 1", 1, True),
    "a hang after an abort": (ended("0", "2 c") + HANG, 0, False),
    "a hang after the record": (record() + HANG, 0, False),
    "a launcher that ends with 0": (
        record(exit_code=1) + "trap 'exit 0' TERM; while sleep 1; do :; done",
        1,
        False,
    ),
    "an alarm after the record": (record() + "exit 142", 0, False),
    "an alarm after divergence": (record(exit_code=1) + "exit 142", 1, False),
    "a bias that srun hides": (record(exit_code=4) + "exit 137", 4, False),
    "a bias without a rank": (ended("4", "2 c") + "exit 137", 4, False),
    "killed after a provisional record": (record(provisional=True) + "exit 137", 137, True),
    "refused beside another job": (record() + "exit 2", 2, False),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", ENDINGS)
def test_the_files_of_a_run_decide_its_ending(shell, name):
    behaviour, code, is_requeued = ENDINGS[name]
    shell.keep_checkpoint()
    assert shell.run("slurm", "small.toml", "--requeue", behaviour=behaviour)[0] == code
    assert shell.requeued() == ["requeue 17"] * is_requeued


@pytest.mark.variants(2)
@pytest.mark.medium
@pytest.mark.parametrize(
    "written", ["", record(provisional=True), STATUS + record(loss=1)], ids=["old", "provisional", "status"]
)
def test_a_launcher_stays_until_its_run_is_over(shell, written):
    assert shell.run("pbs", "small.toml", behaviour=record() + ended("0", "2 c"))[0] == 0
    shell.replace(sleep="echo >>pauses")
    outlast = 'touch pauses; until [ "$(wc -l <pauses)" -gt 130 ]; do :; done; exit 7'
    assert shell.run("pbs", "small.toml", behaviour=written + outlast)[::2] == (7, "")


@pytest.mark.medium
def test_files_are_read_after_every_tenth_pause(shell):
    shell.replace(sleep="echo pause >>events", cksum="echo look >>events")
    outlast = 'until [ "$(grep -c look events)" -ge 3 ]; do :; done'
    shell.run("pbs", "small.toml", behaviour=record() + "touch events; " + outlast)
    assert Path("events").read_text().split("look")[1].split() == ["pause"] * 10


def stopped(by: str, n_rounds: int) -> str:
    """Return the shell code with which a run of two ranks stops."""
    return record(stopped_by=by, rounds=[n_rounds, n_rounds], exit_code=0 if by in ("rounds", "time_limit_s") else 3)


SOON, LATER = "$(($(date +%s) + 100))", "$(($(date +%s) + 3000))"
# The behaviour of a run that had done 5 rounds; Slurm's end and preemption of the job; its exit code; whether it
# is requeued.
STOPS = {
    "the time limit": (stopped("scheduler", 6), f"{SOON} N/A", 3, True),
    "the signal before it": (stopped("signal", 6), f"{SOON} N/A", 3, True),
    "no progress until then": (stopped("scheduler", 5) + "echo >>$out/run.json", f"{SOON} N/A", 3, False),
    "a preemption": (stopped("signal", 6), f"{LATER} 1700000000", 3, True),
    "a preemption at the start": ("exit 143", f"{LATER} 1700000000", 143, True),
    "a signal of the user": (stopped("signal", 6), f"{LATER} N/A", 3, False),
    "a job without a time limit": (stopped("signal", 6), "NONE N/A", 3, False),
    "the stop file": (stopped("stop_file", 6), f"{SOON} N/A", 3, False),
    "a limit of the experiment": (stopped("time_limit_s", 6), f"{SOON} N/A", 0, False),
    "the last round": (stopped("rounds", 6), f"{SOON} 1700000000", 0, False),
    "divergence": (record(exit_code=1, rounds=[6, 6]) + "exit 1", f"{SOON} N/A", 1, False),
    "scancel": (stopped("signal", 6) + 'kill -TERM "$(cat script.pid)"', f"{SOON} N/A", 3, False),
}


@pytest.mark.parametrize("name", STOPS)
def test_only_a_run_that_the_scheduler_has_stopped_is_requeued(shell, name):
    behaviour, facts, code, is_requeued = STOPS[name]
    Path("site.sh").write_text("echo $$ >script.pid; out=runs/small; " + stopped("signal", 5))
    shell.replace(squeue=f'[[ $* = *EndTime* ]] && echo "{facts}" || echo 4')
    assert shell.run("slurm", "small.toml", "--requeue", "--prologue", "site.sh", behaviour=behaviour)[0] == code
    assert shell.requeued() == ["requeue 17"] * is_requeued


def test_restarts_with_progress_have_no_limit_and_are_no_failures(shell):
    words = "slurm", "small.toml", "--requeue"
    shell.replace(squeue=f'[[ $* = *EndTime* ]] && echo "{SOON} N/A" || echo 4')
    for n_restarts in range(7):
        shell.run(*words, behaviour=stopped("scheduler", n_restarts + 1), SLURM_RESTART_COUNT=str(n_restarts))
    shell.replace(squeue=f'[[ $* = *EndTime* ]] && echo "{LATER} N/A" || echo 4')
    shell.keep_checkpoint()
    shell.run(*words, behaviour="137", SLURM_RESTART_COUNT="7")
    assert len(shell.requeued()) == 8


@pytest.mark.parametrize(
    ("words", "codes"), [("lsf", [99, 3]), ("pbs", [3, 3]), ("pbs --chain 3", [0, 0])], ids=["lsf", "pbs", "chain"]
)
def test_other_schedulers_end_a_job_that_is_out_of_time_with_an_error(shell, words, codes):
    words = *words.split(), "small.toml", "--requeue"
    behaviours = stopped("scheduler", 6), stopped("scheduler", 6) + "echo >>$out/run.json"
    assert [shell.run(*words, behaviour=one, PBS_ARRAY_INDEX="1")[0] for one in behaviours] == codes


@pytest.mark.parametrize(
    ("words", "setting"),
    [("slurm --launcher mpiexec", "SLURM_NO_KILL=set"), ("lsf", "LSB_DJOB_COMMFAIL_ACTION=IGNORE_COMMFAIL")],
)
def test_the_launcher_is_set_to_outlive_a_node(shell, words, setting):
    assert setting in shell.run(*words.split(), "small.toml", behaviour="exec env")[1].splitlines()


@pytest.mark.medium
def test_a_failed_job_that_lost_a_node_is_requeued(shell):
    for n_nodes, code, requeued in ((4, "1", []), (3, "0", []), (3, "1", ["requeue 17"])):
        shell.replace(squeue=f"echo {n_nodes}")
        shell.run("slurm", "small.toml", "--requeue", behaviour=code)
        assert shell.requeued() == requeued


# Runs the guard, and holds the other steps until it has ended.
GUARD_ALONE = """\
[ "$1" = --job-name=guard ] || { until [ -e over ]; do :; done; exit; }
while [ "$1" != bash ]; do shift; done
PATH=$PWD/of_guard:$PATH "$@"
touch over"""
RENEWING = '[ "$n" -gt 9 ] || echo "$n" >"$out.status/claim"; '
# What happens in the pause n of the guard, the pause in which a node is lost, its last pause, and whether it requeues.
GUARDED = {
    "no run begins": ("", 0, 6, True),
    "all nodes are there": ("", 10, 13, True),
    "the run goes on": (RENEWING, 0, 15, True),
    "it goes on behind a link": ('mkdir -p real.status; ln -sfn real "$out"; out=real; ' + RENEWING, 0, 15, True),
    "the run has finished": (RENEWING + ended("0", "0 a"), 0, 6, False),
    "the run is biased": (ended("4", "0 a"), 0, 6, False),
    "the run has failed": (ended("1", "0 a"), 0, 6, True),
}


@pytest.mark.medium
@pytest.mark.parametrize("name", GUARDED)
def test_a_guard_needs_a_lost_node_and_no_run(shell, name):
    event, lost_at, n_pauses, requeues = GUARDED[name]
    for folder in ("of_guard", "a b.status"):
        Path(folder).mkdir()
    shell.replace(srun=GUARD_ALONE, pause=f'echo >>pauses; out="a b" n=$(wc -l <pauses); {event}')
    shell.replace(squeue=f"echo $(($(wc -l <pauses) < {lost_at} ? 4 : 3))", scancel='echo "$@" >>requeued')
    Path("bin/pause").rename("of_guard/sleep")
    shell.run("slurm", "small.toml", "--requeue", "--out", "a b")
    assert len(Path("pauses").read_text()) == n_pauses
    assert shell.requeued() == [*(["requeue 17"] if requeues else []), "--state=RUNNING 17"]


@pytest.mark.parametrize(("scheduler", "code"), [("slurm", 1), ("pbs", 1), ("lsf", 99)])
def test_a_series_ends_at_a_frozen_node(shell, scheduler, code):
    words = scheduler, "small.toml", "--scaling", "strong", "--requeue", "--out", "a b*"
    assert shell.run(*words, behaviour=ended("0", "0 a"))[0] == code
    assert [call[2] for call in shell.calls()] == ["info", "run"]
    assert shell.requeued() == ["requeue 17"] * (scheduler == "slurm")  # although there is no checkpoint


@pytest.mark.medium
@pytest.mark.parametrize(("scale", "code"), [(1, 0), (30, 1)])
def test_a_real_record_shows_its_exit_code(shell, scale, code, capsys):
    words = f"run small.toml --out real --set method.kind=dgd --set method.learning_rate_scale={scale}"
    assert main([*words.split(), "--set", "method.preconditioned=false", "--set", "rounds=5"]) == code
    capsys.readouterr()
    assert json.loads(Path("real/run.json").read_text())["result"]["exit_code"] == code
    assert shell.run("pbs", "small.toml", behaviour='mv real "$out"; exit 142')[0] == code
