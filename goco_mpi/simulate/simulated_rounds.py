"""Run an experiment in one process, in synchronous rounds: from a config to an outcome."""

import functools
import itertools
from collections.abc import Callable
from dataclasses import replace
from typing import Any, cast

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.compatibility import with_rates
from goco_mpi.config.families import family_of
from goco_mpi.config.layout import ExactGocoLayout, batch, ends_in_two_sums, gossip_tolerance, lay_out
from goco_mpi.config.learning_rates import needs_curvature, staged, step_schedule, synchronous_curvature
from goco_mpi.config.schema import RunConfig
from goco_mpi.config.size_limits import check_ranks
from goco_mpi.core import encoding, metrics
from goco_mpi.core.exact_goco.method import ExactState
from goco_mpi.core.methods import Method, WorkerContext
from goco_mpi.core.methods.goco import age_grows
from goco_mpi.core.methods.preconditioned import safe_step
from goco_mpi.core.mixing import Mixing
from goco_mpi.core.placement import Placement
from goco_mpi.data.decisions import decide
from goco_mpi.data.named_warnings import explained
from goco_mpi.data.own_model.model_size import ModelSize
from goco_mpi.data.own_model.own_problem import OwnProblem
from goco_mpi.data.problem import PooledProblem, load_problem
from goco_mpi.errors import InputError, divergence
from goco_mpi.exact_sums.rules.sum_messages import bytes_of_round
from goco_mpi.linear.error_estimate import estimate
from goco_mpi.linear.model_scores import scores_of
from goco_mpi.linear.remaining_error import DEFAULT_TOLERANCE, Ended, LossChecks, assess
from goco_mpi.linear.solvers.solver_run import SolverRun
from goco_mpi.pieces.sums import Computation, in_one_piece
from goco_mpi.protocol.attendance import LONG_GAP
from goco_mpi.protocol.observed_rounds import has_diverged
from goco_mpi.record import history_columns
from goco_mpi.record.bias import of_script, with_bias
from goco_mpi.record.convergence import judged
from goco_mpi.record.memory import free_earlier_runs, process_bytes
from goco_mpi.record.outcome import Outcome
from goco_mpi.simulate.checkpoint.continuation import Continuation, plain_rows
from goco_mpi.simulate.checkpoint.simulation_checkpoints import Checkpoints
from goco_mpi.simulate.exact_goco_lockstep import ExactGocoLockstep
from goco_mpi.simulate.lockstep import run_in_lockstep
from goco_mpi.simulate.matrix import StackedMethod, links_of, matrix_form, stacked_method
from goco_mpi.simulate.matrix.matrix_adaptive_weights import StackedAdaptiveWeights
from goco_mpi.simulate.matrix.matrix_gradients import StackedGradients
from goco_mpi.simulate.matrix_rounds import Count, Observe, simulate
from goco_mpi.simulate.preconditioner_set_up import PreconditionerSetUp


