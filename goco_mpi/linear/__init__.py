"""Linear models: their losses, solvers, paths of penalties and scores."""
