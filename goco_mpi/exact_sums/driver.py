"""Drive standby sums on MPI: compute pieces and transfer messages when their rules ask for it.

The estimators, ``goco run``, the set-up of preconditioned gossip and `goco_mpi.standby_sum` all use this driver. It
imports the rules only after the ranks have met, so that the others do not wait while a slow rank imports them.
"""

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

import numpy as np

from goco_mpi.compute import threads
from goco_mpi.compute.threads import while_needed
from goco_mpi.compute.vectors import Array
from goco_mpi.errors import InputError, RunError, SilenceError, hosts_text, ranks_text
from goco_mpi.mpi.membership.presence import attend
from goco_mpi.mpi.membership.waiting import ADVICE, RankWait, limit_of_environment
from goco_mpi.mpi.process.start import MPI, thread_advice
from goco_mpi.mpi.progress_thread import ProgressThread
from goco_mpi.mpi.session import Session
from goco_mpi.pieces.piece_holders import PieceHolders, default_copies
from goco_mpi.pieces.sums import Computation
from goco_mpi.pieces.terms import Term, as_term, read_only
from goco_mpi.protocol.membership import limits
from goco_mpi.protocol.membership.limits import Phase
from goco_mpi.protocol.membership.verdicts import SUSPECT_S
from goco_mpi.record.memory import process_bytes

if TYPE_CHECKING:
    from goco_mpi.exact_sums.rules.computations import Actions
    from goco_mpi.protocol.actions import ComputePiece


ANSWER_EVERY_S = 2e-3
"""Time between two looks for messages while a rank computes."""
POLLS_PER_ANSWER = 30
"""The same as a multiple of the sleep of a waiting rank, where ranks share cores."""
LONGEST_WAIT_S = 0.1
"""Time after which a waiting rank checks for silent ranks, and whether a notice is due."""
MEMORY_FOR_RESERVE, MAX_RESERVE_BYTES = 1 / 16, 1 << 33
"""Part of a rank's memory for the reserve of `CatchingUp`. It only fills while another rank is far behind."""
FROZEN = "They are unresponsive, or much slower than the others."