class Simulation:
    """An experiment set up on simulated workers.

    The rounds have no duration: there are no deadlines, and artificial delays become scripted late gradients
    (`StragglerModel.scripted`).

    Parameters
    ----------
    config : RunConfig
    n_workers : int

    Attributes
    ----------
    method : Method
        That of the layout, with its preconditioner if it has one.
    preconditioner_set_up : PreconditionerSetUp or None
    end_reason : str or None
        The reason for which the method has ended the rounds before the last one.
    warning : str or None
        The method's doubt about the result.

    Raises
    ------
    InputError
        If config, data and number of workers do not fit.
    """

    def __init__(self, config: RunConfig, n_workers: int) -> None:
        if config.path.penalty is not None:
            raise InputError("path.penalty needs goco run: a simulation chooses no penalty. Leave out [path].")
        check_ranks("--ranks", n_workers)
        self.layout = lay_out(with_rates(decide(config, is_study=True).config, has_time=False), n_workers)
        self.config = config = self.layout.config
        self.problem = OwnProblem(config) if config.model.is_own else load_problem(config)
        if isinstance(self.problem, OwnProblem):
            self.layout = self.problem.adapted(self.layout)
            size = ModelSize.of(self.layout, len(self.problem.start), keeps_history=False)
            size.check_memory(process_bytes(), n_workers)
        self.start = self.problem.start
        free_earlier_runs(n_workers * self.start.nbytes)
        self._sent_bytes: list[int] = []  # in each round of a method whose messages have different sizes
        self.end_reason: str | None = None
        self.warning: str | None = None
        self._checks = None if (tolerance := gossip_tolerance(config)) is None else LossChecks(tolerance)
        self.local_objectives = [self.problem.local_objective(self.layout, worker) for worker in range(n_workers)]
        self.step_size = step_schedule(config, self._curvature() if needs_curvature(config) else 1.0)
        self.method = self.layout.method
        self.preconditioner_set_up: PreconditionerSetUp | None = None
        if config.method.preconditioned:
            sums = self.preconditioner_set_up = PreconditionerSetUp(self.layout, self.local_objectives, self.start)
            self.method, self.step_size = sums.method, sums.schedule
        if self._checks is not None and self.layout.checks_gradient(len(self.start)):
            self._checks.safe_step = safe_step(self.method, self.step_size)

    @property
    def built_in(self) -> PooledProblem:
        """The problem, for the keys that a model of the user does not have."""
        assert isinstance(self.problem, PooledProblem)
        return self.problem

    def _curvature(self) -> float:
        objective, start = self.built_in.objective, self.start
        if self.layout.method.exchange != "gossip":
            decoded = [self.layout.decoded(worker, local) for worker, local in enumerate(self.local_objectives)]

            def mean(v: Array) -> Array:
                return np.asarray(np.mean([local.hessian_product(start, v) for local in decoded], axis=0))

            return synchronous_curvature(self.config, mean, objective.n_params, objective.quadratic)
        return float(StackedGradients(self.local_objectives).curvatures(at=start).max())

    def _weigh(self, worker: int, completion_rates: Array, own: float, heard: float) -> Array:
        """Return (N/M) a_ik of a worker's shards; see `StackedAdaptiveWeights`."""
        holders, kind = self._co_holders[worker], self.config.method.weights
        weights = np.asarray(encoding.KINDS[kind](holders, np.maximum(completion_rates, 1e-300))[worker])
        weights = heard * np.minimum(weights, 100.0)
        if self.config.method.learning_rate is None and weights.size:
            # An automatic learning rate is stable for the weights without late workers, and little beyond.
            growth = max(2.0 / self.config.method.learning_rate_scale, 1.0) / own
            max_sum = growth * float((1.0 / holders.replication).sum())
            weights *= min(1.0, max_sum / float(weights.sum()))
        return np.asarray(weights * (self.layout.n_workers / self.layout.placement.n_shards))

    @functools.cached_property
    def _co_holders(self) -> list[Placement]:
        """For each worker, the placement of only those shards that it holds."""
        return [Placement(self.layout.placement.held[:, row]) for row in self.layout.placement.held]

    def evaluate(self, stacked_params: Array, is_sampled: bool = False) -> dict[str, float | None]:
        """Return the columns of a history that measure parameters of shape (n_workers, n_params)."""
        problem, record, mean = self.problem, self.config.record, stacked_params.mean(axis=0)
        found = {
            "loss": problem.loss(mean, is_sampled) if isinstance(problem, OwnProblem) else problem.loss(mean),
            "consensus_distance": metrics.consensus_distance(stacked_params),
            **history_columns.of_test_rows(*self._test_sums(mean)),
        }
        if not (record.rank_loss or record.rank_scores):
            return found
        sums = np.zeros((len(stacked_params), 4))
        for own, params in zip(sums, stacked_params, strict=True):
            own[0] = problem.loss(params) if record.rank_loss else 0.0
            own[1:] = self._test_sums(params) if record.rank_scores else 0.0
        return found | history_columns.of_ranks(sums, record)

    def _test_sums(self, params: Array) -> tuple[float, float, float]:
        if isinstance(self.problem, OwnProblem):
            return self.problem.test_sums(params)
        score = self.problem.score(params)
        return (0.0, 0.0, np.nan) if score is None else (score, 1.0, np.nan)

    def has_settled(self, round_: int, stacked_params: Array) -> bool:
        """Return whether gossip with a tolerance ends in this round. As on MPI, a missing worker delays the check."""
        if self._checks is None or not self._checks.is_due(round_) or len(stacked_params) < self.layout.n_workers:
            return False
        first = np.zeros_like(self.start)
        if self.preconditioner_set_up is not None and not self.start.any():
            first = self.preconditioner_set_up.method.matrix.constant
        mean = stacked_params.mean(axis=0)
        loss, first_loss = self.problem.loss(mean), self.problem.loss(first)
        if self._checks.safe_step is not None:
            self._checks.note_gradient(mean, self.built_in.gradient(mean))
        return self._checks.has_settled(round_, loss, first_loss) and not self._checks.is_far(first_loss)

    def saved(self) -> dict[str, Any]:
        """Return the keys of a checkpoint that every simulator has from this object."""
        checks = None if self._checks is None else replace(self._checks, safe_step=None)
        return {"sum_bytes": self._sent_bytes, "loss_checks": checks}

    def resume(self, saved: dict[str, Any]) -> None:
        """Take over what `saved` returned, as far as a checkpoint has it."""
        self._sent_bytes = saved.get("sum_bytes", [])
        if self._checks is not None and (checks := saved.get("loss_checks")) is not None:
            self._checks = replace(checks, safe_step=self._checks.safe_step)

    def judged(self, outcome: Outcome, needs_error: bool = True) -> Outcome:
        """Return the outcome with the facts of its model: optimum, log loss, warnings, and the error of gossip."""
        if isinstance(self.problem, OwnProblem):
            return self.problem.described(outcome)
        outcome = replace(
            outcome,
            gradient_dissimilarity=self.gradient_dissimilarity(),
            preparation=self.problem.preparation,
            test_baseline=self.problem.objective.test_baseline,
            sites=self.problem.sites,
        )
        needs_error &= family_of(self.config.method.kind).estimates_error
        if needs_error or self.config.record.optimum:
            ended = Ended(outcome.params, outcome.history[-1]["loss"], outcome.first_loss, bool(self.start.any()))
            tolerance = gossip_tolerance(self.config) or DEFAULT_TOLERANCE if needs_error else None
            problem, sums = self.problem.whole(), self.preconditioner_set_up
            if tolerance and sums is not None and ends_in_two_sums(self.config, self.problem.train.n_rows):
                has_settled = outcome.stopped_by == "tolerance"
                found = estimate(problem, [0], lambda own: own, sums.method.matrix, ended, tolerance, has_settled)
            else:
                found = assess(problem, in_one_piece, ended, tolerance, self.config.record.optimum)
            outcome = judged(self.config, outcome, found)
        objective, test = self.problem.objective, self.problem.test
        if outcome.test_score is not None and not objective.is_regression:
            final = self.problem.preparation.final_params(outcome.params, objective.n_outputs)
            scores = in_one_piece(Computation("scores", lambda: scores_of(objective, lambda _: test, final)))
            outcome = replace(outcome, test_log_loss=scores.log_loss(objective))
        return replace(outcome, warning=explained(outcome.warning, outcome.preparation))

    def gradient_dissimilarity(self) -> float | None:
        """Return how much the shards' gradients at 0 differ; None if the method does not depend on it."""
        return self.built_in.gradient_dissimilarity() if isinstance(self.method, Method) else None

    def bytes_sent(self, round_: int) -> int:
        """Return the number of bytes that all workers have sent before a round, headers included."""
        in_rounds = (
            sum(self._sent_bytes[:round_]) if self._sent_bytes else self.layout.n_messages(round_) * self._message_bytes
        )
        sums = self.preconditioner_set_up
        return in_rounds + (sums.bytes_sent if sums is not None and round_ else 0)

    @functools.cached_property
    def _message_bytes(self) -> int:
        size = self.layout.message_size(self.layout.context(0, self.local_objectives[0]))
        return (size + self.layout.header_size) * int(np.dtype(self.layout.method.number_type).itemsize)

    @property
    def contexts(self) -> list[WorkerContext]:
        """The context of every worker for the method."""
        return self.layout.contexts(self.local_objectives, self.problem.n_rows)

    @property
    def mixings(self) -> list[Mixing]:
        """The mixing weights of every worker."""
        return [self.layout.mixing(worker) for worker in range(self.layout.n_workers)]

    def run(
        self, observe: Observe, count: Count = lambda n_shard_gradients: None, continuation: Continuation | None = None
    ) -> Array:
        """Simulate the rounds, on matrices if the method has a matrix form; otherwise as `run_method` does.

        Parameters and result are those of `goco_mpi.simulate.matrix_rounds.simulate`.
        """
        continuation = continuation or Continuation()
        stored = continuation.stored  # a matrix form only begins in round 0, or with its own state
        step = self._matrix_form() if continuation.round == 0 or (stored is not None and stored.is_stacked) else None
        if step is None:
            return self.run_method(observe, count, continuation)
        return simulate(
            step,
            self.local_objectives,
            staged(self.config, self.step_size),
            self.layout.stragglers.scripted(),
            self.config.rounds,
            late=self.config.method.late_gradients,
            batch=batch(self.config),
            observe=observe,
            count=count,
            continuation=continuation,
        )

    def run_method(
        self, observe: Observe, count: Count = lambda n_shard_gradients: None, continuation: Continuation | None = None
    ) -> Array:
        """Simulate the rounds with the method itself, one worker after the other. It is slower, and works for all."""
        exact = {"standby": self._run_sums, "models": self._run_exact_goco}
        return exact.get(self.method.exchange, self._run_in_lockstep)(observe, count, continuation or Continuation())

    def _run_in_lockstep(self, observe: Observe, count: Count, continuation: Continuation) -> Array:
        return run_in_lockstep(
            self.method,
            self.contexts,
            self.mixings,
            staged(self.config, self.step_size),
            self.layout.stragglers.scripted(),
            self.config.rounds,
            self.start,
            late=self.config.method.late_gradients,
            batch=batch(self.config),
            observe=observe,
            count=count,
            continuation=continuation,
        )

    def solver(self, continuation: Continuation) -> SolverRun:
        """Return the solver of exact sums, in the round in which it begins."""
        run: SolverRun = self.method.start(continuation.start(self.start), self.contexts[0])
        continuation.follow_solver(run, self.layout.piece_holders)
        return run

    def _run_sums(self, observe: Observe, count: Count, continuation: Continuation) -> Array:
        """Run the solver in this process, with one exact sum per round and without delays."""
        run, holders = self.solver(continuation), self.layout.piece_holders
        for t in itertools.count(continuation.round):
            stacked_params, self.end_reason = np.tile(run.params, (holders.n_ranks, 1)), run.end_reason()
            if not observe(t, stacked_params.copy()) or self.end_reason is not None or t >= self.config.rounds:
                break
            if run.next_sum.work == 1.0:
                count(holders.n_pieces)
            run.end_round(total := holders.total(run.term))
            self._sent_bytes.append(bytes_of_round(total, holders))
            if has_diverged(run.params):
                raise divergence(t, None)
        return np.asarray(stacked_params)

    def _run_exact_goco(self, observe: Observe, count: Count, continuation: Continuation) -> Array:
        def ended(best: ExactState) -> None:
            self.end_reason, self.warning = best.end_reason, best.warning

        workers = ExactGocoLockstep(cast("ExactGocoLayout", self.layout), self.contexts, self.start, continuation)
        return workers.run(self.config.rounds, observe, count, ended)

    def _matrix_form(self) -> StackedMethod | None:
        """Return the matrix form of the method, ready for round 0; None if it has no such form."""
        options = self.config.method
        if self.config.model.is_own or "momentum_of" in self.method.in_effect:
            return None
        if matrix_form(options.kind) is None or options.preconditioned or options.average or self.start.any():
            return None
        if self.layout.topology.changing is not None or (age_grows(options) and self.layout.stragglers.lossy):
            return None
        matrix, stragglers = self.layout.mixing_matrix, self.layout.stragglers.scripted()
        if self.layout.takes_over and LONG_GAP * stragglers.completion_rates().min() < 1.0:
            return None  # the replicas take over from a very slow worker
        method = stacked_method(self.local_objectives, matrix, stragglers, options)
        is_calm = not stragglers.lossy and stragglers.completion_rates().min() == 1.0  # all observed rates stay 1
        if options.rates == "stated" or is_calm:
            return method
        links = links_of(matrix, stragglers, options)
        return StackedAdaptiveWeights(method, links, str(options.rates), self._weigh, self.method.restarts)


