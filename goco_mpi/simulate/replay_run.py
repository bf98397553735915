"""Replay a recorded run in one process, and compare the final parameters (``goco replay``).

The recorded events (`goco_mpi.record.events`) say which gradients and messages each rank used. Everything else follows
from the config and the data. If the parameters agree, the asynchronous run followed the equations.

MPI does not fix the order of a sum, and L-BFGS and networks amplify rounding errors. An allreduce is therefore
replayed twice, once with sums disturbed by one rounding. The run may differ by a hundred times that effect, but at most
by a thousandth.

With other rounding errors, the solver of exact sums may need more rounds than it did in the run. If it had ended there,
both replays therefore go on to their own ends, in at most twice the rounds. As that may add a last step, the parameters
may also agree in the last recorded round.
"""

import copy
import dataclasses
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from goco_mpi.compute.vectors import Array
from goco_mpi.config.layout import batch
from goco_mpi.config.learning_rates import staged, step_schedule
from goco_mpi.config.own_model_keys import OF_OBJECT
from goco_mpi.config.reading import recorded_config
from goco_mpi.config.schema import RunConfig, is_own_model, replace
from goco_mpi.core.exact_solver import resume
from goco_mpi.core.methods import Algorithm, WorkerContext
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.own_model.sketches import difference
from goco_mpi.data.problem import PooledProblem, load_problem
from goco_mpi.errors import InputError, RunError, ranks_text, shell_word
from goco_mpi.protocol.attendance import Attendance
from goco_mpi.record.checkpoint_files import (
    LOOSE,
    DamagedError,
    has_one_solver,
    in_mean,
    is_of_this_version,
    ranks_in,
    read_header,
    read_rank,
    solver_round,
)
from goco_mpi.record.data_identity import identity_in
from goco_mpi.record.events import Events
from goco_mpi.record.host_shares import recorded_layout
from goco_mpi.record.missing_parts import Stored, begun_again, without_counts
from goco_mpi.record.outcome import SOLVER_ENDS, stores_one_row
from goco_mpi.record.run_directory import (
    START,
    RunRecord,
    events_checksum,
    read_first_params,
    read_params,
    read_tables,
)
from goco_mpi.simulate.preconditioner_set_up import PreconditionerSetUp
from goco_mpi.simulate.replay_events import Start, replay_allreduce, replay_gossip, replay_sums
from goco_mpi.simulate.thread_limit import limited_threads
from goco_mpi.upgrade.step_rules import replay_refusal

TOLERANCE = 1e-12
"""Largest allowed difference from the recorded parameters, relative to their largest element."""
ROUNDING_MARGIN = 100.0
"""Factor on the measured effect of rounding, as it differs between two orders of summation."""
MAX_TOLERANCE = 1e-3
"""Upper limit of the tolerance: a larger one would accept wrong parameters."""


@dataclass(frozen=True)
class Replay:
    """Result of a replay.

    Attributes
    ----------
    differences : ndarray of shape (n_ranks,)
        Largest difference between the replayed and the recorded parameters of each rank, relative to the largest
        recorded element.
    n_steps : int
        Number of steps of all ranks.
    grown_rounding : float
        The same difference between two replays with different rounding errors, if the method amplifies them. The replay
        cannot be expected to be closer to the run than that.
    """

    differences: Array
    n_steps: int
    grown_rounding: float = 0.0

    @property
    def tolerance(self) -> float:
        """Largest allowed difference, with the effect of rounding included."""
        return max(TOLERANCE, min(ROUNDING_MARGIN * self.grown_rounding, MAX_TOLERANCE))

    @property
    def agrees(self) -> bool:
        """Whether the parameters of every rank agree with the recorded ones."""
        return bool((self.differences <= self.tolerance).all())


