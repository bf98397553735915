"""Exact sums over replicated shards, which wait for no slow rank. ``driver.py`` carries out the ``rules`` on MPI."""
