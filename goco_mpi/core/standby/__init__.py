"""The released import paths of `goco_mpi.pieces`."""
