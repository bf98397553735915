"""Choose the numbers of nodes of a scaling study (``goco jobscript --scaling``)."""

from collections.abc import Callable

from goco_mpi.errors import InputError, with_and

MAX_FIRST_NODES = 64
"""Largest number of nodes that is tried as the first of a series, if no power of two fits."""


def series(most: int, check: Callable[[int], object]) -> tuple[list[int], list[str]]:
    """Return the numbers of nodes that fit the experiment, and a notice if some are left out.

    They are 1, 2, 4, ... and ``most``. If no smaller power of two fits, they double from the fewest nodes that fit.

    Parameters
    ----------
    most : int
    check : callable (nodes)
        Raises an `InputError` if the experiment does not fit so many nodes.

    Raises
    ------
    InputError
        If the experiment does not fit ``most`` nodes, or no smaller number.
    """
    check(most)
    errors: dict[int, InputError] = {}

    def fits(nodes: int) -> bool:
        try:
            check(nodes)
        except InputError as error:
            errors[nodes] = error
        return nodes not in errors

    powers = _doubled(1, most)
    fewer = list(filter(fits, powers))
    left_out = [nodes for nodes in powers if nodes not in fewer]
    if not left_out:
        return [*fewer, most], []
    reason = f"On {_nodes(left_out[-1:])}: {errors[left_out[-1]]}"
    if not fewer:
        first = next(filter(fits, range(3, min(most, MAX_FIRST_NODES + 1))), None)
        if first is None:
            raise InputError(
                f"--scaling needs runs on fewer nodes than {most}, and the experiment does not fit them. {reason} "
                "Change that key, or raise --nodes."
            )
        fewer = list(filter(fits, _doubled(first, most)))
    return [*fewer, most], [f"--scaling runs on {_nodes([*fewer, most])}, and leaves out {_nodes(left_out)}. {reason}"]


def _doubled(first: int, most: int) -> list[int]:
    return [first << power for power in range(most.bit_length()) if first << power < most]


def _nodes(numbers: list[int]) -> str:
    return "1 node" if numbers == [1] else f"{with_and(map(str, numbers))} nodes"
