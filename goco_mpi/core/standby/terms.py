"""The released import path of `goco_mpi.pieces.terms`."""

from goco_mpi.pieces.terms import *  # noqa: F403
