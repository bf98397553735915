"""A fit with a directory: checkpoints, the status for ``goco watch``, and the record for ``goco report``.

All ranks go through the same iterations, so that any can write the state. A checkpoint is written by the rank that has
just computed the first piece: rank 0, or a standby holder in its place. Every sum has such a rank, and it is on time.
As its disk may have failed, the other holders of that piece write one now and then, too.
"""

import contextlib
import math
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from goco_mpi.compute import threads
from goco_mpi.compute.vectors import Array
from goco_mpi.data.tasks import notify
from goco_mpi.errors import ArgumentError
from goco_mpi.estimators.fit_input import FitInput, settings_of
from goco_mpi.estimators.fit_progress import FitProgress, FitState
from goco_mpi.estimators.fit_resume import Change, RowsOfFit, continued, of_portable, portable
from goco_mpi.linear.objectives import LinearLoss
from goco_mpi.linear.paths.plan import PathPlan
from goco_mpi.linear.preparation import Preparation
from goco_mpi.linear.solvers.state import InterimResult, Watch
from goco_mpi.mpi.membership import exit_hooks
from goco_mpi.mpi.membership.watchdog import limited_save
from goco_mpi.mpi.output import Check, OutputDirectory
from goco_mpi.pieces.sums import Computation
from goco_mpi.pieces.terms import Term
from goco_mpi.record import fit_directory
from goco_mpi.record.atomic_files import refresh
from goco_mpi.record.fit_directory import FitRecord, RankWork
from goco_mpi.record.flatten import flatten

