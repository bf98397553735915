"""The functions train and minimize, on the caller's communicator."""

import signal
import time
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
from experiment_tables import plain
from mpi4py import MPI
from resumed_runs import resumed_in
from resumption import common_directory

import goco_mpi
from goco_mpi import InputError, Result, RunConfig, RunError, minimize, train
from goco_mpi.core.rounds import RankRounds
from goco_mpi.mpi.session import Session
from goco_mpi.mpi.stop import stop_requests
from goco_mpi.protocol.observer import Observer
from goco_mpi.record import status_files
from goco_mpi.record.run_directory import read_run
from goco_mpi.run.gossip import gossip_engine
from goco_mpi.simulate.replay_run import replay

INF = float("inf")
EXPERIMENT: dict[str, Any] = {
    "seed": 2,
    "rounds": 30,
    "data": {"source": "breast_cancer", "shards": 8, "standardize": True},
    "model": {"kind": "logistic", "l2": 1e-2},
    "topology": {"kind": "ring"},
    "method": {"preconditioned": False},
    "record": {"every": 10},
}


class Quadratic:
    """f_k(x) = |A_k (x - c_k)|^2 / 2, for which the minimum of the mean is known."""

    def __init__(self, n_params: int = 3, n_shards: int = 6) -> None:
        rng = np.random.default_rng(1)
        self.shards = [(np.eye(n_params) + 0.3 * rng.random((n_params, n_params)), rng.random(n_params))] * n_shards
        self.shards = [(a + 0.1 * k * np.eye(n_params), c + 0.2 * k) for k, (a, c) in enumerate(self.shards)]

    def loss(self, x: np.ndarray, shard: Any) -> float:
        a, c = shard
        return 0.5 * float(np.sum((a @ (x - c)) ** 2))

    def gradient(self, x: np.ndarray, shard: Any, out: np.ndarray) -> None:
        a, c = shard
        np.matmul(a.T, a @ (x - c), out=out)

    def minimum(self) -> np.ndarray:
        hessian = sum(a.T @ a for a, _ in self.shards)
        return np.linalg.solve(hessian, sum(a.T @ a @ c for a, c in self.shards))


def test_the_package_exports_the_public_names() -> None:
    assert set(goco_mpi.__all__) <= set(dir(goco_mpi))
    for name in goco_mpi.__all__:
        assert getattr(goco_mpi, name) is not None
    with pytest.raises(AttributeError, match="no attribute 'trian'"):
        _ = goco_mpi.trian


