"""GOCO on MPI, and all other methods in which each rank steps and exchanges vectors: engine, driver and transport."""
