"""The state of a simulator in a checkpoint. It is in this folder, as a checkpoint stores no objects of later ones."""

from dataclasses import dataclass, field
from typing import Any

from numpy.typing import NDArray

type Flattened = tuple[str, dict[str, NDArray[Any]]]
"""A result of `goco_mpi.record.flatten.flatten`."""


@dataclass
class SimulatorState:
    """The state of all simulated ranks. Only the version of goco that wrote it can use it.

    Attributes
    ----------
    common : dict
        The parts that belong to no single rank.
    ranks : list of Flattened
        The state of each rank. They are flattened one by one, as each refers to the rows of its own rank.
    is_stacked : bool
        Whether it is that of a method on matrices.
    """

    common: dict[str, Any] = field(default_factory=dict)
    ranks: list[Flattened] = field(default_factory=list)
    is_stacked: bool = False
