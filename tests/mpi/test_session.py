"""The session of a job: collective calls, and errors on one or all ranks."""

import errno
import os
import subprocess
import sys
import time
from types import SimpleNamespace

import numpy as np
import pytest
from mpi4py import MPI

from goco_mpi.config.reading import parse_config
from goco_mpi.errors import GocoError, InputError, RunError
from goco_mpi.mpi import session as session_module
from goco_mpi.mpi.membership import presence
from goco_mpi.mpi.process.launcher import Launch
from goco_mpi.mpi.session import Session
from goco_mpi.run.setup import Control
from goco_mpi.run.training import train_experiment

SMALL = {
    "rounds": 10,
    "data": {"source": "synthetic", "shards": 8, "synthetic": {"n_samples": 200, "n_features": 5}},
    "model": {"kind": "least_squares"},
    "topology": {"kind": "ring"},
    "placement": {"replication": 1},
    "method": {"preconditioned": False},
    "record": {"every": 5},
}


@pytest.mark.mpi(min_size=1)
def test_the_communicator_is_a_private_named_duplicate(session: Session) -> None:
    assert session.comm.plain.Get_name() == "goco_mpi"
    assert (
        MPI.Comm.Compare(session.comm.plain, MPI.COMM_WORLD) == MPI.CONGRUENT
    )  # the same ranks, with a context of its own
    assert (session.rank, session.size) == (MPI.COMM_WORLD.rank, MPI.COMM_WORLD.size)
    assert 1 <= session.ranks_on_node <= session.size
    assert session.prefix == f"[rank {session.rank}/{session.size} on {session.host}]"


@pytest.mark.mpi(min_size=1)
def test_closing_twice_is_safe() -> None:
    session = Session()
    session.close()
    session.close()
    assert session.comm.plain == MPI.COMM_NULL
    with Session() as other:
        other.close()  # and the context manager closes the session again


@pytest.mark.mpi(min_size=1)
def test_on_all_ranks_returns_each_ranks_own_result(session: Session) -> None:
    assert session.on_all_ranks(lambda: session.rank * 10) == session.rank * 10


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", [InputError, RunError])
@pytest.mark.parametrize("culprit", ["first", "last", "all"])
def test_an_error_on_one_rank_is_raised_on_all(session: Session, kind: type[GocoError], culprit: str) -> None:
    failing = {"first": [0], "last": [session.size - 1], "all": range(session.size)}[culprit]

    def action() -> None:
        if session.rank in failing:
            raise kind(f"no luck on rank {session.rank}")

    with pytest.raises(kind, match=f"^no luck on rank {failing[0]}$") as caught:
        session.on_all_ranks(action)
    assert caught.value.agreed
    assert session.on_all_ranks(lambda: "again") == "again"  # the session can still be used


@pytest.mark.mpi(min_size=1)
def test_an_agreed_error_closes_the_session() -> None:
    with pytest.raises(InputError, match="bad"), Session() as session:
        session.from_root(lambda: (_ for _ in ()).throw(InputError("bad")))
    assert session.comm.plain == MPI.COMM_NULL


@pytest.mark.mpi(min_size=1)
def test_from_root_runs_on_rank_zero_only(session: Session) -> None:
    ran = []
    result = session.from_root(lambda: ran.append(1) or {"from": session.rank})
    assert result == {"from": 0}
    assert len(ran) == (session.rank == 0)


@pytest.mark.mpi(min_size=2)
def test_check_identical_rejects_different_fingerprints(session: Session) -> None:
    session.check_identical("the layout", 7)
    last = session.size - 1
    with pytest.raises(RunError, match=rf"\[rank {last}/{session.size} on .*the layout differs") as caught:
        session.check_identical("the layout", 7 + (session.rank == last))
    assert caught.value.agreed


@pytest.mark.mpi(min_size=1)
def test_a_wrong_number_of_ranks_is_rejected() -> None:
    size = MPI.COMM_WORLD.size
    with Session(expected_ranks=size) as session:
        assert session.size == size
    for expected in (size + 1, 10 * size):
        with pytest.raises(InputError, match=rf"--ranks\b.*\b{expected} ranks.*\b{size}\b"):
            Session(expected_ranks=expected)


@pytest.mark.mpi(min_size=1)
def test_environment_has_one_entry_per_rank(session: Session) -> None:
    environment = session.environment()
    assert environment["n_ranks"] == session.size
    for name in ("hosts", "ranks_on_node", "cores", "threads"):
        assert len(environment[name]) == session.size
    assert environment["hosts"][session.rank] == session.host
    assert all(session.comm.allgather(environment == session.comm.bcast(environment)))


