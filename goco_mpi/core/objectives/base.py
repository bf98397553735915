"""The released import path of `goco_mpi.linear.objectives.base`."""

from goco_mpi.linear.objectives.base import *  # noqa: F403
