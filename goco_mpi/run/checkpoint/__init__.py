"""Checkpoints of a run on MPI: each rank writes its part, and a run resumes. `goco_mpi.record` has the files."""
