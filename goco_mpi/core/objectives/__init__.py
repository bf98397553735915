"""The released import path of `goco_mpi.linear.objectives`."""

from goco_mpi.linear.objectives import *  # noqa: F403
from goco_mpi.linear.objectives import _CLASSES as _CLASSES