class SumDriver:
    """Performs the actions of one rank's sums and agreements. Collective.

    A thread transfers messages while the rank computes, if MPI allows that.

    Parameters
    ----------
    session : Session
    holders : PieceHolders
    in_program : bool
        Whether the thread also answers between the calls, as a program may be in a call of MPI that waits for a late
        rank. It is an `InputError` if MPI does not allow that.
    comm : MPI.Intracomm, optional
        For sums to which ranks may come later: one whose tags 0 and 1 are free until a meeting after the sums.

    Attributes
    ----------
    rules : Computations
    transport : BroadcastTransport
    wait_s : float
        Seconds that `drive` has waited for other ranks.
    """

    def __init__(
        self,
        session: Session,
        holders: PieceHolders,
        in_program: bool = False,
        comm: MPI.Intracomm | None = None,
    ) -> None:
        if in_program and session.size > 1 and (advice := thread_advice("multiple")):
            raise session.agreed(
                InputError(f"Sums without waiting need MPI with the thread level MPI.THREAD_MULTIPLE. {advice}")
            )
        self._frees_comm = comm is None and not session.members.is_together
        if comm is None:
            # The last call that waits for all ranks. It blocks, so that an action which may lose ranks does without it.
            comm = session.comm.Dup() if self._frees_comm else session.comm.plain
        from goco_mpi.exact_sums.rules.computations import Computations
        from goco_mpi.exact_sums.rules.patience import latency_s
        from goco_mpi.mpi.broadcast_transport import BroadcastTransport, FaultTolerantBroadcast

        self._in_program, self._has_failed = in_program, False
        self.rules = Computations(session.rank, holders, time.perf_counter, latency_s(session.share_cores))
        connect = FaultTolerantBroadcast if session.fault_tolerant else BroadcastTransport
        self.transport = connect(comm, self.rules, session.poll_s, self.rules.looked)
        self._session = session
        self._note(holders)
        self.wait_s = self._overslept_s = 0.0
        self._thread: ProgressThread | None = None
        if session.size > 1 and MPI.Query_thread() >= MPI.THREAD_SERIALIZED:
            period_s = max(ANSWER_EVERY_S, POLLS_PER_ANSWER * session.poll_s)
            self._thread = ProgressThread(self._answer, period_s).__enter__()
            if in_program:
                self._thread.resume()

    def use(self, holders: PieceHolders) -> None:
        """Go on with another deal of the same pieces, between two calls. All ranks must do so."""
        assert self._in_program and self._thread is not None
        self._thread.pause()
        self.rules.use(holders)
        self._note(holders)
        self._thread.resume()

    def _note(self, holders: PieceHolders) -> None:
        self._holders = holders
        memory = process_bytes() / self._session.ranks_on_node if holders.deal else 0
        self.rules.catching_up.reserve_bytes = min(int(MEMORY_FOR_RESERVE * memory), MAX_RESERVE_BYTES)

    def _answer(self) -> None:
        while self.transport.progress():
            self.rules.sums.pass_on()
        attend()

    def run[T](self, computation: Computation[T], compute: Callable[[ComputePiece], None]) -> T:
        """Return the result of a computation, or raise its error: the same on all ranks."""
        self.drive(self.rules.run(computation), compute)
        return computation.result()

    def drive[T](self, actions: Actions[T], compute: Callable[[ComputePiece], None], survives_loss: bool = False) -> T:
        """Perform the actions of the rules, and return their result. ``compute`` calls `compute` with a term.

        Raises
        ------
        RunError
            If pieces are missing, and none has arrived for the time limit, or all ranks that hold them have failed.
            With ``survives_loss`` the actions end by themselves in the second case.
        """
        if self._has_failed:
            raise RunError("An earlier sum has ended with an error. Its pieces would be mixed with those of this one.")
        between_calls = self._thread if self._in_program else None
        if between_calls is not None:
            between_calls.pause()
        self._has_failed = True
        if self._in_program:
            self._await_late_ranks()
        with self._session.members.in_rounds():
            result = self._perform(actions, compute, survives_loss)
        self._has_failed = False
        if between_calls is not None:
            between_calls.resume()
        return result

    def _await_late_ranks(self) -> None:
        """Wait for the ranks that are too far behind, and exclude those that are silent or stuck for the timeout."""
        members, flow, waiting = self._session.members, self.rules.flow, None
        for _ in flow.begin_call():
            waiting = waiting or members.waiting(Phase.END)
            if members.is_together:
                members.check_losses()
            elif self.transport.drop(members.missing.absent):
                continue
            began_s = time.perf_counter()
            self.transport.progress(began_s + LONGEST_WAIT_S)
            self.wait_s += time.perf_counter() - began_s
            waiting.check(flow.awaited.intersection)

    def _perform[T](self, actions: Actions[T], compute: Callable[[ComputePiece], None], survives_loss: bool) -> T:
        from goco_mpi.protocol.actions import Call, ComputePiece

        members, sums = self._session.members, self.rules.sums
        waiting, is_waiting = members.waiting(Phase.SUM), False
        while True:
            attend()
            members.step()
            try:
                action = next(actions)
            except StopIteration as end:
                self.transport.progress()
                return cast("T", end.value)
            if isinstance(action, ComputePiece):
                compute(action)
                is_waiting = False
            elif isinstance(action, Call):
                self.call(action.function)
            else:
                if not is_waiting:
                    waiting.restart()
                is_waiting = self._wait(action.until, waiting)
            if sums.ended and not survives_loss and (lost := sums.lost()):
                raise self._loss(lost[0])

    def compute(
        self, action: ComputePiece, term: Callable[[int], Term], duration_s: float = 0.0, factor: float = 1.0
    ) -> None:
        """Compute pieces, unless other ranks finish them before.

        One lasts at least an artificial ``duration_s``, and ``factor`` times as long as it really needs.
        """
        self.transport.progress()
        if not action.is_needed:
            return
        began_s, sleeps = time.perf_counter(), duration_s > 0.0 or factor > 1.0

        def compute(piece: int) -> Term | None:
            return while_needed(lambda: action.needs(piece), lambda: term(piece))

        others = [] if sleeps else list(action.others)
        value, *values = self._answering(threads.each, compute, [action.piece, *others])
        action.others = dict(zip(others, values, strict=True))
        if sleeps:
            end_s = began_s + max(duration_s - self._overslept_s, factor * (time.perf_counter() - began_s))
            while time.perf_counter() < end_s:
                self.transport.progress(end_s)
                if not action.is_needed:
                    return
            self._overslept_s = time.perf_counter() - end_s  # the next sleep is shorter by that
        action.value = value

    def call[T](self, function: Callable[..., T], *arguments: object) -> T:
        """Return the result of a function that does not use MPI, and answer other ranks meanwhile."""
        self._look()
        return self._answering(function, *arguments)

    def _look(self) -> None:
        """Transfer messages before some work, unless there is nothing to send, and the thread will look soon."""
        if self._thread is None or any(self.rules.outboxes.values()):
            self.transport.progress()

    def _answering[T](self, function: Callable[..., T], *arguments: object) -> T:
        return function(*arguments) if self._thread is None else self._thread.run(function, *arguments)

    def _wait(self, until: float, waiting: RankWait) -> bool:
        """Wait until a message arrives or a time; return whether the sums have made no progress."""
        sums, agreement, began_s = self.rules.sums, self.rules.agreement, time.perf_counter()
        awaited = sums.progress, agreement.number
        self.transport.progress(min(until, began_s + LONGEST_WAIT_S))
        self.wait_s += time.perf_counter() - began_s
        if self._session.members.is_together:
            self._session.members.check_losses()
        if (sums.progress, agreement.number) != awaited:
            return False
        waiting.check(self._needs)
        waiting.check_progress(self._delay)
        return True

    def _needs(self, ranks: set[int]) -> bool:
        """Return whether the sums cannot go on without some ranks."""
        if self._session.members.is_together:
            return bool(ranks)
        voters = self.rules.agreement.silent_voters
        return bool(ranks) and bool(self._holders.lost(ranks) or (len(voters) > 1 and ranks.issuperset(voters)))

    def _delay(self, seconds: float) -> SilenceError:
        """Return the error that names the ranks for which this one has waited so long."""
        if ranks := self.rules.agreement.silent_voters or self.rules.shares.silent:
            fact = f"Ranks {ranks} did not answer within {seconds:g} s."
        else:
            piece = min(self.rules.sums.missing(), default=0)
            ranks = sorted(self._holders.holders(piece))
            fact = f"Ranks {ranks} did not compute piece {piece} within {seconds:g} s."
        presence = self._session.members.presence
        hosts = presence.hosts_of(presence.rules.silent(SUSPECT_S) or ranks)
        return SilenceError(f"{fact} Look at {hosts_text(hosts)}. {FROZEN}", hosts)

    def _loss(self, piece: int) -> RunError:
        """Return the error for a piece that no remaining rank can add."""
        if left := sorted(self.rules.sums.left):
            return RunError(f"A sum needs ranks that have ended: {ranks_text(left)}. {ADVICE}")
        failed = ranks_text(sorted(self.rules.sums.failed))
        return RunError(f"All ranks that hold piece {piece} have failed: {failed}. Run again.")

    def stop_answering(self) -> None:
        """End the thread."""
        thread, self._thread = self._thread, None
        if thread is not None:
            thread.__exit__(None, None, None)

    def close(self, phase: Phase = Phase.END) -> None:
        """Begin no further sum, and answer the remaining ranks until all have their last total. Collective."""
        self.stop_answering()
        self.rules.sums.leave()
        self.transport.close(self._session.members, phase, self._frees_comm)

    def agree[T](self, value: T, name: str = "agree") -> T:
        """Return the value that one of the ranks has passed, the same one on every rank."""
        return self.drive(self.rules.agree(name, value), lambda action: None)