@pytest.mark.mpi(min_size=1)
def test_the_barrier_waits_for_all_ranks(session: Session) -> None:
    window = MPI.Win.Allocate(8, comm=session.comm.plain)  # Debian's Open MPI 4.1 may not make one of our own memory
    try:
        np.frombuffer(window.tomemory())[:] = 0.0
        session.comm.plain.Barrier()
        window.Lock(0)
        window.Accumulate(np.ones(1), 0, op=MPI.SUM)
        window.Unlock(0)
        session.barrier()
        seen = np.zeros(1)
        window.Lock(0)
        window.Get(seen, 0)
        window.Unlock(0)
        assert seen[0] == session.size  # no rank leaves the barrier before all have reached it
        session.barrier()
    finally:
        window.Free()


@pytest.mark.mpi(min_size=1)
def test_the_clock_offset_is_relative_to_rank_zero(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    # The clocks differ by much more than the time of an answer, in both directions.
    ahead = 1e6 * session.rank * (-1) ** session.rank
    shifted = SimpleNamespace(perf_counter=lambda: time.perf_counter() + ahead, sleep=time.sleep)
    monkeypatch.setattr(session_module, "time", shifted)
    monkeypatch.setattr(session, "host", f"node{session.rank}")
    start = time.perf_counter()
    offset = session.clock_offset()
    lasted = time.perf_counter() - start
    # The error is at most half of the time between question and answer.
    assert offset == pytest.approx(ahead, abs=lasted + 1e-6)
    assert session.comm.bcast(offset) == 0.0


@pytest.mark.mpi(min_size=2)
def test_the_quickest_answer_determines_the_clock_offset(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    # Times of questions and answers; rank 0 always answers 100. Only the second answer is quick.
    asked_and_answered = [(0.0, 90.0), (30.0, 31.0), (40.0, 43.0)]
    times = iter([moment for trial in asked_and_answered for moment in trial])
    clock = (lambda: 100.0) if session.rank == 0 else (lambda: next(times))
    monkeypatch.setattr(session_module, "time", SimpleNamespace(perf_counter=clock, sleep=time.sleep))
    monkeypatch.setattr(session, "host", f"node{session.rank}")
    monkeypatch.setattr(session_module, "CLOCK_TRIALS", len(asked_and_answered))
    offset = session.clock_offset()
    assert offset == (0.0 if session.rank == 0 else 30.5 - 100.0)
    assert session.rank == 0 or next(times, None) is None


@pytest.mark.mpi(min_size=1)
def test_ranks_on_rank_zeros_node_have_its_clock(session: Session, monkeypatch: pytest.MonkeyPatch) -> None:
    # Without a measurement, which would be less accurate.
    away = session.size > 2 and session.rank == session.size - 1
    monkeypatch.setattr(session, "host", "another" if away else "node")
    if away:  # measured offsets may be 0 by chance
        shifted = SimpleNamespace(perf_counter=lambda: time.perf_counter() + 1e3, sleep=time.sleep)
        monkeypatch.setattr(session_module, "time", shifted)
    assert (session.clock_offset() == 0.0) != away


@pytest.mark.mpi(min_size=2)
def test_a_run_on_some_ranks_does_not_affect_the_others() -> None:
    # A call on COMM_WORLD would hang here, as half of its ranks take no part. A message on it would match
    # the receive from any source that waits on every rank.
    world = MPI.COMM_WORLD
    buffer = np.zeros(1)
    foreign = world.Irecv(buffer, MPI.ANY_SOURCE, MPI.ANY_TAG)
    part = world.Split(world.rank % 2, world.rank)
    if world.rank % 2 == 0:
        with Session(part) as session:
            assert session.size == (world.size + 1) // 2
            outcome = train_experiment(session, parse_config(SMALL), Control())
            assert (outcome is not None) == (session.rank == 0)
            assert part != MPI.COMM_NULL
        assert part != MPI.COMM_NULL  # the caller frees its own communicator
        part.Barrier()
    part.Free()
    assert not foreign.Test()
    world.Barrier()  # all ranks have checked: now a message may arrive
    world.Send(np.array([world.rank + 1.0]), (world.rank + 1) % world.size)
    foreign.Wait()
    assert buffer[0] == (world.rank - 1) % world.size + 1.0


def launch(mpiexec: list[str], n_ranks: int, program: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "OMP_NUM_THREADS": "1"}
    return subprocess.run(
        [*mpiexec, "-n", str(n_ranks), sys.executable, "-c", program],
        env=environment,
        capture_output=True,
        text=True,
        timeout=60,  # a rank may hang after a mistake
    )


@pytest.mark.parametrize(
    ("statement", "said"),
    [
        ("raise ValueError('some bug')", "unexpected error; please report it"),
        ("raise RunError('this rank alone')", "this rank alone"),
        (f"raise OSError({errno.ETIMEDOUT}, 'no answer')", 'File "<string>", line 4'),
        (f"raise OSError({errno.ETIMEDOUT}, 'no answer', 'rows.csv')", "The file system has failed"),
    ],
    ids=["a bug", "an error of one rank", "a connection of the program", "a mount"],
)
def test_an_unexpected_error_on_one_rank_ends_the_job(mpiexec: list[str], statement: str, said: str) -> None:
    program = (
        "from goco_mpi.mpi.session import Session\n"
        "from goco_mpi.errors import RunError\n"
        "with Session() as session:\n"
        f"    if session.rank == 1: {statement}\n"
        "    session.comm.plain.Barrier()\n"  # rank 0 would wait here forever
    )
    start = time.monotonic()
    ended = launch(mpiexec, 2, program)
    assert ended.returncode != 0
    assert "[rank 1/2 on " in ended.stderr
    assert said in ended.stderr
    assert time.monotonic() - start < 30


def test_a_session_of_one_rank_does_not_print_errors(mpiexec: list[str]) -> None:
    program = (
        "from goco_mpi.mpi.session import Session\n"
        "from goco_mpi.errors import RunError\n"
        "try:\n"
        "    with Session() as session: raise RunError('this rank alone')\n"
        "except RunError as error: print(error)\n"
    )
    ended = launch(mpiexec, 1, program)
    assert (ended.returncode, ended.stdout, ended.stderr) == (0, "this rank alone\n", "")


def test_sys_exit_is_not_an_error(mpiexec: list[str]) -> None:
    program = "import sys\nfrom goco_mpi.mpi.session import Session\nwith Session() as session:\n    sys.exit(3)\n"
    ended = launch(mpiexec, 1, program)
    assert (ended.returncode, ended.stderr) == (3, "")


@pytest.mark.mpi
def test_result_is_saved_when_its_directory_is_taken(session, tmp_path):
    from goco_mpi import train
    from goco_mpi.record.run_directory import read_run

    out = session.comm.bcast(tmp_path) / "run"
    experiment = {"rounds": 2, "data": {"source": "synthetic"}, "model": {"kind": "least_squares"}}

    def take_a_name(*_):
        out.mkdir(exist_ok=True)
        (out / "history.csv").write_text("mine")

    with pytest.raises(RunError, match=r"complete result is in '.*run\.saved-") as raised:
        train(experiment, out=out, callback=take_a_name)
    assert read_run(out.parent / str(raised.value).split("'")[-2]).history["round"][-1] == 2
    assert {path.name: path.read_text() for path in out.iterdir()} == {"history.csv": "mine"}


@pytest.mark.parametrize(
    "variables", [{}, {"SLURM_PTY_PORT": "1", "SLURM_STEP_NUM_TASKS": "4", "PMI_SIZE": "4", "PMI_FD": "99"}]
)
def test_lone_process_starts_with_the_chosen_thread_level(variables):
    program = "from goco_mpi.mpi.session import *; print(Session().size, MPI.Query_thread() == MPI.THREAD_FUNNELED)"
    environment = {**os.environ, **variables, "MPI4PY_RC_THREAD_LEVEL": "funneled"}
    ended = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True, timeout=60)
    assert ended.stdout == "1 True\n", ended.stderr


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("n_reported", [None, 1, "all"])
@pytest.mark.parametrize("has_own_name", [False, True])
def test_mpi_counts_a_node_unless_names_and_launcher_agree(monkeypatch, n_reported, has_own_name) -> None:
    world = MPI.COMM_WORLD
    node = world.Split_type(MPI.COMM_TYPE_SHARED)
    n_by_mpi = node.size
    node.Free()
    names = [f"nodé {rank * has_own_name}" for rank in range(world.size)]
    n_local = world.size if n_reported == "all" else 1
    monkeypatch.setattr(MPI, "Get_processor_name", lambda: names[world.rank])
    monkeypatch.setattr(
        "goco_mpi.mpi.process.rank_places.LAUNCH", Launch("some", world.size, 0, n_local, n_reported is None)
    )
    with Session() as session:
        agree = n_reported == (1 if has_own_name else "all")
        assert (session.hosts, session.ranks_on_node) == (names, n_local if agree else n_by_mpi)


@pytest.mark.mpi(min_size=1)
def test_polling_does_not_count_the_cores_again(monkeypatch):
    looks = []
    monkeypatch.setattr("goco_mpi.mpi.process.launcher.node_cores", lambda: looks.append("cores") or 1)
    with Session() as session:
        looks.clear()
        assert (session.poll_s > 0.0) == session.share_cores == (session.ranks_on_node > 1)
        assert not looks


@pytest.mark.mpi(min_size=2)
@pytest.mark.variants("all")
@pytest.mark.parametrize("n_letters", [1, 200])
def test_a_communicator_is_freed_only_when_its_letters_have_arrived(n_letters):
    session = Session()
    members = session.members
    if session.rank == 0:
        with presence.lock:
            for _ in range(n_letters):
                members.mailbox.send([1], (1,), "never read")
            session.close()
    session.close()
    for _ in range(5000):
        if members.presence not in presence.presences:
            break
        presence.look_all()
        time.sleep(0.002)
    assert members.presence not in presence.presences
    assert len(members.mailbox.take((1,))) == (n_letters if session.rank == 1 else 0)