def replay(run: RunRecord, model: str | None = None) -> Replay:
    """Compute the parameters of a recorded run again, and compare them with the recorded ones.

    A run with a model of the user needs that ``model`` as ``FILE.py:FUNCTION``. A method ``module:CLASS`` is imported.

    Raises
    ------
    InputError
        If the record has no events, the rules have changed since its release, or the data cannot be read.
    RunError
        If the events were changed or are invalid, or the data have changed.
    """
    if run.run["environment"].get("simulated"):
        raise InputError(f"{str(run.path)!r} is a simulation and has no events. Choose a run under MPI.")
    if refusal := replay_refusal(run.run["environment"], run.run["config"]):
        raise InputError(f"{str(run.path)!r} {refusal}")
    failed = [failure["rank"] for failure in run.run["result"].get("failed_ranks", [])]
    if failed:
        raise InputError(
            f"{str(run.path)!r} cannot be replayed: the events of {ranks_text(failed)} are missing. Choose a run in "
            "which no rank failed or was excluded."
        )
    if run.run["result"].get("resumed_from") is not None:
        _check_start(run)
    tables = read_tables(run.path, "events")
    if events_checksum(tables) != run.run["result"]["events_sha256"]:
        raise RunError(f"The events of {str(run.path)!r} were changed after the run: their checksum differs.")
    recorded = read_params(run.path)
    config = recorded_config(run.run["config"])
    if run.run["result"].get("mixed_ranks"):
        raise InputError(
            f"{str(run.path)!r} cannot be replayed: its ranks rounded differently, and the events do not say whose "
            "numbers each step took. Run the experiment on nodes of one kind to replay it."
        )
    if stores_one_row(config) and len(recorded) == 1:
        recorded = np.broadcast_to(recorded, (len(tables), recorded.shape[1]))
    if len(tables) != len(recorded):
        raise RunError(f"{str(run.path)!r} has events of {len(tables)} ranks, but parameters of {len(recorded)}.")
    if not config.model.is_own:
        return _compared(run, config, load_problem(config), tables, recorded)
    with limited_threads(int(run.run["environment"]["threads"][0])):
        return _compared(run, config, _own_problem(run, config, model), tables, recorded)


def _compared(
    run: RunRecord,
    config: RunConfig,
    problem: PooledProblem | OwnProblem,
    tables: list[NDArray[np.int32]],
    recorded: Array,
) -> Replay:
    """Return the differences between the replay of these events and the ``recorded`` parameters."""
    result = run.run["result"]
    schedule = _recorded_schedule(config, result["step_size"])
    shape = len(tables), len(problem.start)
    if recorded.shape != shape:
        raise RunError(
            f"The data of {str(run.path)!r} have changed since the run: its parameters have the shape "
            f"{recorded.shape}, and the present data need {shape}. Restore the data of that run."
        )
    scale = np.abs(recorded).max(axis=1)
    scale = np.where(scale > 0.0, scale, 1.0)

    def distances(one: Array, other: Array) -> Array:
        return np.asarray(np.abs(one - other).max(axis=1) / scale)

    has_ended = has_one_solver(config) and result["stopped_by"] in SOLVER_ENDS
    n_further = int(run.history["round"][-1]) if has_ended else 0
    replays = _Replays(run, config, problem, tables, schedule)
    found, disturbed = replays.parameters(n_further)
    n_steps = sum(len(table) - 1 for table in tables)
    replayed = Replay(distances(found, recorded), n_steps, float(distances(found, disturbed).max()))
    if replayed.agrees or not has_ended:
        return replayed
    in_last_round, _ = replays.parameters(n_further=0)
    differences = np.minimum(replayed.differences, distances(in_last_round, recorded))
    return dataclasses.replace(replayed, differences=differences)


def _own_problem(run: RunRecord, config: RunConfig, model: str | None) -> OwnProblem:
    if model is None or not is_own_model(model):
        raise InputError(
            f"{str(run.path)!r} has a model of your own, whose file a replay executes. If you trust that file, add "
            f"--model {shell_word(config.model.kind)}"
        )
    checksum = None if config.model.checksum == OF_OBJECT else config.model.checksum
    problem = OwnProblem(replace(config, model=replace(config.model, kind=model, checksum=checksum)))
    if (before := identity_in(run.run)) is not None and (subject := difference(before, problem.identity)):
        raise RunError(f"{model!r} builds another model than in {str(run.path)!r}: {subject} differ. Restore its data.")
    return problem


