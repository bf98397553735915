"""Successive simulations in one process, as a plan or a sweep makes them, need the memory of one."""

import gc
import tracemalloc

import pytest

import goco_mpi

EXPERIMENT = {
    "rounds": 2,
    "data": {"source": "synthetic_regression", "synthetic": {"n_samples": 40, "n_features": 40_000}},
    "model": {"kind": "least_squares"},
    "method": {"kind": "goco", "learning_rate": 1e-7},
}


@pytest.mark.medium
def test_a_large_simulation_of_a_built_in_model_frees_the_arrays_of_the_last_one():
    gc.disable()  # Python seldom collects in such runs
    tracemalloc.start()
    try:
        kept = []
        for _ in range(3):
            goco_mpi.simulate(EXPERIMENT, 4, time=True)
            kept.append(tracemalloc.get_traced_memory()[0])
    finally:
        tracemalloc.stop()
        gc.enable()
    assert kept[2] - kept[0] < 1e6
