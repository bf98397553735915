"""Wait for other ranks, and carry out the verdicts of `goco_mpi.protocol.membership.verdicts`."""

import contextlib
import math
import os
import sys
import time
from collections.abc import Callable, Mapping
from typing import NoReturn

from goco_mpi.errors import InputError, SilenceError, hosts_text
from goco_mpi.mpi.membership.own_signs import own
from goco_mpi.mpi.membership.presence import Presence, answers, attend, lock
from goco_mpi.mpi.process.polling import MAX_PAUSE_S, MIN_PAUSE_S
from goco_mpi.protocol.membership.limits import ENDS, VARIABLE, Limit, Phase
from goco_mpi.protocol.membership.roster import Standing
from goco_mpi.protocol.membership.verdicts import Decision, Needs, WaitRules

NOTICE_S = 10.0
"""Time after which a wait prints a notice. Each further notice of its kind takes twice as long."""
NO_PROGRESS_S = 60.0
"""The same for a sum whose ranks answer."""
LONG_WAIT_S, LONG_PAUSE_S = 10.0, 1e-2
"""Time after which a waiting rank sleeps longer between two tests, and that sleep."""
ADVICE = (
    "Every rank must make the same calls of goco_mpi, such as fit or DataParallel. For a call on fewer ranks, pass "
    "their communicator, such as comm=MPI.COMM_SELF."
)


def limit_of_environment() -> Limit | None:
    """Return the limit in the environment variable, if it is set.

    Raises
    ------
    InputError
        If the variable is no positive number.
    """
    if not (text := os.environ.get(VARIABLE)):
        return None
    with contextlib.suppress(ValueError):
        if float(text) > 0.0:
            return Limit(float(text))
    raise InputError(f"{VARIABLE} must be a number of seconds above 0, such as 600. Got {text!r}.")


class _Notices:
    """The notices of this process. It ``is_joining`` from the start of a call until all ranks are known to make it."""

    def __init__(self) -> None:
        self.is_joining = self.has_named_holders = False
        self.n_of_joining = self.n_of_suspects = 0

    def note_wait(self, seconds: float) -> None:
        """Say once in a call that it waits for ranks which may not make it."""
        if self.is_joining and seconds >= NOTICE_S * 2**self.n_of_joining:
            self.is_joining = False
            self.n_of_joining += 1
            _print(f"this call waits for the other ranks. It goes on if they are only late. {ADVICE}")


notices = _Notices()


