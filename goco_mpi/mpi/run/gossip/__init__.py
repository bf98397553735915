"""The engine of GOCO, and of all other methods in which each rank steps and exchanges vectors."""