@pytest.mark.mpi(min_size=1)
def test_train_gives_every_rank_the_same_result() -> None:
    method = {"preconditioned": False, "gradient_deadline_s": INF, "message_deadline_s": INF}
    result = train({**EXPERIMENT, "method": method}, comm=MPI.COMM_WORLD)
    on_all = MPI.COMM_WORLD.allgather((result.x.tobytes(), result.fun, result.message, result.nit, len(result.ranks)))
    assert len(set(on_all)) == 1
    assert result.success
    assert (result.status, result.message) == (0, "All rounds are done.")
    assert result.converged is False
    assert result.history[-1]["loss"] == result.fun < result.history[0]["loss"]
    assert (result.stacked_params is None) == (MPI.COMM_WORLD.rank > 0)
    if result.stacked_params is not None:
        np.testing.assert_allclose(result.stacked_params.mean(axis=0), result.x)


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize(("source", "copies", "n_train"), [("synthetic_regression", 1, 3200), ("diabetes", 2, 354)])
def test_copies_are_left_out_where_memory_is_small(
    source: str, copies: int, n_train: int, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    comm = MPI.COMM_WORLD
    monkeypatch.setattr(Session, "rank_memory", lambda session: 2_400_000 // session.size)  # for 1.6 MB
    result = train(plain({"data": {"source": source}, "model": {"kind": "least_squares"}}), comm=comm, verbose=True)
    assert result.success
    assert sum(row["rows"] for row in result.ranks) == copies * n_train
    said = "goco: each shard is on one rank, as more replicas do not fit into the memory of the nodes"
    assert (said in capfd.readouterr().err) == (copies == 1 and comm.rank == 0)


@pytest.mark.mpi(min_size=3)
@pytest.mark.parametrize(("per_node", "copies"), [((2, 1), 2), ((1, 2), 3)])
def test_a_run_keeps_its_copies_on_other_nodes(per_node, copies, tmp_path, monkeypatch) -> None:
    out, results = MPI.COMM_WORLD.bcast(tmp_path / "run"), []
    monkeypatch.setattr("goco_mpi.pieces.piece_holders.STOPPED_TOGETHER", 1 / (MPI.COMM_WORLD.size - 0.5))
    tables = plain({"data": {"test_fraction": 0.0}})
    for rounds, n in zip((2, 4), per_node, strict=True):
        monkeypatch.setattr(MPI, "Get_processor_name", lambda n=n: f"node{MPI.COMM_WORLD.rank // n}")
        results.append(train({**tables, "rounds": rounds, "checkpoint": {"every": 1}}, out=out, resume=True))
    assert [(result.nit, sum(row["rows"] for row in result.ranks)) for result in results] == [
        (2, copies * 1797),
        (4, copies * 1797),
    ]


@pytest.mark.mpi(min_size=2)
@pytest.mark.parametrize("memories", [(2_400_000, 10**10), (10**10, 2_400_000)])
def test_a_job_with_other_memory_can_resume_a_run(
    memories: tuple[int, int], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    out, results = MPI.COMM_WORLD.bcast(tmp_path / "run"), []
    tables = {"data": {"source": "synthetic_regression"}, "model": {"kind": "least_squares"}}
    for rounds, memory in zip((2, 100), memories, strict=True):
        monkeypatch.setattr(Session, "rank_memory", lambda session, memory=memory: memory // session.size)
        results.append(train({**tables, "rounds": rounds, "checkpoint": {"every": 1}}, out=out, resume=True))
    first, second = results
    assert second.success
    assert second.nit > first.nit
    assert [row["rows"] for row in second.ranks] == [row["rows"] for row in first.ranks]


@pytest.mark.mpi(min_size=2)
def test_some_of_the_ranks_can_train_alone() -> None:
    world = MPI.COMM_WORLD
    half = world.Split(world.rank % 2)
    result = train({**EXPERIMENT, "seed": world.rank % 2}, comm=half)
    assert len(result.ranks) == half.size
    half.Free()


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_train_writes_a_record_that_replays(tmp_path: Path) -> None:
    out = Path(MPI.COMM_WORLD.bcast(str(tmp_path / "run")))
    train(EXPERIMENT, out=out)
    if MPI.COMM_WORLD.rank == 0:
        assert replay(read_run(out)).agrees
    with pytest.raises(InputError, match="--force"):
        train(EXPERIMENT, out=out)
    train(EXPERIMENT, out=out, force=True)


@pytest.mark.mpi(min_size=1)
def test_invalid_input_raises_an_error_on_every_rank() -> None:
    with pytest.raises(InputError, match=r"method.kind must be one of"):
        train({"method": {"kind": "magic"}})
    with pytest.raises(InputError, match=r"rounds must be at least 1 and .* Got 0"):
        train(RunConfig(rounds=0))  # created without any check
    with pytest.raises(InputError, match=r"config must be the path of an experiment file, its tables, or a RunConfig"):
        train(42)  # type: ignore[arg-type]
    with pytest.raises(RunError, match="diverged"):
        train({**EXPERIMENT, "rounds": 10_000, "method": {"learning_rate": 1e6}})


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("late", ["drop", "partial", "reuse"])
def test_minimize_finds_the_minimum_of_the_mean(late: str) -> None:
    objective = Quadratic()
    start = np.full(3, 5.0)
    # Each rank holds every shard, and so computes the gradient of F. Without deadlines no gradient is late.
    result = minimize(
        objective,
        start,
        shards=objective.shards,
        placement={"replication": MPI.COMM_WORLD.size},
        topology="ring",
        rounds=400,
        method={"late_gradients": late, "gradient_deadline_s": INF, "message_deadline_s": INF},
    )
    np.testing.assert_allclose(result.x, objective.minimum(), rtol=1e-10)
    assert result.fun == pytest.approx(np.mean([objective.loss(result.x, shard) for shard in objective.shards]))
    assert (start == 5.0).all()
    first = result.history[0]["loss"]
    assert first == pytest.approx(np.mean([objective.loss(start, shard) for shard in objective.shards]))


@pytest.mark.mpi(min_size=1)
def test_a_rank_only_accesses_the_shards_that_it_holds() -> None:
    asked: set[int] = set()
    objective = Quadratic()

    class Lazy:
        def __len__(self) -> int:
            return len(objective.shards)

        def __getitem__(self, k: int) -> Any:
            asked.add(k)
            return objective.shards[k]

    minimize(objective, np.zeros(3), shards=Lazy(), placement={"replication": 1}, topology="ring", rounds=2)
    on_all = MPI.COMM_WORLD.allgather(asked)
    assert sum(map(len, on_all)) == len(objective.shards)
    assert set().union(*on_all) == set(range(6))


@pytest.mark.mpi(min_size=1)
def test_a_gradient_may_be_returned_instead() -> None:
    class Returning(Quadratic):
        def gradient(self, x: np.ndarray, shard: Any, out: np.ndarray) -> Any:
            a, c = shard
            return a.T @ (a @ (x - c))

    results = [
        minimize(
            kind(),
            np.zeros(3),
            shards=kind().shards,
            topology="ring",
            rounds=20,
            method={"gradient_deadline_s": INF, "message_deadline_s": INF},
        ).x
        for kind in (Quadratic, Returning)
    ]
    np.testing.assert_allclose(results[0], results[1], rtol=1e-12)


@pytest.mark.mpi(min_size=1)
def test_a_signal_to_one_rank_stops_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("goco_mpi.mpi.stop.signals._unhandled", [])  # the next tests must train
    objective = Quadratic()
    world = MPI.COMM_WORLD
    before = [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGUSR1)]

    sent: list[int] = []

    def callback(round_: int, x: np.ndarray) -> None:
        # A rank that falls behind skips rounds, perhaps the seventh.
        if world.rank == world.size - 1 and round_ >= 7 and not sent:
            sent.append(round_)
            signal.raise_signal(signal.SIGTERM)

    result = minimize(objective, np.zeros(3), shards=objective.shards, topology="ring", rounds=10**8, callback=callback)
    assert result.message == "A signal asked the run to stop."
    assert not result.success
    assert result.nit >= 7
    assert [signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGUSR1)] == before


@pytest.mark.mpi(min_size=1)
def test_a_callback_on_one_rank_stops_all() -> None:
    objective = Quadratic()
    world = MPI.COMM_WORLD
    last = world.size - 1
    seen: list[int] = []
    yet_to_begin = set(range(last))
    signals: list[MPI.Request] = []

    def callback(round_: int, x: np.ndarray) -> None:
        assert x.shape == (3,)
        seen.append(round_)
        if world.rank != last:
            if not signals:
                signals.append(world.isend(None, last))
            return
        # No rank waits for one that starts late. Such a rank could be stopped before its first round.
        for rank in [rank for rank in yet_to_begin if world.iprobe(rank)]:
            world.recv(source=rank)
            yet_to_begin.discard(rank)
        if round_ >= 10 and not yet_to_begin:
            raise StopIteration

    result = minimize(objective, np.zeros(3), shards=objective.shards, topology="ring", rounds=10**8, callback=callback)
    MPI.Request.waitall(signals)
    assert result.message.startswith("The callback raised StopIteration.")
    assert seen
    assert result.nit < 10**6


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ({"x0": np.zeros((2, 2))}, "x0 must be a vector"),
        ({"x0": np.array([np.nan])}, "x0 must be a vector"),
        ({"x0": "zero"}, "x0 must be a vector"),
        ({"objective": object()}, r"objective must have a method loss"),
        ({"shards": []}, "data.shards must be at least 1"),
        ({"shards": iter([1])}, "shards must be a sequence, such as a list. Got a list_iterator"),
        ({"placement": 3}, "placement must be a kind or a table"),
        ({"topology": "rnig"}, "topology.kind must be one of"),
        ({"rounds": 0}, "rounds must be at least 1"),
        ({"steps": {}}, "Unknown key 'steps'"),
        ({"data": {"shards": 3}}, "minimize takes no table 'data'"),
        ({"method": {"batch_size": 3}}, "method.batch_size needs a built-in model"),
    ],
    ids=lambda value: next(iter(value)) if isinstance(value, dict) else None,
)
def test_minimize_rejects_invalid_arguments_on_every_rank(arguments: dict[str, Any], words: str) -> None:
    objective = Quadratic()
    usual: dict[str, Any] = {"objective": objective, "x0": np.zeros(3), "shards": objective.shards, "topology": "ring"}
    with pytest.raises(InputError, match=words):
        minimize(**{**usual, **arguments})