MIN_PERIOD_S, STANDBY_PERIOD_S = 1.0, 30.0
PERIOD_PER_WRITE = 20.0
"""Time between two checkpoints, relative to the time that writing one takes."""
UNCONFIRMED = "One rank has saved its parameters during a wait for another. Run the fit again to confirm them."
CHANGEABLE = ("max_iter", "out", "warm_start", "standard_errors")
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
        self._out = Path(model.out)
        self._work = RankWork(socket.gethostname(), threads.count(), rank=ranks.rank)
        self._work.slowness = ranks.holders.slowness.get(ranks.rank)
        self._work.share = len(ranks.holders.own(ranks.rank)) / ranks.holders.n_pieces
        self._directory = OutputDirectory(ranks, self._work.host, self._out, "out =")
        rows = RowsOfFit(data, bool(model.distributed))
        settings = settings_of(model) | {"standardize": repr(losses[0].scales is not None)}  # a source may ask for it
        settings |= (
            {} if path is None else {"cv": repr(path.folds) + f" by {path.held_out_by}" * bool(path.held_out_by)}
        )
        if not hasattr(model, "cv"):  # without folds, only standard errors depend on it
            settings.pop("weights_are_counts")
        self._record = FitRecord(
            estimator=type(model).__name__,
            parameters={name: text for name, text in settings.items() if name not in CHANGEABLE},
            n_ranks=n_ranks,
            n_features=data.n_features,
            kind=losses[0].kind,
            options=losses[0].options,
            intercept=bool(model.fit_intercept),
            reader_options=data.reader_options,
            **rows.fields,
        )
        describe_job = partial(
            self._directory.describe_job,
            method="goco_exact" if model.solver == "goco" else "lbfgs",
            rounds=max_rounds * (len(losses) + (0 if path is None else path.n_fits)),
        )
        self._earlier = self._directory.open(
            lambda: fit_directory.earlier_fit(self._out, self._record), any_error=True, on_time=data.with_first_rank
        )
        try:
            self._begin(rows, describe_job)
        except BaseException:
            self._directory.close()
            raise
        self._computation: Computation[Any] | None = None
        self._due_s = self._join_due_s = self._asked_s = 0.0
        self._earlier_wait_s = ranks.wait_s
        self._writer: threading.Thread | None = None
        self._is_always_timely = (n_ranks == 1 or model.solver == "goco") and ranks.rank in ranks.holders.holders(0)
        self._standby_s = STANDBY_PERIOD_S if ranks.rank in ranks.holders.holders(0) else math.inf
        self._has_first_piece = self._is_displaced = False
        self._failures: set[str] = set()
        self._directory.status.start(**self._numbers())

    def _accepts_other_means(self) -> bool:
        """Return whether other blocks may have changed the last bits of the means for gaps, and say so. Collective."""

        def on_root() -> bool:
            source = None if self._data.loaded is None else self._data.loaded.source
            if source is None or source.resized_format is None:
                return False
            notify(
                f"the checksum of {source.name!r} cannot be repeated, as the goco that began the fit rounded the means "
                "for missing values differently. Only the numbers of rows and features were compared."
            )
            return True

        return self._data.with_first_rank.from_root(on_root)

    def _begin(self, rows: RowsOfFit, describe_job: Callable[..., None]) -> None:
        """Take over the state in the directory, if it has one for these rows. Collective."""
        earlier, now, claim = self._earlier, self._record, self._directory.claim
        change = Change.NONE if earlier is None else rows.change_since(earlier)
        if earlier is not None and change == Change.ROWS and not earlier.sketch and self._accepts_other_means():
            change = Change.ROUNDING
        if earlier is not None and change == Change.ROWS:
            names_ranks = earlier.n_ranks != now.n_ranks
            texts = (
                f"data of checksum {r.checksum:x}" + f" on {r.n_ranks} ranks" * names_ranks for r in (earlier, now)
            )
            raise fit_directory.other_fit(self._out, *texts)

        def on_root() -> tuple[FitRecord, Any, int]:
            record, saved, checksum = fit_directory.begin(self._out, now, earlier, claim.token, claim.check)
            if saved is not None:
                tables = saved.pop("targets")
                self.states = saved.get("states") or {target: of_portable(one) for target, one in tables.items()}
                self.history = saved["history"]
                saved = self.states, self.history, saved["wall_s"]
            describe_job(first_rounds=[self.n_iterations] * now.n_ranks)
            return record, saved, checksum

        self._record, saved, checksum = self._data.with_first_rank.from_root(on_root, any_error=True)
        if saved is None or earlier is None:
            self._earlier = None
            return
        if checksum != earlier.checksum:  # a job was killed between its first checkpoint and its record
            change = Change.NONE if checksum == now.checksum else Change.ORDER if now.moments else Change.ROUNDING
        states, self.history, earlier_s = saved
        self.states = {target: continued(state, change, self._data) for target, state in states.items()}
        self._begin_s -= earlier_s

    def __exit__(self, *error: object) -> None:
        self._await_writer()
        self._directory.close()  # also after `finish`: only now can other nodes see the model
        super().__exit__(*error)

    def _run[T](self, computation: Computation[T]) -> T:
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
                self._has_first_piece |= piece == 0
            return value

        self._computation = computation
        return self._ranks.run(computation, timed)

    def watch(self, target: int) -> Watch:
        """See `FitProgress`."""
        return replace(super().watch(target), is_due=self._is_due)

    def _is_due(self) -> bool:
        """Return whether the slices of a state are to be joined now."""
        self._asked_s = self.seconds
        return bool(self.n_iterations) and self.seconds >= max(self._due_s, self._join_due_s)

    def observe(self, target: int, solver: InterimResult) -> FitState:
        """See `FitProgress`."""
        state = super().observe(target, solver)
        self._directory.status.update(**self._numbers())
        is_timely, self._has_first_piece = self._is_always_timely or self._has_first_piece, False
        if self.n_iterations and solver.can_be_saved:
            is_joined = self.states[target] is not solver
            if is_joined or self.seconds >= self._join_due_s:
                joining_s = self.seconds - self._asked_s if is_joined else 0.0
                self._join_due_s = self.seconds + max(MIN_PERIOD_S, PERIOD_PER_WRITE * joining_s)
            if self.seconds >= self._due_s + (0.0 if is_timely else self._standby_s):
                self._save_checkpoint(0.0 if is_joined else MIN_PERIOD_S)  # any rank's clock may ask for the next join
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
        self._directory.status.finish(**self._numbers())
        ranks, save = self._ranks, partial(self.save_model, table, warnings, preparation)

        def save_on_root() -> None:
            self._await_writer()
            work = ranks.gather(self._work)
            if ranks.root:
                save(work, ranks.absent)

        ranks.together(save_on_root, save)
        self._directory.close_together()  # another rank may begin the next fit in this directory
        super().finish(table, warnings, preparation)

    def save_first(self, table: Array) -> None:
        """See `FitProgress`."""
        self.save_model(table, [UNCONFIRMED], self._data.preparation)

    def save_model(
        self,
        table: Array,
        warnings: list[str],
        preparation: Preparation,
        work: Sequence[RankWork] = (),
        absent: Mapping[int, str] | None = None,
    ) -> None:
        """Complete the directory, without any other rank. If another job has taken it, write a new one.

        Any ranks may call this, also at the same time or again. The record with the most ``absent`` ranks stays, and of
        these the one with the ``work`` of the most ranks. By default that is only the work of this rank.
        """
        self._await_writer()
        record = replace(
            self._present_record(), ranks=[*work] or [self._work], warnings=warnings, absent={**(absent or {})}
        )
        stage = (*record.stage, 1, len(record.absent), len(record.ranks))
        if (old := self._earlier) and old.ranks and (len(old.history), old.warnings) == (len(self.history), warnings):
            record = old  # a fit that had ended before keeps its account of the work
        state = self._flattened(record)

        def write(path: Path, check: Check) -> None:
            path.mkdir(parents=True, exist_ok=True)
            fit_directory.write(path, replace(record, stage=stage), state, (table, preparation), check)

        is_saved = False
        with self._surviving_failure("The model"):
            if not self._is_displaced and (message := self._directory.save(write, "The model")):
                self._is_displaced = True
                print(message, file=sys.stderr)
            is_saved = True
        if work:
            exit_hooks.note_saving(repr(str(self._out)), has_failed=not is_saved)

    def _save_checkpoint(self, least_period_s: float) -> None:
        """Copy the state, and write it in a thread, unless another job has taken the directory."""
        self._await_writer()
        record, self._due_s = self._present_record(), math.inf
        passes = [int(state.n_passes) for state in self.states.values() if not isinstance(state, dict)]
        record = replace(record, stage=(*record.stage, 0, len(self.states) - len(passes), sum(passes)))
        state, check = self._flattened(record), self._directory.claim.check

        def write() -> None:
            with self._surviving_failure("A checkpoint"), contextlib.suppress(ArgumentError):
                check()
                if self._ranks.rank == 0:
                    self._out.mkdir(exist_ok=True)
                refresh(self._out)
                if self._out.is_dir():  # it may be on a disk that only rank 0 has
                    fit_directory.write(self._out, record, state, None, check)
            self._due_s = record.wall_s + max(least_period_s, PERIOD_PER_WRITE * (self.seconds - record.wall_s))

        self._writer = threading.Thread(target=write, name="goco_mpi.checkpoint")
        self._writer.start()

    def _flattened(self, record: FitRecord) -> tuple[str, dict[str, Any]]:
        """Return a copy of the state for a checkpoint. Other versions of goco cannot read its ``states``."""
        targets = {target: portable(state) for target, state in self.states.items()}
        return flatten({"states": self.states, "targets": targets, "history": self.history, "wall_s": record.wall_s})

    def _present_record(self) -> FitRecord:
        path = None if self.path is None else self.path.summary(self.scores)
        return replace(self._record, history=list(self.history), wall_s=self.seconds, path=path)

    @contextlib.contextmanager
    def _surviving_failure(self, what: str) -> Iterator[None]:
        """Report once that something cannot be written. A full disk does not end the fit."""
        try:
            yield
        except OSError as error:
            if what not in self._failures:
                place = f"{str(self._out)!r} on {self._work.host}" if self._ranks.size > 1 else repr(str(self._out))
                print(f"{what} cannot be written to {place}: {error.strerror}.", file=sys.stderr)
            self._failures.add(what)

    def _await_writer(self) -> None:
        if self._writer is not None and self._writer.is_alive():
            with limited_save(self._out):
                self._writer.join()

    def _numbers(self) -> dict[str, Any]:
        work, holders = self._work, self._ranks.holders
        n_own, n_sums = len(holders.own(self._ranks.rank)), 0 if self._computation is None else self._computation.n_sums
        work.wait_s = self._ranks.wait_s - self._earlier_wait_s
        return {
            "round": self.n_iterations,
            "gradients": (work.own_pieces + work.standby_pieces) / max(n_own, 1),
            "late": max(n_sums - work.own_pieces // n_own, 0) if n_own else 0,
            "wait_s": round(work.wait_s, 3),
            **({"loss": self.history[-1][3] / holders.n_ranks} if self.history else {}),
        }
