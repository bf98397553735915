"""Seed the global generators, from which the code of users draws first parameters, dropout and augmentations."""

import random
import sys

import numpy as np

from goco_mpi.core.own_rows import N_SEEDS


def seed_globals(seed: int) -> None:
    """Seed those of Python and numpy, and that of PyTorch if it is imported."""
    random.seed(seed)
    np.random.seed(seed % N_SEEDS)  # noqa: NPY002
    if (torch := sys.modules.get("torch")) is not None:
        torch.default_generator.manual_seed(seed)  # torch.manual_seed also looks for all kinds of devices