def simulate_experiment(
    config: RunConfig,
    n_workers: int,
    progress: Callable[[int], None] = lambda round_: None,
    checkpoints: Checkpoints | None = None,
) -> Outcome:
    """Run an experiment on ``n_workers`` simulated workers. With ``checkpoints`` it is saved, and may resume.

    Raises
    ------
    InputError
        If config, data and number of workers do not fit.
    RunError
        If the run diverged.
    """
    if config.inject.freezes:
        raise InputError("inject.freezes needs simulated time or real ranks. Add --time, or mode = 'time' in a sweep.")
    simulation = Simulation(config, n_workers)
    checkpoints = checkpoints or Checkpoints()
    simulation.resume(saved := checkpoints.begin(simulation.problem))
    history = saved.get("history", [])
    last_round = checkpoints.continuation.round
    shard_gradients: int = saved.get("shard_gradients", 0)
    has_settled: bool = saved.get("has_settled", False)

    def count(n_shard_gradients: int) -> None:
        nonlocal shard_gradients
        shard_gradients += n_shard_gradients

    def add_row(round_: int, stacked_params: Array, is_last: bool) -> None:
        history.append(
            {
                "round": round_,
                "wall_s": None,
                **simulation.evaluate(stacked_params, is_sampled=round_ > 0 and not is_last),
                "bytes_sent": simulation.bytes_sent(round_) / n_workers,
                "shard_gradients": shard_gradients / n_workers,
            }
        )

    def content(stacked_params: Array) -> dict[str, Any]:
        counts = {"shard_gradients": shard_gradients, "has_settled": has_settled}
        return {"params": stacked_params.mean(axis=0), "history": plain_rows(history), **counts, **simulation.saved()}

    def observe(round_: int, stacked_params: Array) -> bool:
        nonlocal last_round, has_settled
        progress(round_)
        if round_ > last_round:  # a checkpoint has the check of its round, but not the row
            has_settled = simulation.has_settled(round_, stacked_params)
        last_round = round_
        is_last = has_settled or simulation.end_reason is not None or round_ >= config.rounds
        checkpoints.offer(round_, lambda: content(stacked_params), is_last)
        if round_ % config.record.every == 0:
            add_row(round_, stacked_params, is_last)
        return not has_settled

    with checkpoints.during_rounds():
        stacked_params = simulation.run(observe, count, checkpoints.continuation)
    if last_round % config.record.every:
        add_row(last_round, stacked_params, is_last=True)
    outcome = Outcome(
        history=history,
        ranks=[
            {"rank": worker, "rounds": last_round, "rows": local.n_rows}
            for worker, local in enumerate(simulation.local_objectives)
        ],
        stacked_params=stacked_params,
        step_size=simulation.step_size(0),
        wall_s=None,
        loss_optimum=None,
        stopped_by=simulation.end_reason or ("tolerance" if has_settled else "rounds"),
        warning=simulation.warning,
        holders=simulation.layout.listed_holders(),
        in_effect=simulation.layout.in_effect(),
        first_params=simulation.start if simulation.start.any() else None,
    )
    return simulation.judged(with_bias(simulation.layout, outcome, of_script(simulation.layout, last_round)))
