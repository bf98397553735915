"""Wait for other ranks. Name those that are silent, and at a limit leave them out or end with an error."""

from __future__ import annotations

import contextlib
import math
import os
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import NoReturn

from goco_mpi.errors import InputError, SilenceError, hosts_text
from goco_mpi.mpi.membership.presence import Presence, answers, attend, lock
from goco_mpi.mpi.polling import MAX_PAUSE_S, MIN_PAUSE_S

VARIABLE = "GOCO_SHUTDOWN_S"
STOPPED = "The job ends, as it was asked to stop."
ASK_S, MAX_QUESTIONS_PER_S = 0.25, 200
"""Time between two questions of a waiting rank, and the most questions that all ranks together ask a busy one."""
LONGEST_STEP_S = 0.5
"""Longest time between two checks that counts as waiting. After a longer one, this rank was itself stopped."""
SUSPECT_S = 1.5
"""Silence after which the waiting ranks save what they have."""
MIN_LIMIT_S = 3.0
"""Shortest silence that ends a wait, as a healthy rank on a busy node may be silent for a second."""
NOTICE_S = 10.0
"""Silence after which a notice names the rank. Each further notice takes twice as long."""
ERROR_DELAY_S = 2.0
"""Time that the first waiting rank has to end the job, before the others print the same error."""
LONG_WAIT_S, LONG_PAUSE_S = 10.0, 1e-2
"""Time after which a waiting rank sleeps longer between two tests, and that sleep."""


@dataclass(frozen=True)
class Patience:
    """The time limit of a wait for a silent rank, and the actions before and at that limit.

    Attributes
    ----------
    limit_s : float
    option : str
        The user's option for that limit.
    leaves_out : bool
        Whether the others then go on without that rank. Otherwise it is an error.
    is_stopped : callable () -> bool, optional
        Whether the job was asked to stop. The limit is then at most ``stop_limit_s``.
    save : callable (silent ranks) -> None, optional
        Called again and again while ranks are silent. It must not call MPI.
    """

    limit_s: float = math.inf
    option: str = VARIABLE
    leaves_out: bool = False
    is_stopped: Callable[[], bool] | None = None
    stop_limit_s: float = 5.0
    save: Callable[[list[int]], None] | None = None

    def seconds(self) -> float:
        """Return the limit that holds now."""
        is_stopped = self.is_stopped is not None and self.is_stopped()
        return max(min(self.limit_s, self.stop_limit_s if is_stopped else math.inf), MIN_LIMIT_S)


def user_patience(default_s: float = math.inf, option: str = VARIABLE) -> Patience:
    """Return the limit of the environment, or else the default of an option.

    Raises
    ------
    InputError
        If the variable is no positive number.
    """
    if not (text := os.environ.get(VARIABLE)):
        return Patience(default_s, option)
    with contextlib.suppress(ValueError):
        if float(text) > 0.0:
            return Patience(float(text))
    raise InputError(f"{VARIABLE} must be a number of seconds above 0, such as 600. Got {text!r}.")