@pytest.mark.mpi(min_size=2)
def test_different_first_parameters_are_rejected() -> None:
    objective = Quadratic()
    with pytest.raises(RunError, match="x0, differs from rank 0"):
        minimize(objective, np.full(3, float(MPI.COMM_WORLD.rank)), shards=objective.shards, topology="ring")


@pytest.mark.medium
@pytest.mark.mpi(min_size=1)
def test_train_resumes_from_its_checkpoint() -> None:
    # Synchronous, so that all ranks write the last checkpoint in the same round.
    experiment = {
        **EXPERIMENT,
        "checkpoint": {"every": 10},
        "method": {"gradient_deadline_s": INF, "message_deadline_s": INF, "preconditioned": False},
    }
    with Session() as session, common_directory(session) as directory:
        out = directory / "run"
        first = train(experiment, out=out)
        further = train({**experiment, "rounds": 60}, out=out, resume=True)
        assert further.nit > first.nit
        assert resumed_in(out) >= 10
        assert further.fun < first.fun
    with pytest.raises(InputError, match="need a run directory"):
        train(experiment)
    with pytest.raises(InputError, match="need a run directory"):
        minimize(Quadratic(), np.zeros(3), shards=Quadratic().shards, topology="ring", checkpoint={"every": 3})


@pytest.mark.mpi(min_size=1)
def test_a_finished_run_that_is_resumed_returns_its_recorded_result() -> None:
    with Session() as session, common_directory(session) as directory:
        out = directory / "run"
        first = train(EXPERIMENT, out=out)
        before = session.from_root(lambda: {path.name: path.read_bytes() for path in out.iterdir()})
        rounds: list[int] = []
        again = train(EXPERIMENT, out=out, resume=True, callback=lambda round_, x: rounds.append(round_))
        assert rounds == []
        assert session.from_root(lambda: {path.name: path.read_bytes() for path in out.iterdir()}) == before
    np.testing.assert_array_equal(again.x, first.x)
    names = {field.name for field in fields(Result)} - {"x", "stacked_params", "record"}
    assert {name: getattr(again, name) for name in names} == {name: getattr(first, name) for name in names}
    assert len(set(MPI.COMM_WORLD.allgather(again.x.tobytes()))) == 1


