"""GOCO without MPI: methods, graph, placement, weights, rounds and exchange. Begin with ``rounds.py``."""
