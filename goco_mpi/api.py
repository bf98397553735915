"""The functions for Python programs.

`train` runs an experiment, and `minimize` a custom objective.
"""

import contextlib
import sys
import time
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Protocol

from goco_mpi.errors import InputError
from goco_mpi.record.result import Result, after_loss, read_result, result_of

if TYPE_CHECKING:
    import numpy as np
    from mpi4py import MPI
    from numpy.typing import NDArray

    from goco_mpi.config.layout import Layout
    from goco_mpi.config.schema import RunConfig
    from goco_mpi.core.custom_objective import ShardObjective
    from goco_mpi.core.local_objective import LocalObjective
    from goco_mpi.mpi.session import Session
    from goco_mpi.mpi.stop.signals import StopSignals
    from goco_mpi.mpi.stop.stop_requests import StopRequests
    from goco_mpi.protocol.observer import Observer
    from goco_mpi.record.outcome import Outcome
    from goco_mpi.run.run_files import RunDirectory

__all__ = ["Callback", "Result", "minimize", "train"]


class Callback(Protocol):
    """A function that is called on each rank after each of its rounds."""

    def __call__(self, round_: int, x: "NDArray[np.float64]") -> object:
        """Take the number of the next round and this rank's parameters, which must not be stored or changed.

        Raise StopIteration to stop the run on all ranks.
        """


def train(
    config: "RunConfig | Mapping[str, Any] | str | Path",
    *,
    model: object = None,
    overrides: Sequence[str] = (),
    comm: "MPI.Intracomm | None" = None,
    ranks: int | None = None,
    callback: Callback | None = None,
    observers: "Sequence[Observer]" = (),
    out: str | Path | None = None,
    force: bool = False,
    resume: bool = False,
    warm_start: str | Path | None = None,
    verbose: bool = False,
    ends_process: bool = False,
) -> Result:
    """Run an experiment on all ranks of a communicator. Collective.

    Parameters
    ----------
    config : RunConfig, mapping or path
        The experiment: the result of `read_config` or `parse_config`, its tables, or its TOML file. The run decides
        the keys that it leaves open, and prints these decisions.
    model : object, or callable (seed) -> object, optional
        A model of your own, such as a `goco_mpi.torch.Classifier`, in place of ``model.kind``. It must be the same on
        all ranks. The module of an object has the result afterwards.
    overrides : sequence of str
        Changes to an experiment file, such as ``"method.kind=dgd"``.
    comm : MPI.Intracomm, optional
        Default: all ranks of the job.
    ranks : int, optional
        Number of ranks to check: on any other number the run does not start.
    callback : callable (round, x) -> None, optional
        Called on each rank after each of its rounds. Raise StopIteration in it to stop the run on all ranks.
    observers : sequence of Observer
        Called at fixed points of this rank's rounds (`goco_mpi.protocol.observer`).
    out : path, optional
        Run directory to write, for ``goco report`` and ``goco replay``. During the run ``goco watch`` can follow it,
        and a file with this name and the suffix ``.stop`` stops it. A second job with the same directory is refused.
    force : bool
        Whether to replace an earlier run in ``out``.
    resume : bool
        Whether to resume from the newest checkpoint of ``out``. Without a checkpoint the run starts from the beginning.
        If the run is finished already, its result is returned. Other rows than those of that run are refused.
    warm_start : path, optional
        Run directory whose mean parameters are the first ones. It may have another number of ranks.
    verbose : bool
        Whether to print on standard error in which round the run resumes, and which keys of the file the overrides made
        useless.
    ends_process : bool
        Whether the process ends after this call. Signals that ask to stop are then ignored after the run.

    Returns
    -------
    Result

    Raises
    ------
    InputError
        If config, data and number of ranks do not fit; on every rank.
    RunError
        If the run diverged, on every rank, or the record cannot be written.
    SystemExit
        If a signal without a handler has stopped an earlier call, unless this call resumes that run.

    Examples
    --------
    >>> train({"data": {"source": "breast_cancer"}}).success
    True
    """
    began_s = time.perf_counter()
    with _run_session(comm, ranks, ends_process, out, resume) as (session, signals), _using(model) as keep:
        from goco_mpi.config.notices import graph_notices
        from goco_mpi.config.program_input import check_out_given, config_of
        from goco_mpi.data.decisions import needs_rows
        from goco_mpi.data.tasks import notify
        from goco_mpi.mpi.membership.own_signs import own
        from goco_mpi.mpi.stop.stop_requests import stop_file
        from goco_mpi.protocol.observer import CallAfterRound
        from goco_mpi.record.own_files import check_new_output
        from goco_mpi.run.checkpoint.job_experiment import decisions_of_job, experiment_of_job
        from goco_mpi.run.run_files import RunDirectory
        from goco_mpi.run.setup import Control
        from goco_mpi.run.training import train_experiment

        memory = session.size * session.rank_memory()
        resumed = Path(out) if out is not None and resume else None

        def read() -> "RunConfig":
            given = config_of(config, overrides, verbose, model)
            check_out_given(given, out, resume)
            if out is not None and needs_rows(given):
                check_new_output(Path(out))
            return given

        def complete() -> "RunConfig":
            found = experiment_of_job(decisions.config, session.hosts, memory, resumed, verbose)
            table = config.get("topology") if isinstance(config, Mapping) else None
            for notice in decisions.notices:
                notify(notice)
            for notice in graph_notices(found, session.size, table) if verbose or not ends_process else ():
                print(f"goco: {notice}", file=sys.stderr, flush=True)
            return found

        # One rank reads the experiment, as other nodes may not have access to the file.
        decisions = decisions_of_job(session, read, resumed)
        resolved = session.from_root(complete)
        own.use_files(resolved.data.source, out)
        requests = _obey_limits(session, resolved, signals, None if out is None else stop_file(Path(out)))
        warm = None if warm_start is None else Path(warm_start)
        observers = [*observers, *([] if callback is None else [CallAfterRound(callback)])]
        if out is None:
            shared = _SharedResult(session, signals, resolved)
            train_experiment(session, resolved, Control(observers, requests, publish=shared.publish), warm)
            return keep(shared.result)
        with contextlib.closing(RunDirectory(session, Path(out), force, resume)) as directory:
            resume_point = directory.prepare(resolved, verbose)
            if resume_point.is_finished:
                signals.share(session)
                finished = session.from_root(lambda: read_result(directory.path))
                return keep(replace(finished, absent={}, record=finished.record if session.root else None))
            shared = _SharedResult(session, signals, resolved, directory)
            save_first = partial(directory.save_first, resolved, verbose)
            with directory.running() as writer:
                control = Control([*observers, writer], requests, resume_point, save_first, shared.publish, began_s)
                train_experiment(session, resolved, control, warm)
            return keep(shared.result)


