"""The ranks of a session that remain: they meet, and go on without those that are silent or have failed."""

import contextlib
import functools
import itertools
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, cast

from goco_mpi.errors import GocoError, RunError, disk_reason, hosts_text
from goco_mpi.mpi.membership import last_meeting
from goco_mpi.mpi.membership.mailbox import Mailbox
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.polled_comm import PolledComm
from goco_mpi.mpi.membership.presence import Presence, answers
from goco_mpi.mpi.membership.waiting import ADVICE, RankWait, exclude, exclusion_error
from goco_mpi.mpi.process import process_failures
from goco_mpi.mpi.process.polling import MAX_PAUSE_S, pause
from goco_mpi.mpi.process.start import MPI
from goco_mpi.protocol.membership.limits import NEEDED_S, Phase
from goco_mpi.protocol.membership.roster import Missing
from goco_mpi.protocol.membership.verdicts import SUSPECT_S

GROUP_TAG = 32004
"""Open MPI creates a communicator of some ranks with ordinary messages."""
PROBING_S = 3.0
"""Time in which the other ranks report whether their disks work."""


class _RanksMissing(BaseException):
    """Ends a collective action that has lost ranks. No handler of errors must take it for one."""


class EndedEarlyError(RunError):
    """A call that needs a rank which has ended."""