@pytest.mark.mpi(min_size=1)
def test_a_stop_file_stops_the_run_and_is_deleted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stop_requests, "FILE_CHECK_PERIOD_S", 0.05)
    with Session() as session, common_directory(session) as directory:
        out = directory / "run"
        stop_file = stop_requests.stop_file(out)
        touched: list[int] = []

        def callback(round_: int, x: np.ndarray) -> None:
            if session.rank == session.size - 1 and not touched:
                touched.append(round_)
                stop_file.touch()

        result = train({**EXPERIMENT, "rounds": 10**8}, out=out, callback=callback)
        assert result.message == "The stop file asked the run to stop."
        assert not result.success
        session.barrier()
        assert not stop_file.exists()
        assert session.from_root(lambda: read_run(out).run["result"]["stopped_by"]) == "stop_file"
        session.barrier()
        session.from_root(stop_file.touch)
        with pytest.raises(InputError, match="exists, which stops this run") as raised:
            train(EXPERIMENT, out=out, force=True)
        assert raised.value.agreed


@pytest.mark.mpi(min_size=1)
def test_a_running_job_can_be_watched() -> None:
    with Session() as session, common_directory(session) as directory:
        out = directory / "run"
        seen: list[status_files.JobStatus] = []
        end = time.monotonic() + 30.0

        def callback(round_: int, x: np.ndarray) -> None:
            found = status_files.read(status_files.directory_of(out))
            if found is not None and len(found.ranks) == session.size:
                seen.append(found)
            if seen or time.monotonic() > end:
                raise StopIteration

        experiment = {**EXPERIMENT, "rounds": 10**8}
        train(experiment, out=out, callback=callback if session.rank == 0 else None)
        session.barrier()
        assert sorted(path.name for path in directory.iterdir()) == ["run", "run.checkpoints"]
        if session.rank == 0:
            assert len(seen) == 1
        for found in seen:
            assert (found.job["n_ranks"], found.job["method"]) == (session.size, "goco")
            assert {one.values["state"] for one in found.ranks.values()} == {"running"}