def minimize(
    objective: "ShardObjective",
    x0: "NDArray[np.float64]",
    *,
    shards: Sequence[Any],
    placement: str | Mapping[str, Any] | None = None,
    topology: str | Mapping[str, Any] | None = None,
    comm: "MPI.Intracomm | None" = None,
    callback: Callback | None = None,
    **tables: Any,
) -> Result:
    """Minimise F(x) = (1/M) sum_k f(x, shard_k) over M shards, without waiting for slow ranks. Collective.

    Parameters
    ----------
    objective : object
        Has a method ``loss(x, shard)``, which returns f, and a method ``gradient(x, shard, out=...)``, which writes the
        gradient of f into ``out`` or returns it. Each rank calls them for its own shards.
    x0 : ndarray of shape (n_params,)
        First parameters; the same on every rank.
    shards : sequence of length M
        Any objects. A rank only accesses the shards that it holds, so that the sequence can load them when needed.
    placement, topology : str or mapping
        The kind, or the whole table of an experiment file, for gossip. By default every shard is on two ranks.
        ``topology`` may also be a mixing matrix: an array, or a networkx graph with weights.
    comm : MPI.Intracomm, optional
        Default: all ranks of the job.
    callback : callable (round, x) -> None, optional
        Called on each rank after each of its rounds. Raise StopIteration in it to stop the run on all ranks.
    **tables
        ``rounds``, ``seed``, ``method``, ``stop``, ``inject`` and ``record`` as in an experiment file. Values may be
        numpy's scalars and arrays. Of ``record``, only ``every`` has an effect.

    Returns
    -------
    Result

    Raises
    ------
    InputError
        If an argument is invalid; on every rank.
    RunError
        If the run diverged, or ranks have different arguments; on every rank.
    SystemExit
        If a signal without a handler has stopped an earlier call.

    Notes
    -----
    The default method is L-BFGS on exact sums. It ends at a point where the gradient is 0, which is the minimum if F is
    convex. With ``topology``, ``placement`` or an option such as ``method={"learning_rate": 0.1}`` it
    is gossip (``goco``).

    The default learning rate of gossip is the inverse of the objective's curvature at ``x0``. Choose a learning rate if
    the curvature is larger elsewhere, such as ``method={"learning_rate": 0.1}``. Gradients may be random.

    Examples
    --------
    >>> import numpy as np
    >>> class Distance:
    ...     def loss(self, x, shard):
    ...         return 0.5 * np.sum((x - shard) ** 2)
    ...     def gradient(self, x, shard, out):
    ...         np.subtract(x, shard, out=out)
    >>> shards = [np.array([0.0, 1.0]), np.array([2.0, 3.0])]
    >>> minimize(Distance(), np.zeros(2), shards=shards).x.round(6).tolist()
    [1.0, 2.0]
    """
    with _run_session(comm) as (session, signals):
        from goco_mpi.config.compatibility import with_hosts
        from goco_mpi.config.layout import lay_out
        from goco_mpi.config.notices import graph_notices, records_without_effect
        from goco_mpi.protocol.observer import CallAfterRound
        from goco_mpi.run.setup import Control, RankInput
        from goco_mpi.run.training import graph_of, minimize_problem

        config, start = session.on_all_ranks(
            lambda: _check_arguments(objective, x0, shards, placement, topology, tables)
        )
        requests = _obey_limits(session, config, signals, None)
        notices = records_without_effect(config.record) + graph_notices(config, session.size, topology)
        for notice in notices if session.root else ():
            print(f"goco: {notice}", file=sys.stderr, flush=True)
        layout = session.on_all_ranks(lambda: lay_out(with_hosts(config, session.hosts), session.size))
        session.check_identical("minimize's arguments, or x0,", layout.fingerprint() ^ zlib.crc32(start.tobytes()))
        session.warn_of_hosts(layout.hosts_notice)
        local = session.on_all_ranks(lambda: _custom_objective(objective, start, shards, layout, session.rank))
        observers = [] if callback is None else [CallAfterRound(callback)]
        shared = _SharedResult(session, signals, config, needs_goal=True)
        with graph_of(session, layout) as graph:
            control = Control(observers, requests, publish=shared.publish)
            minimize_problem(session, RankInput(layout, local, start, graph=graph), control)
        return shared.result