class _Replays:
    """Computes the final parameters of all ranks, and for a sensitive method those with other rounding errors."""

    def __init__(
        self,
        run: RunRecord,
        config: RunConfig,
        problem: PooledProblem | OwnProblem,
        tables: list[NDArray[np.int32]],
        schedule: Callable[[int], float],
    ) -> None:
        self._run, self._config, self._problem, self._schedule = run, config, problem, schedule
        layout = recorded_layout(run, config, len(tables))
        self._layout = layout = problem.adapted(layout) if isinstance(problem, OwnProblem) else layout
        if "mixing_scale" in layout.method.in_effect and "in_effect" not in run.run["result"]:
            raise InputError(f"{str(run.path)!r} ran with a lower momentum. Replay it with its own version of goco.")
        self._locals = [problem.local_objective(layout, worker) for worker in range(len(tables))]
        self._contexts = layout.contexts(self._locals, problem.n_rows)
        self._events = [Events(table, len(layout.graph.neighbors(worker))) for worker, table in enumerate(tables)]
        first_params = read_first_params(run.path)
        self._start = np.zeros(len(problem.start)) if first_params is None else first_params
        self._is_resumed = run.run["result"].get("resumed_from") is not None

    def parameters(self, n_further: int) -> tuple[Array, Array]:
        """Return both. A solver that has not ended gets up to ``n_further`` more rounds."""
        others: dict[str, Callable[[], tuple[Array, Array]]] = {
            "standby": partial(self._sums, n_further),
            "allreduce": self._allreduce,
            "models": self._exact_goco,
        }
        return others.get(self._layout.method.exchange, self._gossip)()

    def _starts(self) -> list[Start] | None:
        return _starts(self._run, self._layout.method, self._contexts, self._start) if self._is_resumed else None

    def _replayed(self, method: Any, contexts: list[WorkerContext], schedule: Callable[[int], float]) -> Array:
        mixings = [self._layout.mixing(context.worker) for context in contexts]
        drawn, starts = batch(self._config), self._starts()
        return replay_gossip(method, contexts, mixings, schedule, self._events, self._start, drawn, starts)

    def _gossip(self) -> tuple[Array, Array]:
        if not self._config.method.preconditioned:
            found = self._replayed(self._layout.method, self._contexts, self._schedule)
            return found, found
        if not any(self._run.run["result"]["rounds"]):
            path = str(self._run.path)
            raise InputError(f"{path!r} was stopped before its first round, so there is nothing to replay.")
        # A run that was stopped in its set-up has started again at step 0, which is no resume.
        self._is_resumed = any(one.step for one in self._starts() or ())

        def replayed(disturbed: bool) -> Array:
            sums = PreconditionerSetUp(self._layout, self._locals, self._start, disturbed)
            return self._replayed(sums.method, self._contexts, staged(self._config, sums.schedule))

        return replayed(disturbed=False), replayed(disturbed=True)

    def _exact_goco(self) -> tuple[Array, Array]:
        """Return the parameters of the rank with which all have ended."""
        layout, rounded = self._layout, copy.copy(cast("PooledProblem", self._problem))
        found = self._replayed(layout.method, self._contexts, self._schedule)
        train = rounded.train
        weights = np.nextafter(train.weights, train.weights * np.resize([0.0, 2.0], train.n_rows))
        rounded.train = train.changed(weights=weights)
        contexts = layout.contexts([rounded.local_objective(layout, worker) for worker in range(layout.n_workers)])
        disturbed = self._replayed(layout.method, contexts, self._schedule)
        best = [int(np.abs(found - read_params(self._run.path)[0]).max(axis=1).argmin())] * layout.n_workers
        return found[best], disturbed[best]

    def _allreduce(self) -> tuple[Array, Array]:
        method, drawn = self._layout.method, batch(self._config)
        replayed = partial(replay_allreduce, method, self._contexts, self._schedule, self._events, self._start, drawn)
        found = replayed(starts=self._starts())
        if not (method.sensitive or self._config.model.is_own):
            return found, found
        return found, replayed(disturbed=True, starts=self._starts())

    def _sums(self, n_further: int) -> tuple[Array, Array]:
        run = self._run

        def replayed(disturbed: bool) -> Array:
            solver = self._layout.method.start(self._start, self._contexts[0])
            if self._is_resumed:
                stored = (_part(run, rank, solver) for rank in _stored_ranks(run))
                if "state" not in (newest := max(stored, key=solver_round, default={})):
                    raise InputError(f"{str(run.path / START)!r} is damaged: no file has the state of the solver.")
                resume(solver, newest)
            last_round = int(run.history["round"][-1])
            return replay_sums(solver, self._contexts, self._events, disturbed, last_round, n_further)

        return replayed(disturbed=False), replayed(disturbed=True)


