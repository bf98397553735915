"""A fit with a directory: checkpoints, the status for ``goco watch``, and the record for ``goco report``.

All ranks go through the same iterations, so that rank 0 alone reads and writes its state. They only meet at
the start and at the end.
"""

from __future__ import annotations

import contextlib
import socket
import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_input import FitInput, settings_of
from goco_mpi.estimators.fit_progress import FitProgress, FitState, T
from goco_mpi.estimators.same_rows import fingerprint, sketch
from goco_mpi.linear import checksums
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.paths.plan import PathPlan
from goco_mpi.linear.paths.search import PathState
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.solvers.retired import Retired, start_of_fit
from goco_mpi.linear.solvers.start import Start
from goco_mpi.linear.solvers.state import InterimResult, Watch
from goco_mpi.mpi.output import Check, OutputDirectory
from goco_mpi.pieces.sums import Computation
from goco_mpi.pieces.terms import Term
from goco_mpi.record import fit_directory
from goco_mpi.record.fit_directory import FitRecord, RankWork
from goco_mpi.record.flatten import flatten

MIN_PERIOD_S = 1.0
PERIOD_PER_WRITE = 20.0
"""Time between two checkpoints, relative to the time that writing one takes."""
CHANGEABLE = ("max_iter", "out", "warm_start")
"""Parameters that may change before a fit continues."""


