"""Give PyTorch the threads of this rank."""

import os

import torch

from goco_mpi.compute import threads
from goco_mpi.mpi.process import binding, launcher

PARALLEL_SIZE = 1 << 17
"""Length of a tensor for which PyTorch starts all its threads."""


def set_threads() -> None:
    """Limit PyTorch to the threads of this rank, and free them if OpenMP binds them to too few or to shared cores.

    If scikit-learn was imported first and has bound the process, PyTorch has taken that one place for the machine.
    """
    launcher.use_cores()
    n_threads, n_present = threads.count(), torch.get_num_threads()
    bound = binding.openmp_cores(torch._C.__file__) if launcher.openmp_binds() else frozenset()
    is_confined = n_present <= len(bound) < n_threads
    torch.set_num_threads(n_threads if is_confined else min(n_present, n_threads))
    if bound and (bound != os.sched_getaffinity(0) or 2 * n_threads <= len(bound)):
        torch.empty(PARALLEL_SIZE, device="cpu").fill_(1.0)
        binding.free_openmp_threads()