def _using(model: object) -> "contextlib.AbstractContextManager[Callable[[Result], Result]]":
    """Return the context of `given_model`. Most runs have no such model, and do not import that."""
    if model is None:
        return contextlib.nullcontext(lambda result: result)
    from goco_mpi.data.own_model.model_file import given_model

    return given_model(model)


@contextlib.contextmanager
def _run_session(
    comm: "MPI.Intracomm | None",
    ranks: int | None = None,
    ends_process: bool = False,
    out: str | Path | None = None,
    resume: bool = False,
) -> "Iterator[tuple[Session, StopSignals]]":
    """Yield the session of a run, in which a thread answers for a busy rank, and the signals that stop it."""
    from goco_mpi.mpi.membership import exit_hooks
    from goco_mpi.mpi.membership.own_signs import own
    from goco_mpi.mpi.membership.presence import answers  # it sets BLAS threads before numpy loads
    from goco_mpi.mpi.session import Session
    from goco_mpi.mpi.stop.signals import StopSignals, exit_after_signal

    exit_after_signal(out if resume else None)
    answers.is_command = exit_hooks.is_command()
    with StopSignals(ends_process, out) as signals, Session(comm, expected_ranks=ranks) as session:
        session.members.presence.stop_request = lambda: signals.received
        answers.set_turn(True)
        try:
            with own.in_package():
                yield session, signals
        finally:
            answers.set_turn(session.members.presence.meets_at_exit)


def _obey_limits(
    session: "Session", config: "RunConfig", signals: "StopSignals", stop_file: Path | None
) -> "StopRequests":
    """Let all waits of a run follow ``[stop]``; return the requests."""
    from goco_mpi.mpi.membership import exit_hooks
    from goco_mpi.mpi.membership.presence import answers
    from goco_mpi.mpi.membership.waiting import limit_of_environment
    from goco_mpi.mpi.stop.stop_requests import StopRequests
    from goco_mpi.protocol.membership.limits import Phase, of_run

    presence, stop = session.members.presence, config.stop
    requests = StopRequests(session.rank, session.size, signals, stop_file, stop.margin_s)
    limits = of_run(limit_of_environment(), answers.are_possible, stop.shutdown_s, stop.sum_wait_s)
    presence.meets_at_exit = exit_hooks.is_command()
    if not exit_hooks.is_command():  # the program goes on after the run
        del limits[Phase.EXIT]
    presence.limits |= limits
    presence.stop_request = lambda: requests.pending(time.perf_counter())
    return requests