class Waiting:
    """One wait of this rank. A short one sends no message.

    Parameters
    ----------
    presence : Presence
    patience : Patience
    fail : callable (error)
        Ends the job. A program that caught an exception instead would go on with half of a collective call.

    Attributes
    ----------
    waited_s : float
        Its time so far, without that in which this rank was stopped.
    """

    _n_notices = 0

    def __init__(self, presence: Presence, patience: Patience, fail: Callable[[SilenceError], NoReturn]) -> None:
        self._presence, self._rules, self._patience, self._fail = presence, presence.rules, patience, fail
        self._period_s = max(ASK_S, presence.rules.size / MAX_QUESTIONS_PER_S)
        self._awaits_closed = True
        self.restart()

    def restart(self) -> None:
        """Set the time of this wait to 0."""
        self._checked_s, self._has_named = time.perf_counter(), False
        self.waited_s = self._counted_s = 0.0

    def until(self, condition: Callable[[], object]) -> None:
        """Wait without using the core until a condition holds; see `check`."""
        pause_s = MIN_PAUSE_S
        with answers.turn(False):
            while not condition():
                self.check()
                time.sleep(pause_s)
                pause_s = min(1.5 * pause_s, MAX_PAUSE_S if self.waited_s < LONG_WAIT_S else LONG_PAUSE_S)

    def meet(self, transfer: Callable[[], object] = bool, awaits_closed: bool = True) -> None:
        """Arrive at the next meeting, and call ``transfer`` until this rank has passed it."""

        def has_passed() -> bool:
            transfer()
            with lock:
                self._presence.look()
                if is_past := self._rules.may_pass(awaits_closed):
                    self._presence.look()
            return is_past

        self._awaits_closed = awaits_closed
        with lock:
            self._rules.arrive()
        self.until(has_passed)

    def check(self, is_held_up_by: Callable[[set[int]], object] = bool) -> None:
        """Count the time since the last call, and act if this wait ``is_held_up_by`` the silent and absent ranks."""
        attend()
        now, rules, patience = time.perf_counter(), self._rules, self._patience
        self.waited_s += min(now - self._checked_s, LONGEST_STEP_S)
        self._checked_s = now
        if self.waited_s < self._counted_s + self._period_s:
            return
        with lock:
            self._presence.look()
            if not self._counted_s:
                rules.begin_wait()
            rules.awaits_rounds = patience.leaves_out and not rules.work and self._awaits_closed
            rules.waited(self.waited_s - self._counted_s)
            self._counted_s, silent = self.waited_s, rules.silent(SUSPECT_S)
            self._presence.look()
        if not patience.leaves_out and is_held_up_by(set(rules.missing.absent)):
            self._fail(left_out_error(self._presence.hosts_of(rules.missing.absent)))
        if silent and is_held_up_by({*silent, *rules.missing.ranks}):
            if patience.save is not None:
                with answers.turn(True):
                    patience.save(silent)
            with lock:
                self._act(is_held_up_by)

    def _act(self, is_held_up_by: Callable[[set[int]], object]) -> None:
        """Name the silent ranks, and at the limit leave them out or fail."""
        rules, patience, limit_s = self._rules, self._patience, self._patience.seconds()
        silent = rules.silent(SUSPECT_S)
        is_first = rules.is_first_waiting(SUSPECT_S + self._period_s)
        overdue = rules.silent(limit_s + ERROR_DELAY_S * (not is_first))
        if overdue and patience.leaves_out and rules.can_spare(silent):
            named = hosts_text(self._presence.hosts_of(overdue))
            leave_out(self._presence, overdue, f"{named} did not answer for {limit_s:g} s ({patience.option})")
            return
        if overdue and (
            not rules.can_spare(overdue) if patience.leaves_out else is_held_up_by({*overdue, *rules.missing.ranks})
        ):
            hosts = self._presence.hosts_of(rules.silent(limit_s - SUSPECT_S))  # the ranks of a node freeze together
            why = "Fewer than half of the ranks remain." if patience.leaves_out else "The others cannot go on alone."
            remedy = f"Raise {patience.option} if that is expected." if limit_s >= patience.limit_s else STOPPED
            self._fail(SilenceError(f"{hosts_text(hosts)} did not answer for {limit_s:g} s. {why} {remedy}", hosts))
        notice_s = NOTICE_S * 2**Waiting._n_notices
        if is_first and not self._has_named and (late := rules.silent(notice_s)):
            self._has_named, Waiting._n_notices = True, Waiting._n_notices + 1
            limit = "without a limit" if limit_s == math.inf else f"for at most {limit_s:g} s"
            sys.stderr.write(
                f"goco: {hosts_text(self._presence.hosts_of(late))} did not answer for {notice_s:g} s, and may be "
                f"frozen or busy. The others wait {limit}. Set {patience.option} to change that.\n"
            )


def leave_out(presence: Presence, ranks: list[int], fact: str) -> None:
    """Go on without some ranks for the rest of the job, and print the reason."""
    with lock:
        presence.rules.lose(ranks)
        presence.look()
    sys.stderr.write(f"goco: {fact}. The other ranks go on alone, and then end the job.\n")


def left_out_error(hosts: dict[int, str]) -> SilenceError:
    """Return the error of a call that needs ranks which were left out before."""
    return SilenceError(f"This call needs {hosts_text(hosts)}, which the job has left out. Start it again.", hosts)