class RankWait:
    """One wait of this rank.

    Parameters
    ----------
    presence : Presence
    phase : Phase
    fail : callable (error)
        Ends the job. A program that caught an exception instead would go on with half of a collective call.
    save : callable (ranks) -> None, optional
        Called again and again while these ranks hold up the wait. It must not call MPI.
    """

    def __init__(
        self,
        presence: Presence,
        phase: Phase,
        fail: Callable[[SilenceError], NoReturn],
        save: Callable[[list[int]], None] | None = None,
    ) -> None:
        self._presence, self._phase, self._fail, self._save = presence, phase, fail, save
        self._roster = presence.rules
        self.restart()

    def restart(self) -> None:
        """Set the time of this wait to 0."""
        self._rules = WaitRules(self._roster, self._phase)
        self._checked_s = time.perf_counter()
        self._has_printed = False

    @property
    def waited_s(self) -> float:
        """The seconds that this wait has lasted, without long suspensions of this rank."""
        return self._rules.waited_s

    def until(self, condition: Callable[[], object], needs: Needs = len) -> None:
        """Wait without using the core until a condition holds; see `check`."""
        pause_s = MIN_PAUSE_S
        with answers.turn(False), own.in_package(False):
            while not condition():
                self.check(needs)
                time.sleep(pause_s)
                pause_s = min(1.5 * pause_s, MAX_PAUSE_S if self.waited_s < LONG_WAIT_S else LONG_PAUSE_S)

    def meet(self, transfer: Callable[[], object] = lambda: None) -> None:
        """Arrive at the next meeting, and call ``transfer`` until this rank has passed it."""

        def has_passed() -> bool:
            transfer()
            with lock:
                self._look()
                if is_past := self._roster.may_pass():
                    self._look()
            return is_past

        with lock:
            self._roster.arrive()
        self.until(has_passed)

    def check(self, needs: Needs = len) -> None:
        """Count the time since the last call, and act if this wait ``needs`` suspect ranks. By default it needs all."""
        attend()
        before_s, self._checked_s = self._checked_s, time.perf_counter()
        if not self._rules.count(self._checked_s - before_s):
            return
        presence, excluded = self._presence, self._roster.missing.absent
        if self._phase not in (*ENDS, Phase.SHARE):
            notices.note_wait(self.waited_s)
            if excluded and needs(set(excluded)):
                self._fail(exclusion_error(presence.hosts_of(excluded)))
        with lock:
            self._look()
            self._rules.ask()
            self._look()
            limit = presence.limit(self._phase)
            decision, ranks = self._rules.verdict(limit, presence.is_stopped(), needs, self._quiet_s())
            if decision is not Decision.WAIT:
                self._print_notice(decision, limit)
        # A state from the middle of a round is a poor checkpoint, and only saved when the job ends.
        if ranks and self._save is not None and (self._phase is not Phase.ROUND or decision is Decision.END_JOB):
            with answers.turn(True), own.in_package():
                self._save(sorted(ranks))
        if decision in (Decision.EXCLUDE, Decision.END_JOB):
            self._end_wait(decision, ranks, limit)

    def check_progress(self, describe: Callable[[float], SilenceError]) -> None:
        """Raise the error that ``describe`` makes of a time, if this wait has lasted as long as a sum may."""
        limit = self._presence.limits[Phase.PROGRESS]
        if self.waited_s < min(limit.seconds, math.inf if notices.has_named_holders else NO_PROGRESS_S):
            return
        with lock:
            if not self._rules.may_decide(self._quiet_s(), limit.seconds):
                return
        if self.waited_s >= limit.seconds:
            error = describe(limit.seconds)
            raise SilenceError(f"{error} {_remedy(limit)}", error.hosts)
        notices.has_named_holders = True
        _print(f"{describe(NO_PROGRESS_S)} Rank {self._roster.rank} waits {_duration(limit, limit.seconds)}")

    def _look(self) -> None:
        self._roster.awaits_closed = self._phase in (Phase.END, Phase.EVALUATION)
        self._presence.look()

    def _quiet_s(self) -> float | None:
        unreached = self._rules.unreached
        return own.quiet_s(() if self._roster.has_majority_without(unreached) else unreached)

    def _end_wait(self, decision: Decision, ranks: Mapping[int, Standing], limit: Limit) -> None:
        limit_s = self._presence.limit_s(self._phase)
        fact = self._fact(ranks, limit_s)
        if decision is Decision.EXCLUDE:
            exclude(self._presence, list(ranks), f"{fact} ({limit.option})" if limit.option else fact)
            return
        why = "Fewer than half of the ranks remain." if self._phase in ENDS else "The others cannot go on alone."
        remedy = _remedy(limit) if limit_s >= limit.seconds else "The job ends, as it was asked to stop."
        self._fail(SilenceError(f"{fact}. {why} {remedy}", self._presence.hosts_of(ranks)))

    def _print_notice(self, decision: Decision, limit: Limit) -> None:
        notice_s, step_s = NOTICE_S * 2**notices.n_of_suspects, limit.step_s if self._phase is Phase.ROUND else 0.0
        if self._has_printed or not (self._rules.is_first and (ranks := self._rules.suspects(notice_s, step_s))):
            return
        self._has_printed = True
        notices.n_of_suspects += 1
        if decision is Decision.WAIT_IN_MINORITY:
            this = hosts_text(self._presence.hosts_of([self._roster.rank]))
            _print(f"{this} reaches no majority of the ranks, and may be cut off. It waits until they end the job.")
        else:
            duration = _duration(limit, self._presence.limit_s(self._phase))
            _print(f"{self._fact(ranks, notice_s)}, and may be unresponsive or busy. The others wait {duration}")

    def _fact(self, ranks: Mapping[int, Standing], seconds: float) -> str:
        """Return the hosts of some ranks with their states."""
        facts = []
        for standing in dict.fromkeys(ranks.values()):
            hosts = self._presence.hosts_of(rank for rank in ranks if ranks[rank] is standing)
            facts.append(f"{hosts_text(hosts)} {standing.value}")
        return f"{', and '.join(facts)} for {seconds:g} s"


def exclude(presence: Presence, ranks: list[int], fact: str) -> None:
    """Go on without some ranks for the rest of the job, and print the reason."""
    _print(f"{fact}. The other ranks go on alone, and then end the job.")
    with lock:
        presence.rules.lose(ranks)
        presence.look()


def exclusion_error(hosts: dict[int, str]) -> SilenceError:
    """Return the error of a call that needs ranks which were excluded before."""
    return SilenceError(f"This call needs {hosts_text(hosts)}, which the job has excluded. Start it again.", hosts)


def _duration(limit: Limit, seconds: float) -> str:
    text = f"for at most {seconds:g} s."
    return f"{text} Set {limit.option} to change that." if limit.option else text


def _remedy(limit: Limit) -> str:
    return f"Raise {limit.option} if that is expected." if limit.option else "Check their nodes."


def _print(text: str) -> None:
    sys.stderr.write(f"goco: {text}\n")
