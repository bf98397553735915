"""The released import path of `goco_mpi.pieces.piece_holders`."""

from goco_mpi.pieces.piece_holders import *  # noqa: F403
