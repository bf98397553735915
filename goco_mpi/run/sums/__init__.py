"""The engine of the default method, in which each round is one exact sum of a solver."""
