"""A fit with a directory: checkpoints, the status for ``goco watch``, and the record for ``goco report``.

All ranks have the same state, so that rank 0 alone reads and writes it. They only meet at the start and at the end.
"""

from __future__ import annotations

import socket
import sys
import threading
import time
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.core import threads
from goco_mpi.core.preparation import Preparation
from goco_mpi.core.solvers.solver import Solver
from goco_mpi.core.vectors import Array
from goco_mpi.estimators.fit_input import FitInput, settings_of
from goco_mpi.estimators.fit_progress import FitProgress
from goco_mpi.estimators.linear_solver import Task
from goco_mpi.estimators.training_rows import fingerprint
from goco_mpi.mpi.standby.job_sums import Term
from goco_mpi.mpi.status_file import StatusFile
from goco_mpi.record import fit_directory, status_files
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
        On all ranks, if the directory cannot be written or has anything but this fit.
    """

    def __init__(self, model: Any, data: FitInput, tasks: Sequence[Task], max_rounds: int) -> None:
        sums, n_ranks = data.sums, data.sums.holders.n_ranks
        super().__init__(sums, bool(model.verbose))
        self._out, self._preparation = Path(model.out), _preparation(model)
        self._status_directory = status_files.directory_of(self._out)
        self._record = FitRecord(
            estimator=type(model).__name__,
            parameters={name: text for name, text in settings_of(model).items() if name not in CHANGEABLE},
            n_ranks=n_ranks,
            n_rows=round(data.total(lambda rows: rows.n_rows)[0]),
            n_features=int(data.first.features.shape[1]),
            checksum=round(sums(lambda piece: np.array([float(fingerprint(data.piece(piece), piece))]))[0]),
            kind=tasks[0].kind,
            options=tasks[0].options,
            intercept=bool(model.fit_intercept),
        )

        def begin() -> Any:
            saved = fit_directory.begin(self._out, self._record)
            job = {
                "n_ranks": n_ranks,
                "method": "lbfgs",
                "rounds": max_rounds * len(tasks),
                "first_rounds": [len(saved[1]) if saved else 0] * n_ranks,
                "period_s": status_files.period_s(n_ranks),
            }
            status_files.begin(self._status_directory, job)
            return saved

        if saved := sums.gather(sums.agreed(lambda: None if sums.rank else begin()))[0]:
            self.states, self.history, earlier_s = saved
            self._begin_s -= earlier_s
        self._work = RankWork(socket.gethostname(), threads.count())
        self._n_sums, self._due_s = 0, 0.0
        self._writer: threading.Thread | None = None
        self._has_warned = False
        self._status = StatusFile(self._status_directory, sums.rank, n_ranks, self._work.host)
        self._status.start(**self._numbers())

    def __exit__(self, *error: object) -> None:
        self._status.close()
        self._await_writer()
        if self._sums.rank == 0:
            status_files.end(self._status_directory)
        super().__exit__(*error)

    def total(self, term: Term) -> Array:
        """See `FitProgress`."""
        work, own = self._work, self._sums.holders.own(self._sums.rank)

        def timed(piece: int) -> Any:
            began_s = time.perf_counter()
            value = term(piece)
            work.compute_s += time.perf_counter() - began_s
            work.own_pieces += piece in own
            work.standby_pieces += piece not in own
            return value

        before_s = self.seconds - work.compute_s
        total = super().total(timed)
        work.wait_s += self.seconds - work.compute_s - before_s
        self._n_sums += 1
        return total

    def observe(self, target: int, solver: Solver) -> None:
        """See `FitProgress`."""
        super().observe(target, solver)
        self._status.update("running", **self._numbers())
        if self._sums.rank == 0 and self.history and self.seconds >= self._due_s:
            self._save(self._record)

    def finish(self, table: Array, warnings: list[str]) -> None:
        """See `FitProgress`. The directory is complete when any rank returns."""
        self._status.update("ended", **self._numbers())
        self._status.close()
        ranks = self._sums.gather(self._work)
        if self._sums.rank == 0:
            # A fit that had ended before keeps its account of the work.
            earlier = fit_directory.read(self._out) if not self._n_sums else self._record
            self._save(earlier if earlier.ranks else replace(earlier, ranks=ranks, warnings=warnings), table)
            self._await_writer()
        self._sums.gather(None)
        super().finish(table, warnings)

    def _save(self, record: FitRecord, table: Array | None = None) -> None:
        """Copy the state, and write it in a thread. A full disk does not end the fit."""
        self._await_writer()
        began_s, self._due_s = self.seconds, np.inf
        record = replace(record, history=list(self.history), wall_s=record.wall_s or began_s)
        state = flatten((self.states, self.history, record.wall_s))

        def write() -> None:
            try:
                fit_directory.write(self._out, record, state, None if table is None else (table, self._preparation))
            except OSError as error:
                if table is not None or not self._has_warned:
                    what = "A checkpoint" if table is None else "The model"
                    print(f"{what} cannot be written to {str(self._out)!r}: {error.strerror}.", file=sys.stderr)
                self._has_warned = True
            self._due_s = began_s + max(MIN_PERIOD_S, PERIOD_PER_WRITE * (self.seconds - began_s))

        self._writer = threading.Thread(target=write, name="goco_mpi.checkpoint")
        self._writer.start()

    def _await_writer(self) -> None:
        if self._writer is not None:
            self._writer.join()

    def _numbers(self) -> dict[str, Any]:
        work, holders = self._work, self._sums.holders
        n_own = len(holders.own(self._sums.rank))
        return {
            "round": len(self.history),
            "gradients": (work.own_pieces + work.standby_pieces) / n_own,
            "late": self._n_sums - work.own_pieces // n_own,
            "wait_s": round(work.wait_s, 3),
            **({"loss": self.history[-1][3] / holders.n_ranks} if self.history else {}),
        }


def _preparation(model: Any) -> Preparation:
    """Return the classes and columns of a model as arrays that need no pickle."""
    labels, names = (
        np.array(getattr(model, name).tolist()) if hasattr(model, name) else None
        for name in ("classes_", "feature_names_in_")
    )
    encoding = model.encoding_.to_array() if hasattr(model, "encoding_") else None
    return Preparation(labels=labels, feature_names=names, encoding=encoding)
