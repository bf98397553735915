"""The MPI job that all engines share: its start, session, membership, signals and exit."""
