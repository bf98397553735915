"""Run an experiment in simulated time: from a config to an outcome, with `goco_mpi.simulate.timed`."""

import math
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.compatibility import with_rates
from goco_mpi.config.layout import batch
from goco_mpi.config.learning_rates import staged
from goco_mpi.config.schema import RunConfig
from goco_mpi.core.cost_model import CostModel
from goco_mpi.errors import InputError, RunError
from goco_mpi.protocol.attendance import counted, left_out
from goco_mpi.protocol.counters import CumulativeCost
from goco_mpi.record.bias import with_bias
from goco_mpi.record.outcome import Outcome
from goco_mpi.simulate.checkpoint.continuation import plain_rows
from goco_mpi.simulate.checkpoint.simulation_checkpoints import Checkpoints
from goco_mpi.simulate.simulated_rounds import Simulation
from goco_mpi.simulate.timed import Network, Pacing
from goco_mpi.simulate.timed.rank_states import RankStates
from goco_mpi.simulate.traces import read_traces


def cost_model(config: RunConfig, rows_each: float) -> CostModel:
    """Build the cost model of ``[simulate]``.

    Parameters
    ----------
    config : RunConfig
    rows_each : float
        Training rows per worker, on average.

    Raises
    ------
    InputError
        If the trace cannot be read.
    """
    section = config.simulate
    traces, rows = ([], None) if section.trace is None else read_traces(Path(section.trace))
    return CostModel(
        compute_s=section.gradient_s,
        rows=rows_each if rows is None else rows,
        traces=traces,
        overhead_s=section.overhead_s,
        latency_s=section.latency_s,
        bytes_per_s=section.bytes_per_s,
        seed=config.seed,
    )


@dataclass(frozen=True, eq=False)
class TimedOutcome:
    """An outcome, the number of simulated events, and the rounds of all workers before the simulation resumed."""

    outcome: Outcome
    n_events: int
    n_earlier_rounds: int


