"""The MPI side of `goco_mpi.protocol.membership`: reports, waits, calls without some ranks, and the end of a job."""
