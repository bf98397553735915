"""The rules by which a rank sends its vector and waits: in gossip, with a master, or in an allreduce. No MPI."""