class FitRun(FitProgress):
    """Follows a fit, and continues the one in ``model.out``. Collective.

    Raises
    ------
    InputError
        On all ranks, if the directory cannot be written, has anything but this fit, or is in use by another job.
    """

    def __init__(
        self, model: Any, data: FitInput, losses: Sequence[LinearLoss], max_rounds: int, path: PathPlan | None
    ) -> None:
        ranks, n_ranks = data.ranks, data.ranks.size
        super().__init__(data, bool(model.verbose), path)
        self._out, self._preparation = Path(model.out), data.preparation
        self._work = RankWork(socket.gethostname(), threads.count())
        self._directory = OutputDirectory(ranks, self._work.host, self._out, "out =")
        n_rows, checksum, pattern = data.total(
            "checksum", lambda rows, piece: [rows.n_rows, fingerprint(rows, piece), checksums.of_pattern(rows.features)]
        )
        row_sums, squared_rounding = data.total("sketch", sketch)
        settings = settings_of(model) | {"standardize": repr(losses[0].scales is not None)}  # a source may ask for it
        settings |= (
            {} if path is None else {"cv": repr(path.folds) + f" by {path.held_out_by}" * bool(path.held_out_by)}
        )
        self._record = FitRecord(
            estimator=type(model).__name__,
            parameters={name: text for name, text in settings.items() if name not in CHANGEABLE},
            n_ranks=n_ranks,
            n_rows=round(n_rows),
            n_features=data.n_features,
            checksum=round(checksum),
            kind=losses[0].kind,
            options=losses[0].options,
            intercept=bool(model.fit_intercept),
            sketch=row_sums.tolist(),
            pattern=round(pattern),
            table_rules=data.table_rules,
        )

        def begin() -> Any:
            if saved := fit_directory.begin(self._out, self._record, np.sqrt(squared_rounding)):
                has_same_bits = fit_directory.read(self._out).checksum == self._record.checksum
                saved = {target: _continued(one, has_same_bits) for target, one in saved[0].items()}, *saved[1:]
                self.states, self.history = saved[:2]
            self._directory.describe_job(
                method="goco_exact" if model.solver == "goco" else "lbfgs",
                rounds=max_rounds * (len(losses) + (0 if path is None else path.n_fits)),
                first_rounds=[self.n_iterations] * n_ranks,
            )
            return saved

        if saved := self._directory.open(begin, any_error=True):
            self.states, self.history, earlier_s = saved
            self._begin_s -= earlier_s
        self._computation: Computation[Any] | None = None
        self._due_s, self._asked_s, self._earlier_wait_s = 0.0, 0.0, ranks.wait_s
        self._writer: threading.Thread | None = None
        self._has_warned = False
        self._directory.status.start(**self._numbers())

    def __exit__(self, *error: object) -> None:
        self._await_writer()
        self._directory.close()  # also after `finish`: only now can other nodes see the model
        super().__exit__(*error)

    def _run(self, computation: Computation[T]) -> T:
        """Run a computation, and count this rank's pieces and seconds in it."""
        work, own = self._work, self._ranks.holders.own(self._ranks.rank)
        counted_until_s, lock = 0.0, threading.Lock()

        def timed(piece: int) -> Term:
            nonlocal counted_until_s
            began_s = time.perf_counter()
            value = computation.term(piece)
            with lock:  # threads compute several pieces at once
                began_s, counted_until_s = max(began_s, counted_until_s), time.perf_counter()
                work.compute_s += counted_until_s - began_s
                work.own_pieces += piece in own
                work.standby_pieces += piece not in own
            return value

        self._computation = computation
        return self._data.run(computation, timed)

    def watch(self, target: int) -> Watch:
        """See `FitProgress`."""
        return replace(super().watch(target), is_due=self._is_due)

    def _is_due(self) -> bool:
        """Return whether the slices of a state are to be joined now. The time for that counts as time for writing."""
        self._asked_s = self.seconds
        return bool(self.n_iterations) and self.seconds >= self._due_s

    def observe(self, target: int, solver: InterimResult) -> FitState:
        """See `FitProgress`."""
        state = super().observe(target, solver)
        self._directory.status.update(**self._numbers())
        if self.n_iterations and self.seconds >= self._due_s and solver.can_be_saved:
            joining_s = 0.0 if self.states[target] is solver else self.seconds - self._asked_s
            if self._ranks.rank == 0:
                self._save(self._record, earlier_s=joining_s)
            else:
                self._due_s = self.seconds + max(MIN_PERIOD_S, PERIOD_PER_WRITE * joining_s)
        return state

    def count_work(self, compute_s: float, wait_s: float, n_pieces: int) -> None:
        """See `FitProgress`."""
        self._work.compute_s += compute_s
        self._work.own_pieces += n_pieces
        self._earlier_wait_s -= wait_s

    def final_state(self) -> FitState:
        """Return the state with the solvers of unfinished targets. The rank that writes may have skipped their end."""
        return self.states, self.history

    def finish(self, table: Array, warnings: list[str], preparation: Preparation) -> None:
        """See `FitProgress`. The directory is complete when any rank returns."""
        self._preparation = preparation
        self._directory.status.finish(**self._numbers())
        work = self._ranks.gather(self._work)
        if self._ranks.rank == 0:
            # A fit that had ended before keeps its account of the work.
            earlier = fit_directory.read(self._out) if not any(rank.own_pieces for rank in work) else self._record
            self._save(earlier if earlier.ranks else replace(earlier, ranks=work, warnings=warnings), table)
            self._await_writer()
        self._directory.close()  # another rank may begin the next fit in this directory
        self._ranks.gather(None)
        super().finish(table, warnings, preparation)

    def _save(self, record: FitRecord, table: Array | None = None, earlier_s: float = 0.0) -> None:
        """Copy the state, and write it in a thread. A full disk does not end the fit."""
        self._await_writer()
        began_s, self._due_s = self.seconds, np.inf
        record = replace(record, history=list(self.history), wall_s=record.wall_s or began_s)
        record = replace(record, path=None if self.path is None else self.path.summary(self.scores))
        state = flatten((self.states, self.history, record.wall_s))
        model = None if table is None else (table, self._preparation)

        def write() -> None:
            try:
                self._write(record, state, model)
            except OSError as error:
                if table is not None or not self._has_warned:
                    what = "A checkpoint" if table is None else "The model"
                    print(f"{what} cannot be written to {str(self._out)!r}: {error.strerror}.", file=sys.stderr)
                self._has_warned = True
            self._due_s = began_s + max(MIN_PERIOD_S, PERIOD_PER_WRITE * (self.seconds - began_s + earlier_s))

        self._writer = threading.Thread(target=write, name="goco_mpi.checkpoint")
        self._writer.start()

    def _write(self, record: FitRecord, state: Any, model: tuple[Array, Preparation] | None) -> None:
        """Write into the directory. If another job has taken it, write only the model, into a new one."""

        def write(path: Path, check: Check) -> None:
            check()
            path.mkdir(exist_ok=True)
            fit_directory.write(path, record, state, model, check)

        if model is None:
            with contextlib.suppress(ArgumentError):
                write(self._out, self._directory.claim.check)
        elif message := self._directory.save(write, "The model"):
            print(message, file=sys.stderr)

    def _await_writer(self) -> None:
        if self._writer is not None:
            self._writer.join()

    def _numbers(self) -> dict[str, Any]:
        work, holders = self._work, self._ranks.holders
        n_own, n_sums = len(holders.own(self._ranks.rank)), 0 if self._computation is None else self._computation.n_sums
        work.wait_s = self._ranks.wait_s - self._earlier_wait_s
        return {
            "round": self.n_iterations,
            "gradients": (work.own_pieces + work.standby_pieces) / n_own,
            "late": max(n_sums - work.own_pieces // n_own, 0),
            "wait_s": round(work.wait_s, 3),
            **({"loss": self.history[-1][3] / holders.n_ranks} if self.history else {}),
        }


def _continued(state: Any, has_same_bits: bool) -> Any:
    """Return the state from which a target goes on. For rows with other bits, only its parameters are kept."""
    if isinstance(state, Retired):
        return start_of_fit(state)
    if has_same_bits:
        return state
    if isinstance(state, PathState):
        return replace(state, solver=_continued(state.solver, has_same_bits), ending=None)
    if isinstance(state, dict):
        start = Start(state["table"].flatten(), n_passes=state["n_rounds"])
        return (
            start
            if state.get("path") is None
            else replace(PathState.first(start.params()), solver=start, scores=state["path"])
        )
    return Start(state.params(), n_passes=state.n_passes)
