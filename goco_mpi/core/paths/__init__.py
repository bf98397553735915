"""Choose the strength of a penalty on held-out rows. `goco_mpi.core.paths.search` is the algorithm."""