class PieceSums(SumDriver):
    """Sums of one function over all pieces. Collective.

    Parameters
    ----------
    session : Session
    function : callable (piece, *arguments) -> array_like
    pieces : sequence
        This rank only accesses the pieces that it holds.
    time_limit_s : float or None
    holders : PieceHolders, optional
        Default: as many copies as are advised for this number of ranks.
    """

    def __init__(
        self,
        session: Session,
        function: Callable[..., Any],
        pieces: Sequence[Any],
        time_limit_s: float | None,
        holders: PieceHolders | None = None,
    ) -> None:
        if holders is None:
            copies = default_copies(session.size)
            holders = PieceHolders(len(pieces), session.size, copies).on_hosts(session.hosts)
        session.warn_of_hosts(holders.hosts_notice)
        self._function, self._pieces = function, {piece: pieces[piece] for piece in holders.held(session.rank)}
        session.members.presence.limits = limits.of_sums(limit_of_environment(), time_limit_s)
        super().__init__(session, holders, in_program=True)

    def end(self, time_limit_s: float | None = None) -> None:
        """Close the sums, and exclude ranks that are later than a limit, by default that of the sums. Collective."""
        if time_limit_s is not None:
            self._session.members.presence.limits = limits.of_sums(limit_of_environment(), time_limit_s)
        self.close()

    @property
    def n_standby(self) -> int:
        """Number of pieces that this rank has computed for others."""
        return self.rules.sums.n_standby

    @property
    def bytes_sent(self) -> int:
        """Bytes that this rank has sent."""
        return self.rules.counts.bytes_sent

    def needs(self, piece: int) -> bool:
        """Return whether a piece of the sum in progress is still missing."""
        return self.rules.sums.needs(piece)

    def __call__(self, *arguments: Any, copy: bool = True) -> Array:
        """Return the sum of ``function(piece, *arguments)`` over all pieces.

        Without a ``copy`` the sum is read-only, as a late rank may still ask for it.
        """

        def term(piece: int) -> Term:
            return as_term(self._function(self._pieces[piece], *arguments))

        total: Array = self.drive(self.rules.total(), lambda action: self.compute(action, term))
        return np.array(total, order="C") if copy else read_only(total)
