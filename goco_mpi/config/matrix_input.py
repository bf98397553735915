"""Convert ``topology.matrix`` to rows of numbers, from a file, an array or a weighted networkx graph.

The checked experiment has the numbers themselves. A stored run therefore needs no file, and notices a changed one.
"""

import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from goco_mpi.compute.vectors import Array
from goco_mpi.config.matrix_text import parse_matrix
from goco_mpi.config.toml_text import read_text
from goco_mpi.errors import InputError


def with_matrix(raw: dict[str, Any]) -> dict[str, Any]:
    """Return the tables of an experiment with ``topology.matrix`` as an array, unless it is absent or a list."""
    table = raw.get("topology")
    if not isinstance(table, Mapping) or "matrix" not in table:
        return raw
    matrix = table["matrix"]
    if isinstance(matrix, str | os.PathLike):
        matrix = _read(Path(matrix))
    elif hasattr(matrix, "edges"):
        matrix = _of_graph(matrix)
    elif hasattr(matrix, "toarray"):
        matrix = matrix.toarray()
    elif hasattr(matrix, "__array__"):
        matrix = np.asarray(matrix)
    return {**raw, "topology": {**table, "matrix": matrix}}


def _read(path: Path) -> Array:
    """Read a file of numpy, or a text."""
    try:
        if path.suffix == ".npy":
            return np.asarray(np.load(path, allow_pickle=False))
        return parse_matrix(read_text(path))
    except (OSError, ValueError, EOFError) as error:
        reason = getattr(error, "strerror", None) or str(error).rstrip(".")
        raise InputError(
            f"topology.matrix must be a .npy file, or a text with one row and one column of numbers for each rank. "
            f"{str(path)!r} cannot be read: {reason}."
        ) from None


def _of_graph(graph: Any) -> Array:
    """Return the matrix of a graph: the edge (j, i) has W[i, j]. Without a loop, a node keeps the rest of 1."""
    n_nodes = len(graph)
    if other := [node for node in graph if node not in range(n_nodes)]:
        raise InputError(
            f"topology.matrix needs a graph whose nodes are the ranks 0 to {n_nodes - 1}. Got the node {other[0]!r}. "
            "Use networkx.convert_node_labels_to_integers."
        )
    matrix = np.zeros((n_nodes, n_nodes))
    for sender, receiver, weight in graph.to_directed().edges(data="weight"):
        if not isinstance(weight, int | float | np.integer | np.floating):
            raise InputError(
                f"topology.matrix needs a graph with a number as the 'weight' of each edge. Got {weight!r} from rank "
                f"{sender} to rank {receiver}. For a graph without weights, use topology.kind = 'edges'."
            )
        matrix[int(receiver), int(sender)] += weight
    without_loop = [int(node) for node in graph if not graph.has_edge(node, node)]
    matrix[without_loop, without_loop] = 1.0 - matrix[without_loop].sum(axis=1)
    return matrix
