"""The rules by which a job goes on without a rank. Begin with `goco_mpi.protocol.membership.verdicts`."""
