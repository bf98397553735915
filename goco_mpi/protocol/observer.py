"""The base class of observers, which are called in a rank's rounds: checkpoints, stop conditions, records, progress."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    import numpy as np
    from numpy.typing import NDArray

    from goco_mpi.protocol.observed_rounds import Rounds


class Observer:
    """An object that is called at fixed points of a rank's rounds. Subclasses define the methods that they need.

    The argument ``rank`` of each method is the rank's `Rounds`. Among others it has

    - ``round``, ``params`` and ``last``, which describes the previous round;
    - ``local_loss(params)``: this rank's part of the training loss F. The parts of all ranks add up to F. A rank whose
      shards are all counted by other holders has the part 0;
    - ``all_counts()``: the numbers of rounds, gradients and messages so far;
    - ``stop(reason)``, which ends the run on all ranks.

    A method must be quick, as the neighbours wait meanwhile, and must not change the objects that it reads. A slow rank
    may jump over rounds. Ranks may have different observers.

    With the default method a round is one sum: `before_send` comes before the rank computes its shards, and
    `before_mix` when it has the total.

    Attributes
    ----------
    needs_loss : bool
        Whether the ranks exchange their parts of the training loss during the run, so that
        ``rank.exchange.total_loss()`` estimates it. One observer on one rank is enough. ``rank.local_loss`` does not
        need it.
    needs_params : bool
        Whether ``rank.params`` must be up to date in every round. A wide model on many ranks sends less if no observer
        on any rank needs that.

    Examples
    --------
    >>> class PrintRound(Observer):
    ...     def after_round(self, rank):
    ...         print("round", rank.round, "begins")
    """

    needs_loss = False
    needs_params = True

    def start(self, rank: "Rounds") -> None:
        """Is called before the first round."""

    def before_round(self, rank: "Rounds") -> None:
        """Is called before the gradient of a round begins."""

    def before_send(self, rank: "Rounds") -> None:
        """Is called before the rank takes its local step and sends its vector."""

    def before_mix(self, rank: "Rounds") -> None:
        """Is called after the wait, before the rank mixes the vectors that have arrived."""

    def after_round(self, rank: "Rounds") -> None:
        """Is called after mixing.

        ``rank.last`` describes the exchange. ``rank.round`` is the next round, or still the same one if the exchange
        was in the middle of a gradient.
        """

    def poll(self, rank: "Rounds") -> None:
        """Is called between rounds, between the blocks of a gradient and in long sums, to check for a stop."""

    def finish(self, rank: "Rounds") -> None:
        """Is called after the last round."""

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the observer for a checkpoint."""
        return {}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Restore what `state_dict` returned, before `start`."""


class CallAfterRound(Observer):
    """Calls a function with the round and the parameters after each round; a StopIteration from it ends the run.

    Parameters
    ----------
    function : callable (round, params) -> object
    """

    def __init__(self, function: "Callable[[int, NDArray[np.float64]], object]") -> None:
        self._function = function

    def after_round(self, rank: "Rounds") -> None:
        """Call the function, but not for a step that only listens: the round's own step follows it."""
        if rank.last.only_listened:
            return
        try:
            rank.run_callback(self._function, rank.round, rank.params)
        except StopIteration:
            rank.stop("callback")
