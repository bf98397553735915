"""The messages by which ranks agree on who takes part in the steps of a partial mean."""

import math
from collections.abc import Mapping
from enum import IntEnum
from typing import Any, Self

import msgspec
import numpy as np
from numpy.typing import NDArray

Vector = NDArray[Any]

STEPS = 2**20
"""Steps under one order. A version of the state is the number of the order times this, plus the step under it."""


class Kind(IntEnum):
    """The kinds of messages of a partial mean."""

    PART = 0
    """A part of a gradient, for the rank that adds it up."""
    SUM = 1
    """The sum of a part."""
    STATE = 2
    """A part of the state, for a rank that lacks it."""
    READY = 3
    """Asks the coordinator for an order."""
    ORDER = 4
    """Gives an order, also to ranks that it leaves out."""
    TERM = 5
    """Answers a message of an older term."""
    HELD = 6
    """Confirms that the sender has the whole mean of a step, and the state before it."""
    INVENTORY = 7
    """Tells the ranks that send the state what they may leave out."""


class Waiting(IntEnum):
    """The time for which a step waits for late ranks."""

    USUAL = 0
    """A little longer than a gradient usually takes."""
    LONG = 1
    """Long enough for a slow rank, but not for a frozen one."""
    ALWAYS = 2
    """Until all ranks take part."""


class _Encodable(msgspec.Struct, frozen=True, array_like=True):
    """Fields that are sent as MessagePack."""

    def encoded(self) -> Vector:
        """Return the bytes as a vector of uint16, the smallest type that a message can have."""
        return np.frombuffer(msgspec.msgpack.encode(self, enc_hook=np.generic.item), np.uint8).astype(np.uint16)

    @classmethod
    def decode(cls, numbers: Vector) -> Self:
        """Return the fields that a vector stands for."""
        return msgspec.msgpack.decode(numbers.astype(np.uint8).tobytes(), type=cls)


class Report(_Encodable, frozen=True):
    """The report of a rank that is ready.

    Attributes
    ----------
    number : int
        Counts the reports of the rank.
    seen : int
        The newest version that it knows of.
    version, step : int
        Those of its state.
    seconds : float
        Expected time of its next gradient.
    finishing : bool
        Whether it has no more gradients.
    counted : tuple of int
        For each rank, the version in which its gradient was last counted.
    waiting : Waiting
        The least that it needs.
    n_numbers : int
        Length of its gradient.
    held : int
        Version of a step whose mean it has, but which it has not ended; 0 if there is none.
    n_voters : int
        That of its `goco_mpi.protocol.quorum.Quorum`.
    needs_all : bool
        Whether it only takes an order that answers all remaining ranks. No step then makes its report out of date
        without them.
    has_own_data : bool
        Whether it knows of a slow rank with data of its own.
    """

    number: int
    seen: int
    version: int
    step: int
    seconds: float
    finishing: bool
    counted: tuple[int, ...]
    waiting: Waiting
    n_numbers: int
    held: int
    n_voters: int
    needs_all: bool
    has_own_data: bool = False


class Order(_Encodable, frozen=True):
    """The members of the next steps.

    Attributes
    ----------
    version : int
        Of the state after the first step.
    base, step : int
        Version of the state before it, and number of the step.
    members : tuple of int
        Of the first step.
    behind : tuple of int
        The members with another state than ``base``.
    regulars : tuple of int
        The members of the steps after it.
    seconds : float
        The usual time of a gradient.
    finishing : bool
        Whether there is no step, and all ranks end with the state of ``base``.
    counted : tuple of int
        As in a `Report`, for the state of ``base``.
    answers : tuple of int
        For each rank, the number of the report that the order answers. A rank ignores an order that answers an older
        report than its last one, as its state has changed since.
    waiting : Waiting
        The most that a member needs.
    n_numbers : int
        Length of the gradients for the state of ``base``.
    holder : int or None
        If set, the first step averages nothing. This member passes on the mean of a step that may have ended for a
        rank which has not reported.
    n_voters : int
        The least that a member has reported; 0 in an order that no coordinator has given.
    has_own_data : bool
        Whether any member has reported that.
    """

    version: int
    base: int
    step: int
    members: tuple[int, ...]
    behind: tuple[int, ...]
    regulars: tuple[int, ...]
    seconds: float
    finishing: bool
    counted: tuple[int, ...]
    answers: tuple[int, ...] = ()
    waiting: Waiting = Waiting.USUAL
    n_numbers: int = 0
    holder: int | None = None
    n_voters: int = 0
    has_own_data: bool = False

    @classmethod
    def answering(
        cls,
        reports: Mapping[int, Report],
        coordinator: int,
        n_ranks: int,
        seen: int,
        seconds: float,
        limit_s: float,
        finishing: bool,
    ) -> Order:
        """Return the order of a coordinator that answers these reports.

        The ranks that have reported are members. Those whose gradients took at most ``limit_s`` are regulars. The
        version is above ``seen``, the newest one that any of them knows, and no other coordinator gives the same.
        """
        newest = max(reports.values(), key=lambda report: (report.version, report.step))
        holder = max(reports, key=lambda rank: reports[rank].held)
        is_newer = reports[holder].held > newest.version and reports[holder].step >= newest.step
        passes_on = is_newer and len(reports) < n_ranks and not finishing  # a failed rank may have ended it, too
        if passes_on:
            newest = reports[holder]
        donors = {holder} if passes_on else {rank for rank, one in reports.items() if one.version == newest.version}
        number = seen // STEPS // n_ranks + 1
        waiting = max(report.waiting for report in reports.values())
        limit_s = math.inf if waiting else limit_s
        return cls(
            version=(number * n_ranks + coordinator) * STEPS,
            base=newest.version,
            step=newest.step,
            members=tuple(sorted(reports)),
            behind=tuple(sorted(reports.keys() - donors)),
            regulars=tuple(sorted(rank for rank, report in reports.items() if report.seconds <= limit_s)),
            seconds=seconds,
            finishing=finishing,
            counted=newest.counted,
            answers=tuple(reports[rank].number if rank in reports else 0 for rank in range(n_ranks)),
            waiting=waiting,
            n_numbers=newest.n_numbers,
            holder=holder if passes_on else None,
            n_voters=min(report.n_voters for report in reports.values()),
            has_own_data=any(report.has_own_data for report in reports.values()),
        )