class Members:
    """The remaining ranks of a communicator, and all waits for them. Collective with ULFM.

    Parameters
    ----------
    comm : MPI.Intracomm
        A private duplicate.
    hosts : sequence of str
    poll_s : float
        Sleep between two tests of a collective call.

    Attributes
    ----------
    comm : PolledComm
        Of the ranks that have passed the last meeting.
    named_late : set of int
        The late ranks that a notice has named.
    unseen : set of int
        The ranks that may not have begun the present fit.
    is_together : bool
        Whether this rank is in the action of `together`.
    have_just_met : bool
        Whether the next new communicator needs no barrier, which would wait for a slow rank once more.
    """

    def __init__(self, comm: MPI.Intracomm, hosts: Sequence[str], poll_s: float) -> None:
        # With ULFM the reports need a communicator that no failed call has touched.
        self.presence = Presence(comm.Dup() if process_failures.is_fault_tolerant() else comm, hosts)
        self._rules, self._poll_s = self.presence.rules, poll_s
        self._steps, self._stepped_s = itertools.count(), 0.0
        self._save: Callable[[list[int]], None] | None = None
        self.named_late: set[int] = set()
        self.unseen: set[int] = set()
        self.is_together = self.have_just_met = False
        self._use(comm)

    @functools.cached_property
    def mailbox(self) -> Mailbox:
        """The letters between the ranks. From the first use on, they move whenever the reports do."""
        mailbox = Mailbox(self.presence.comm)
        self.presence.queue = mailbox
        return mailbox

    @property
    def missing(self) -> Missing:
        """The ranks that were excluded or have failed, as far as this one knows."""
        return self._rules.missing

    @property
    def is_first_waiting(self) -> bool:
        """Whether this rank has waited for some time, and no lower one does."""
        return self._rules.is_first_waiting(SUSPECT_S)

    def note(self, **facts: Any) -> None:
        """Add short facts to the next reports of this rank."""
        self._rules.notes = self._rules.notes | facts

    def notes(self, name: str) -> dict[int, Any]:
        """Return a fact of all remaining ranks that have reported it, this one included."""
        of_ranks = {rank: one.notes for rank, one in self._rules.reports.items()}
        of_ranks[self._rules.rank] = self._rules.notes
        return {rank: notes[name] for rank, notes in of_ranks.items() if name in notes}

    @contextlib.contextmanager
    def in_rounds(self) -> Iterator[None]:
        """Mark a stretch of rounds. A rank that makes no `step` in it is stuck for those that `meet`."""
        is_outermost = self._rules.n_steps is None
        self._stepped_s = time.perf_counter()
        self.step()
        try:
            with own.in_package():
                yield
        finally:
            if is_outermost:
                self._rules.n_steps = None

    def step(self) -> None:
        """Note progress in the rounds."""
        self._rules.n_steps = next(self._steps)
        before_s, self._stepped_s = self._stepped_s, time.perf_counter()
        self.presence.longest_step_s = max(self.presence.longest_step_s, self._stepped_s - before_s)

    @contextlib.contextmanager
    def saving(self, save: Callable[[list[int]], None] | None) -> Iterator[None]:
        """Give the waits that begin in a block their function to ``save``; see `RankWait`."""
        before = self._save
        self._save = save or before
        try:
            yield
        finally:
            self._save = before

    def meet(self, is_ready: Callable[[], object] = lambda: True, phase: Phase = Phase.END) -> bool:
        """Wait until all ranks are ready, and remove the missing ones from `comm`; return whether there are new ones.

        Collective. ``is_ready`` is called until the end, so that it can transfer messages for late ranks.
        """
        if self.is_together:  # only the end of the action can remove ranks
            self.wait(is_ready)
            self.barrier(is_ready)
            return False
        before, waiting = self._rules.agreed, self.waiting(phase)
        waiting.until(is_ready)
        waiting.meet(is_ready)
        if self._rules.agreed == before:
            return False
        self._shrink(self._rules.agreed)
        return True

    def together[T](self, action: Callable[[], T]) -> T:
        """Run a collective action, and run it again without the ranks that freeze or fail in it. Collective.

        Raises
        ------
        GocoError
            That of the action.
        """
        while True:
            result, agreed, self.is_together = None, None, True
            try:
                self.check_losses()
                with own.in_package():
                    result = action()
            except GocoError as error:
                if not error.agreed:
                    raise
                agreed = error
            except (_RanksMissing, MPI.Exception) as error:
                if isinstance(error, MPI.Exception) and not process_failures.is_process_failure(error):
                    raise
                if not self._await_loss():
                    raise
            finally:
                self.is_together = False
            if not self.meet(phase=self._last_phase):
                if agreed is not None:
                    raise agreed
                return cast("T", result)

    def give_way(self, error: BaseException) -> None:
        """Exclude this rank after an error, if its disk has failed, and that of another rank works."""
        rules = self._rules
        if not rules.can_spare([rules.rank]) or own.disk_works():
            return

        def has_heir(gone: set[int]) -> bool:
            return any(one.signs.disk_works for rank, one in rules.reports.items() if rank not in gone)

        rules.probes_all = True
        self._leave(error, has_heir, PROBING_S)
        rules.probes_all = False

    def leave(self, error: BaseException, can_spare: Callable[[set[int]], bool]) -> None:
        """Exclude this rank after a disk error, if the job ``can_spare`` it beside the ranks that are gone."""
        self._leave(error, can_spare, self.presence.limit_s(Phase.END))

    def _leave(self, error: BaseException, can_spare: Callable[[set[int]], bool], limit_s: float) -> None:
        """Exclude this rank once enough others have answered. They report such errors too, so that not all leave."""
        rules, waiting = self._rules, self.waiting()
        unheard = set(rules.reports)

        def is_spare(silent: Iterable[int] = ()) -> bool:
            gone = {*self.notes("has_lost_disk"), *self.missing.ranks, *silent}
            return rules.can_spare(gone) and can_spare(gone)

        self.note(has_lost_disk=True)
        with answers.turn(False), own.in_package():
            while is_spare() or (rules.probes_all and waiting.waited_s < PROBING_S):
                waiting.check(needs=lambda ranks: False)
                time.sleep(MAX_PAUSE_S)
                if waiting.waited_s < PROBING_S:
                    continue
                unheard.intersection_update(rules.suspects(SUSPECT_S))  # a rank may only answer between its gradients
                if is_spare(unheard):
                    this = hosts_text(self.presence.hosts_of([rules.rank]))
                    exclude(self.presence, [rules.rank], f"the file system has failed for {this}: {disk_reason(error)}")
                if waiting.waited_s >= limit_s:
                    return

    def close(self) -> None:
        """End the reports, unless the ranks have to meet again at their exit. It waits for no rank."""
        self.presence.meets_at_exit |= bool(self.missing.ranks)
        self.presence.queue = self.mailbox  # others may have sent letters
        with answers.turn(False):
            if self.comm.plain != self.presence.comm and not self.missing.ranks:
                self.comm.plain.Free()
            if not self.presence.meets_at_exit:
                self.presence.close()
        self._use(cast("MPI.Intracomm", MPI.COMM_NULL))
        self.presence.stop_request = None

    # --- waits inside collective calls ---

    def waiting(self, phase: Phase = Phase.SET_UP) -> RankWait:
        """Return a new wait. All waits in `together` have one phase."""
        return RankWait(self.presence, self._last_phase if self.is_together else phase, last_meeting.fail, self._save)

    @property
    def _last_phase(self) -> Phase:
        """The phase of `together`. A rank that may still be in the program has the limit of its exit."""
        return Phase.EXIT if self.unseen - self.missing.ranks else Phase.EVALUATION

    def wait(self, condition: Callable[[], object]) -> None:
        """Wait without using the core for a condition that needs all ranks of `comm`."""

        def is_over() -> object:
            self.check_losses()
            self.check_calls()
            return condition()

        self.waiting().until(is_over)

    def barrier(self, meanwhile: Callable[[], object] = lambda: None) -> None:
        """Wait for all ranks of `comm` without using the core. Collective."""
        with answers.turn(False):
            request = self.comm.plain.Ibarrier()

        def is_over() -> bool:
            meanwhile()
            return request.Test()

        self.wait(is_over)
        self.unseen.clear()

    def check_losses(self) -> None:
        """End the collective call in progress if `comm` has lost ranks."""
        if self.missing != self._rules.agreed:
            if self.is_together:
                raise _RanksMissing
            self.require_all()

    def check_calls(self) -> None:
        """Raise an error if a rank has ended without the call in progress."""
        if self._rules.n_calls and (ended := self._rules.ended_early()):
            raise EndedEarlyError(f"fit needs rank {ended[0]} of comm, which has ended or has freed comm. {ADVICE}")

    def require_all(self) -> None:
        """End the job, or raise the error of MPI, if any rank is missing."""
        if self.missing.absent:
            last_meeting.fail(exclusion_error(self.presence.hosts_of(self.missing.absent)))
        if self.missing.failed and process_failures.FailedRanks(self.presence.comm).update():
            raise MPI.Exception(MPI.ERR_PROC_FAILED)

    def _poll(self, condition: Callable[[], object]) -> None:
        """Do as `wait`, but test often: MPI only moves long messages while it is called."""
        with answers.turn(False):
            waiting, n_tests = self.waiting(), 0
            while not condition():
                self.check_losses()
                self.check_calls()
                waiting.check()
                n_tests += 1
                if waiting.waited_s > SUSPECT_S and self._rules.silent(SUSPECT_S):
                    time.sleep(MAX_PAUSE_S)
                else:
                    pause(n_tests, self._poll_s)

    @contextlib.contextmanager
    def _blocking(self) -> Iterator[None]:
        """Guard a collective call that blocks. All ranks first come to it, unless they `have_just_met`."""
        have_met, self.have_just_met = self.have_just_met, False

        def limit_s() -> float:
            return NEEDED_S if have_met else self.presence.limit_s(Phase.SET_UP)

        with answers.turn(False):
            if self._rules.size > 1 and not have_met:
                self.barrier()
            with last_meeting.making_communicator(limit_s):
                yield

    def _await_loss(self) -> bool:
        """Wait for the news of a rank whose loss has caused an error; return whether it has come."""
        waiting = self.waiting()
        waiting.until(lambda: self.missing != self._rules.agreed or waiting.waited_s > process_failures.NOTICE_LIMIT_S)
        return self.missing != self._rules.agreed

    def _shrink(self, missing: Missing) -> None:
        """Make a communicator of the remaining ranks. Only they take part in that, also without ULFM."""
        whole = self.presence.comm
        with answers.turn(False), last_meeting.making_communicator(lambda: self.presence.limit_s(Phase.END)):
            if missing.absent:
                group = whole.Get_group().Excl(sorted(missing.ranks))
                if not missing.failed:
                    with process_failures.ignored():  # an excluded rank exits if it wakes up
                        self._use(whole.Create_group(group, GROUP_TAG))
                        return
                # Open MPI refuses Create_group once a rank of the whole has failed. The name tells groups apart.
                self._use(MPI.Intracomm.Create_from_group(group, f"goco_mpi.{self.presence.job_ranks[0]}"))
                return
            for tries_left in reversed(range(self._rules.size)):  # each failure can spoil one try
                with process_failures.ignored() if tries_left else contextlib.nullcontext():
                    self._use(cast("MPI.Intracomm", whole.Shrink()))
                    return

    def _use(self, comm: MPI.Intracomm) -> None:
        self.comm = PolledComm(comm, self._poll, self._blocking, self.wait)