@pytest.mark.mpi(min_size=1)
def test_train_starts_at_the_mean_parameters_of_another_run() -> None:
    with Session() as session, common_directory(session) as directory:
        first = train(EXPERIMENT, out=directory / "first")
        warm = train(EXPERIMENT, warm_start=directory / "first")
        assert warm.history[0]["loss"] == pytest.approx(first.fun, rel=1e-12)
        assert warm.fun < first.fun < first.history[0]["loss"]


class CountRounds(Observer):
    """Counts the rounds of a run, including those before a checkpoint."""

    n_rounds = 0

    def after_round(self, rank: RankRounds) -> None:
        self.n_rounds += 1

    def state_dict(self) -> dict[str, Any]:
        return {"n_rounds": self.n_rounds}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self.n_rounds = state["n_rounds"]


@pytest.mark.mpi(min_size=1)
def test_checkpoints_store_the_state_of_observers() -> None:
    # Synchronous, so that no rank skips a round.
    experiment = {
        **EXPERIMENT,
        "checkpoint": {"every": 10},
        "method": {"gradient_deadline_s": INF, "message_deadline_s": INF, "preconditioned": False},
    }
    with Session() as session, common_directory(session) as directory:
        for rounds in (30, 50):
            observer = CountRounds()
            train({**experiment, "rounds": rounds}, out=directory / "run", resume=True, observers=[observer])
            assert observer.n_rounds == rounds


@pytest.mark.mpi(min_size=1)
def test_train_reads_an_experiment_file_with_overrides() -> None:
    size = MPI.COMM_WORLD.size
    with Session() as session, common_directory(session) as directory:
        file = directory / "experiment.toml"
        session.from_root(lambda: file.write_text('data.source = "synthetic"\ntopology.kind = "ring"\n'))
        assert train(file, overrides=["rounds=3"], ranks=size).n_rounds == 3
    with pytest.raises(InputError, match="overrides need the path of an experiment file"):
        train(EXPERIMENT, overrides=["rounds=3"])
    with pytest.raises(InputError, match=rf"asks for {size + 1} ranks\. Got {size}"):
        train(EXPERIMENT, ranks=size + 1)


