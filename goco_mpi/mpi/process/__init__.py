"""The process of one rank: its launcher and cores, the start of MPI, polling, and aborts."""
