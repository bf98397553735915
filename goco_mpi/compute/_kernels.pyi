from typing import Any

import numpy as np
from numpy.typing import NDArray

PROCESSOR: str

def dense(
    kind: int,
    features: NDArray[Any],
    targets: NDArray[np.float64],
    weights: NDArray[np.float64],
    params: NDArray[np.float64],
    out: NDArray[np.float64] | None,
    with_loss: bool,
    intercept: bool = False,
    offsets: NDArray[np.float64] | None = None,
    /,
) -> float: ...
def csr(
    kind: int,
    data: NDArray[Any],
    indices: NDArray[Any],
    indptr: NDArray[Any],
    ones: bool,
    start: int,
    stop: int,
    n_columns: int,
    targets: NDArray[np.float64],
    weights: NDArray[np.float64],
    params: NDArray[np.float64],
    out: NDArray[np.float64] | None,
    with_loss: bool,
    intercept: bool = False,
    offsets: NDArray[np.float64] | None = None,
    /,
) -> float: ...
def check_csr(data: NDArray[Any], indices: NDArray[Any], indptr: NDArray[Any], n_columns: int, /) -> bool: ...
def weigh(kind: int, arrays: tuple[NDArray[Any], ...], /) -> float: ...
def count_tiles(arrays: tuple[NDArray[Any], ...], /) -> None: ...
def fill_tiles(arrays: tuple[NDArray[Any], ...], /) -> None: ...
def tile_product(arrays: tuple[NDArray[Any], ...], /, *ranges_width_and_power: int) -> None: ...
def slot_product(arrays: tuple[NDArray[Any], ...], width: int, is_forward: bool, /) -> None: ...
def dense_product(features: NDArray[Any], values: NDArray[Any], table: NDArray[Any], power: int, /) -> None: ...
def sparse_gram(arrays: tuple[NDArray[Any], ...], size: int, intercept: bool, /) -> None: ...
def add_triangle(arrays: tuple[NDArray[Any], ...], first: int, end: int, /) -> None: ...
def spread_triangle(arrays: tuple[NDArray[Any], ...], size: int, /) -> None: ...
def factor_product(arrays: tuple[NDArray[Any], ...], n_entries: int, /) -> float: ...
def move_columns(arrays: tuple[NDArray[Any], ...], width: int, adds: bool, /) -> None: ...
def combine(steps: list[tuple[Any, ...]], n_stored: int, start: int, stop: int, totals: NDArray[Any], /) -> None: ...
