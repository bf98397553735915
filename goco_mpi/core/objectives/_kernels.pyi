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
    /,
) -> float: ...
def check_csr(data: NDArray[Any], indices: NDArray[Any], indptr: NDArray[Any], n_columns: int, /) -> bool: ...
def weigh(kind: int, arrays: tuple[NDArray[Any], ...], /) -> float: ...
def count_tiles(arrays: tuple[NDArray[Any], ...], /) -> None: ...
def fill_tiles(arrays: tuple[NDArray[Any], ...], /) -> None: ...
def tile_product(arrays: tuple[NDArray[Any], ...], /, *ranges_width_and_power: int) -> None: ...
def half_gram(arrays: tuple[NDArray[Any], ...], size: int, intercept: bool, /) -> None: ...
def combine(steps: list[tuple[Any, ...]], n_stored: int, start: int, stop: int, totals: NDArray[Any], /) -> None: ...