@pytest.mark.mpi(min_size=1)
def test_train_refuses_to_resume_another_experiment() -> None:
    with Session() as session, common_directory(session) as directory:
        out = directory / "run"
        train(EXPERIMENT, out=out)
        earlier = session.from_root((out / "params.npy").read_bytes)
        with pytest.raises(InputError, match=r"seed was 2\. Got 3\. Only rounds, stop") as raised:
            train({**EXPERIMENT, "seed": 3}, out=out, resume=True)
        assert raised.value.agreed
        assert session.from_root((out / "params.npy").read_bytes) == earlier


@pytest.mark.mpi(min_size=1)
def test_errors_in_the_setup_are_raised_on_all_ranks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def no_exchange(*given: Any) -> None:
        raise AssertionError("it would post receives that nothing ends")

    monkeypatch.setattr(gossip_engine, "connect_gossip", no_exchange)
    monkeypatch.setattr(MPI, "Query_thread", lambda: MPI.THREAD_FUNNELED)
    with pytest.raises(InputError, match="progress_thread = true needs MPI with the thread level") as raised:
        minimize(
            Quadratic(),
            np.zeros(3),
            shards=Quadratic().shards,
            topology="complete",
            method={"learning_rate": 0.1, "progress_thread": True},
        )
    assert raised.value.agreed


class Noisy(Quadratic):
    """Only the gradients of the last rank are random."""

    def __init__(self) -> None:
        super().__init__()
        self.rng = np.random.default_rng(0)

    def gradient(self, x: np.ndarray, shard: Any, out: np.ndarray) -> None:
        super().gradient(x, shard, out)
        if MPI.COMM_WORLD.rank == MPI.COMM_WORLD.size - 1:
            out += 0.05 * self.rng.standard_normal(len(x))


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("method", [{"kind": "goco", "message_deadline_s": INF}, {"kind": "allreduce"}])
def test_automatic_learning_rate_trains_with_random_gradients(method: dict[str, Any]) -> None:
    problem = Noisy()
    result = minimize(problem, np.zeros(3), shards=problem.shards, method=method, rounds=60)
    assert np.linalg.norm(result.x - problem.minimum()) < 0.2 * np.linalg.norm(problem.minimum())


@pytest.mark.mpi(min_size=2)
def test_minimize_takes_numpy_values_as_options() -> None:
    problem, ranks = Quadratic(), np.arange(MPI.COMM_WORLD.size)
    result = minimize(
        problem,
        np.zeros(3),
        shards=problem.shards,
        rounds=np.int64(5),
        seed=np.array(3),
        placement=np.array("uncoded"),
        topology={"kind": np.str_("edges"), "edges": np.column_stack([ranks[:-1], ranks[1:]])},
        method={"learning_rate": np.float32(0.1), "average": np.False_},
    )
    assert result.n_rounds == 5


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("key", ["optimum", "timeline"])
def test_minimize_names_the_records_that_it_ignores(key: str, capsys: pytest.CaptureFixture[str]) -> None:
    problem = Quadratic()
    assert minimize(problem, np.zeros(3), shards=problem.shards, record={key: True}).success
    assert capsys.readouterr().err.count(f"minimize ignores record.{key}") == (MPI.COMM_WORLD.rank == 0)


@pytest.mark.mpi(min_size=1)
@pytest.mark.parametrize("kind", ["goco", "allreduce"])
def test_without_curvature_all_ranks_ask_for_a_learning_rate(kind: str) -> None:
    rng = np.random.default_rng(MPI.COMM_WORLD.rank % 2)
    linear = SimpleNamespace(loss=lambda x, shard: x.sum(), gradient=lambda x, shard, out: 1 + rng.standard_normal(3))
    with pytest.raises(InputError, match=r"Give method\.learning_rate"):
        minimize(linear, np.zeros(3), shards=range(6), method={"kind": kind})
