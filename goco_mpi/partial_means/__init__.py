"""Means of the gradients that are ready. ``driver.py`` carries out the ``rules`` on MPI."""