def simulate_in_time(
    config: RunConfig,
    n_workers: int,
    progress: Callable[[int], None] = lambda round_: None,
    cost: CostModel | None = None,
    measured: bool = False,
    judged: bool = True,
    network: Callable[..., Network] = Network,
    checkpoints: Checkpoints | None = None,
) -> TimedOutcome:
    """Run an experiment on simulated workers in simulated time.

    ``stop.target_loss`` applies to the mean of the parameters, and ends the run on all workers at once.
    ``stop.time_limit_s`` and the checks of ``method.tolerance`` end it at a row of the history. ``stop.gradient_norm``
    is ignored.

    Parameters
    ----------
    config : RunConfig
    n_workers : int
    progress : callable (round) -> None
        Called when half of the workers have reached a round.
    cost : CostModel, optional
        Default: that of ``[simulate]``.
    measured : bool
        Whether the cost was measured in a run of the experiment. It then already includes the artificial delays, which
        only affect the encoding weights.
    judged : bool
        Whether the outcome of gossip gets an estimate of its remaining error.
    network : callable
        Takes the arguments of `Network`. Its ranks may be driven in another way, such as with stalls.
    checkpoints : Checkpoints, optional
        They save the simulation, which may resume from one of them.

    Raises
    ------
    InputError
        If config, data and number of workers do not fit.
    RunError
        If the run diverged, or never ends.
    """
    simulation = Simulation(with_rates(config), n_workers)
    if simulation.layout.method.exchange == "central":
        raise InputError(
            f"--time does not support methods with a master. Got method.kind = '{config.method.kind}'. Leave out "
            "--time, or use mpiexec and goco run."
        )
    stragglers = simulation.layout.stragglers
    if measured:
        stragglers = stragglers.without_seconds()
    if cost is None:
        cost = cost_model(config, simulation.problem.n_rows / n_workers)
    checkpoints = checkpoints or Checkpoints()
    simulation.resume(saved := checkpoints.begin(simulation.problem))
    history, continuation = saved.get("history", []), checkpoints.continuation
    states = RankStates(saved, continuation, checkpoints.needs_last)
    has_settled: bool = saved.get("has_settled", False)
    reason = "rounds"
    sums = simulation.preconditioner_set_up
    set_up_s = 0.0 if sums is None else sums.seconds(stragglers, cost)
    set_up_bytes = 0 if sums is None else sums.bytes_sent // n_workers

    def row(
        round_: int, now: float, stacked_params: Array, spent: CumulativeCost, is_sampled: bool = False
    ) -> dict[str, Any]:
        wall_s, params = (
            (set_up_s + now, stacked_params) if round_ else (now, np.tile(simulation.start, (len(stacked_params), 1)))
        )
        spent = spent._replace(bytes_sent=spent.bytes_sent + set_up_bytes * bool(round_))
        return {"round": round_, "wall_s": wall_s, **simulation.evaluate(params, is_sampled), **spent._asdict()}

    def observe(round_: int, now: float, stacked_params: Array, spent: CumulativeCost) -> bool:
        nonlocal reason, has_settled
        is_new = not history or history[-1]["round"] < round_  # a resumed run judges the last row of its checkpoint
        if is_new:
            progress(round_)
        if round_ < config.rounds:  # the last row is added at the end
            if is_new:
                history.append(row(round_, now, stacked_params, spent, is_sampled=round_ > 0))
            if config.stop.target_loss is not None and history[-1]["loss"] <= config.stop.target_loss:
                reason = "target_loss"
            elif config.stop.time_limit_s is not None and history[-1]["wall_s"] >= config.stop.time_limit_s:
                reason = "time_limit_s"
            elif has_settled := has_settled or (is_new and simulation.has_settled(round_, stacked_params)):
                reason = "tolerance"
        return reason == "rounds"

    def content() -> dict[str, Any]:
        return {"history": plain_rows(history), "has_settled": has_settled, **states.saved(), **simulation.saved()}

    solver = simulation.solver(continuation) if simulation.method.exchange == "standby" else None
    earlier_end = solver.end_reason() if solver is not None and saved else None
    ranks = network(
        simulation.method if solver is None else solver,
        simulation.contexts,
        simulation.mixings,
        staged(config, simulation.step_size),
        stragglers,
        cost,
        Pacing(config.method.late_gradients, config.method.gradient_deadline_s, config.method.message_deadline_s),
        config.rounds if earlier_end is None else continuation.round,
        continuation.start(simulation.start),
        batch=batch(config),
        states=states,
    )
    with checkpoints.during_rounds():
        run = ranks.run(observe, config.record.every, lambda round_: checkpoints.offer(round_, content))
        checkpoints.offer(states.newest_round, content, is_last=True)
    if not math.isfinite(set_up_s + run.wall_s):
        raise RunError("The run never ends: all workers wait for one that never finishes its gradient.")
    last_round = history[-1]["round"] if run.stopped else run.last_round
    reason = run.stop_reason or earlier_end or reason
    if history[-1]["round"] == last_round:
        history.pop()
    ends = [rank["wall_s"] for rank in run.ranks]
    spent = CumulativeCost(*(float(np.mean([rank[name] for rank in run.ranks])) for name in CumulativeCost._fields))
    history.append(row(last_round, float(np.median(ends)), run.stacked_params[counted(run.attendances)], spent))
    outcome = Outcome(
        history=history,
        ranks=[
            {**rank, "wall_s": set_up_s + rank["wall_s"], "rows": local.n_rows}
            | {"bytes_sent": set_up_bytes + rank["bytes_sent"]}
            for rank, local in zip(run.ranks, simulation.local_objectives, strict=True)
        ],
        stacked_params=run.stacked_params,
        step_size=simulation.step_size(0),
        wall_s=set_up_s + run.wall_s,
        loss_optimum=None,
        stopped_by=reason,
        warning=run.warning,
        holders=simulation.layout.listed_holders(),
        in_effect=simulation.layout.in_effect(),
        set_up_s=set_up_s or None,
        left_out=left_out(range(n_workers), run.attendances),
        first_params=simulation.start if simulation.start.any() else None,
    )
    outcome = simulation.judged(with_bias(simulation.layout, outcome, run.given), judged)
    return TimedOutcome(outcome, run.n_events, sum(rank["rounds"] for rank in saved.get("ranks", ())))