def _stored_ranks(run: RunRecord) -> list[int]:
    """Return the ranks with a file in the checkpoint from which a run was resumed; else one, whose reading fails."""
    return ((run.path / START).is_dir() and ranks_in(run.path / START)) or [0]


def _check_start(run: RunRecord) -> None:
    """Check that this version can restore the states from which a run was resumed."""
    try:
        header = read_header(run.path / START, _stored_ranks(run)[0])
    except DamagedError as error:
        raise InputError(f"{error}.") from None
    if not is_of_this_version(header):
        raise InputError(
            f"{str(run.path)!r} was resumed from a checkpoint of another version of goco. If that version has also "
            "finished it, replay it with that one. Reports and predictions work."
        )


def _part(run: RunRecord, rank: int, like: object) -> Stored:
    try:
        return read_rank(run.path / START, rank, like)
    except DamagedError as error:
        raise InputError(f"{error}.") from None


def _starts(run: RunRecord, method: Algorithm, contexts: list[WorkerContext], params: Array) -> list[Start]:
    """Return the states in which the ranks of a resumed run started."""
    found = {rank: _part(run, rank, method.start(params, contexts[rank])) for rank in _stored_ranks(run)}
    if len(found) == len(contexts) and not any(LOOSE in one for one in found.values()):
        return [_start(found[context.worker], method, context) for context in contexts]
    if method.exchange not in ("gossip", "models") or not all("attendance" in one for one in found.values()):
        raise InputError(
            f"{str(run.path)!r} cannot be replayed: the checkpoint from which it was resumed lacks some ranks. Its "
            "events are intact, and goco report and goco predict work. Run the experiment again to replay it."
        )
    parts, newest = list(found.values()), max(found, key=lambda rank: found[rank]["round"])
    counts = in_mean([one["round"] for one in parts], [Attendance.stored(one["attendance"]) for one in parts])
    mean = (np.stack([one["params"] for one in parts])[counts] / counts.sum()).sum(axis=0)

    def start_of(context: WorkerContext) -> Start:
        own = found.get(context.worker) or without_counts(_part(run, newest, method.start(params, context)))
        return _start(begun_again(own, context.worker in found, mean, method, context), method, context)

    return list(map(start_of, contexts))


def _start(stored: dict[str, Any], method: Algorithm, context: WorkerContext) -> Start:
    received = [
        None
        if channel is None or channel["vector"] is None
        else (channel["vector_step"], channel["vector_round"], channel["vector"])
        for channel in stored["exchange"].get("channels", [])
    ]
    state = method.resumed(stored["state"], context)
    counted = stored["exchange"].get("counted", ())
    return Start(state, stored["counts"].rounds, received, stored["gradients"].get("last"), counted)


def _recorded_schedule(config: RunConfig, step_size: float) -> Callable[[int], float]:
    """Return the step sizes of the run, with the recorded first one."""
    return staged(config, dataclasses.replace(step_schedule(config, 1.0), size=step_size))
