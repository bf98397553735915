"""Average a worker's vector with those of its neighbours, some of which may be late or missing."""

from collections.abc import Sequence
from dataclasses import dataclass

from goco_mpi.compute.fused import weighted_sum
from goco_mpi.compute.vectors import Array
from goco_mpi.core.timetable import Timetable
from goco_mpi.protocol.attendance import growing_age


@dataclass(frozen=True)
class Received:
    """The newest vector that a worker has received from one neighbour.

    Attributes
    ----------
    value : ndarray of shape (n_params,) or None
        None until the first one has arrived.
    age : int
        Rounds since the vector was sent. Negative if the neighbour is ahead.
    """

    value: Array | None
    age: int


def age_limit(rule: str, max_age: int) -> int:
    """Return the largest age of a message that is used under a value of ``late_messages``.

    Only ``use_older`` uses messages of earlier rounds.

    Examples
    --------
    >>> age_limit("skip", 20), age_limit("use_older", 20)
    (0, 20)
    """
    return max_age if rule == "use_older" else 0


@dataclass(frozen=True, eq=False)
class Mixing:
    """The mixing weights of one worker, and the largest age of a vector that it uses.

    Attributes
    ----------
    weights : ndarray of shape (degree,)
        w_ij of the neighbours, in the order of the inbox.
    max_age : int
        Older vectors are ignored; see `age_limit`.
    timetable : Timetable, optional
        With a schedule, ``weights`` are only the means of a period, and `of_step` has those to mix with.
    age_grows : bool
        Whether `of_step` replaces ``max_age`` by `goco_mpi.protocol.attendance.growing_age`.
    """

    weights: Array
    max_age: int
    timetable: Timetable | None = None
    age_grows: bool = False

    def of_step(self, round_: int, inbox: Sequence[Received], counted: list[int]) -> Mixing:
        """Return the mixing for a step with these messages. See `Timetable.count` for ``counted``, at first all 0."""
        if self.timetable is None:
            return Mixing(self.weights, growing_age(round_)) if self.age_grows else self
        ages = [None if one.value is None else one.age for one in inbox]
        return Mixing(self.timetable.count(round_, ages, counted), self.max_age)

    def mix(self, own: Array, inbox: Sequence[Received], out: Array) -> list[bool]:
        """Average with the neighbours: x_i = v_i + sum_j w_ij (vhat_j - v_i).

        The sum is over the neighbours whose newest vector is not older than ``max_age`` rounds. The weight of the
        others is added to the worker's own.

        Parameters
        ----------
        own : ndarray of shape (n_params,)
            v_i, the worker's vector after its local step.
        inbox : sequence of Received, length degree
        out : ndarray of shape (n_params,)
            Overwritten with x_i. Must not be ``own`` or a vector of the inbox.

        Returns
        -------
        list of bool, length degree
            Which neighbours were used.

        Notes
        -----
        With ``max_age = 0`` the result is biased if some links are late more often than others. A larger limit removes
        most of that bias, and still stops the use of a failed neighbour's last vector.
        """
        used = [received.value is not None and received.age <= self.max_age for received in inbox]
        terms = [
            (weight, received.value)
            for weight, received, use in zip(self.weights, inbox, used, strict=True)
            if use and weight and received.value is not None
        ]
        weighted_sum(out, [(1.0 - sum(weight for weight, _ in terms), own), *terms])
        return used
