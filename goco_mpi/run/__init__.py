"""The steps of a run on MPI, from loading the data to writing the run directory."""
