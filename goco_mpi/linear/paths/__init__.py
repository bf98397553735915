"""Choose the strength of a penalty on held-out rows. `goco_mpi.linear.paths.search` is the algorithm."""
