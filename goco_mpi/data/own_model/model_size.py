"""The messages and the memory that the parameters of a user's model need, apart from its data and activations."""

from dataclasses import dataclass

from goco_mpi.config.layout import Layout
from goco_mpi.errors import InputError
from goco_mpi.record.recorders import n_snapshots

OWN_VECTORS = 20
"""Copies of the parameters on a rank beside messages and snapshots: in the model, the method and the evaluation."""
MESSAGES_PER_NEIGHBOR = 3
"""Two buffers for receiving, and at most one for sending."""
MANY_BYTES = 64e6
"""Bytes per rank and round from which messages take longer than a usual gradient."""
MB, GIB = 1e6, 2**30


@dataclass(frozen=True)
class ModelSize:
    """The needs of the busiest rank.

    Attributes
    ----------
    n_params : int
    bytes_per_round : float
        The bytes that it sends.
    memory : float
        In bytes.
    """

    n_params: int
    bytes_per_round: float
    memory: float

    @classmethod
    def of(cls, layout: Layout, n_params: int, keeps_history: bool = True) -> ModelSize:
        """Return the needs of a model with so many parameters. A simulation keeps no parameters for its history."""
        config, message = layout.config, layout.method.number_type().itemsize * layout.method.message_size(n_params)
        n_neighbors, n_sent = layout.messages_of_rank()
        n_vectors = OWN_VECTORS
        if keeps_history:
            n_vectors += min(2 + config.rounds // config.record.every, n_snapshots(8 * n_params))
        return cls(n_params, n_sent * message, 8 * n_params * n_vectors + MESSAGES_PER_NEIGHBOR * n_neighbors * message)

    def check_memory(self, available: int, n_ranks: int = 1) -> None:
        """Raise an `InputError` if a process for so many ranks would need more than the available bytes."""
        if (needed := n_ranks * self.memory) > available:
            place = "on a rank" if n_ranks == 1 else f"for {n_ranks} simulated ranks"
            raise InputError(
                f"A model of {self.n_params} parameters needs about {needed / GIB:.3g} GiB of memory {place}. Got "
                f"{available / GIB:.3g} GiB. Use topology.kind = 'ring', a higher record.every or more memory, or "
                "train it with goco_mpi.torch.DataParallel."
            )

    @property
    def notice(self) -> str | None:
        """A sentence if the messages are likely to take most of the time."""
        if self.bytes_per_round < MANY_BYTES:
            return None
        return (
            f"A rank sends {self.bytes_per_round / MB:.0f} MB per round for {self.n_params} parameters, which may take "
            "longer than a gradient. Use fewer neighbours, as with topology.kind = 'one_peer'."
        )