def _check_arguments(
    objective: "ShardObjective",
    x0: "NDArray[np.float64]",
    shards: Sequence[Any],
    placement: str | Mapping[str, Any] | None,
    topology: str | Mapping[str, Any] | None,
    tables: Mapping[str, Any],
) -> "tuple[RunConfig, NDArray[np.float64]]":
    """Check the arguments of `minimize`; return the experiment and the first parameters."""
    from goco_mpi.config.program_input import config_of

    start = _start_vector(x0)
    for name in ("loss", "gradient"):
        if not callable(getattr(objective, name, None)):
            raise InputError(f"objective must have a method {name}(x, shard, ...). Got {objective!r}.")
    for name in ("data", "model", "path"):
        if name in tables:
            raise InputError(f"minimize takes no table {name!r}. Use objective and shards instead.")
    if not (hasattr(shards, "__len__") and hasattr(shards, "__getitem__")):
        raise InputError(f"shards must be a sequence, such as a list. Got a {type(shards).__name__}.")
    raw = {**tables, "data": {"shards": len(shards)}, "model": {"refit": False, "search": False}}
    for name, value in (("placement", placement), ("topology", topology)):
        if value is not None:
            raw[name] = _table(name, value)
    resolved = config_of(raw)
    if resolved.checkpoint.every is not None or resolved.checkpoint.every_s is not None:
        raise InputError(
            "Checkpoints need a run directory, which minimize lacks. Leave out [checkpoint], or use "
            "train(..., out=...) with model.kind = 'FILE.py:FUNCTION'."
        )
    return resolved, start


def _table(name: str, value: str | Mapping[str, Any]) -> dict[str, Any]:
    from goco_mpi.config.schema import builtin
    from goco_mpi.config.size_limits import check_nesting

    check_nesting(name, value)
    if isinstance(builtin(value), str):
        return {"kind": value}
    if name == "topology" and (hasattr(value, "shape") or hasattr(value, "edges")):
        return {"kind": "matrix", "matrix": value}
    if not isinstance(value, Mapping):
        raise InputError(f"{name} must be a kind or a table, such as {{'kind': ...}}. Got {value!r}.")
    return dict(value)


def _start_vector(x0: "NDArray[np.float64]") -> "NDArray[np.float64]":
    import numpy as np

    try:
        start = np.array(x0, dtype=np.float64)
    except TypeError, ValueError:
        raise InputError(f"x0 must be a vector of numbers. Got {x0!r}.") from None
    if start.ndim != 1 or not start.size or not np.isfinite(start).all():
        raise InputError(f"x0 must be a vector with at least one finite number. Got an array of shape {start.shape}.")
    return start


def _custom_objective(
    objective: "ShardObjective", start: "NDArray[np.float64]", shards: Sequence[Any], layout: "Layout", rank: int
) -> "LocalObjective":
    import numpy as np

    from goco_mpi.core.custom_objective import CustomObjective

    held = layout.placement.shards_of(rank)
    own_shards = [shards[k] for k in held]
    weights = layout.weights_of(rank)[held] * layout.n_workers / len(shards)
    owned = np.isin(held, layout.placement.owned_by(rank)) / len(shards)
    if layout.config.method.batch_size is not None:
        raise InputError(
            "method.batch_size needs a built-in model, as the shards of an objective of your own have no rows to draw. "
            "Leave it out, or use train with model.kind = 'FILE.py:FUNCTION'."
        )
    return CustomObjective(objective, len(start), own_shards, weights, owned)


class _SharedResult:
    """Gives every rank the ``result`` of a run, after writing its ``directory`` if it has one."""

    result: Result

    def __init__(
        self,
        session: "Session",
        signals: "StopSignals",
        config: "RunConfig",
        directory: "RunDirectory | None" = None,
        needs_goal: bool = False,
    ) -> None:
        self._session, self._signals, self._config, self._directory = session, signals, config, directory
        self._needs_goal = needs_goal
        self._first: Result | None = None

    def publish(self, outcome: "Outcome | None") -> None:
        """Take the outcome, which only the root has. Collective; it is repeated if ranks are lost meanwhile."""
        from goco_mpi.run.stacked_params import writable

        config, out = self._config, None if self._directory is None else self._directory.path
        recorded = None if self._directory is None else self._directory.write(config, outcome)
        of_root: dict[str, Any] = {}

        def result() -> Result:
            assert outcome is not None
            final, record = (outcome, None) if recorded is None else recorded()
            of_root.update(stacked_params=writable(final.stacked_params, out), record=record)
            if final.lost is not None and record is None and self._first is not None:
                return after_loss(self._first, final)
            return result_of(config, final, record, self._needs_goal)

        shared = self._session.from_root(result)
        self._first, self.result = self._first or shared, replace(shared, **of_root)
        self._signals.share(self._session)
