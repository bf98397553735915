"""Save a simulation that has a run directory, and resume it."""
