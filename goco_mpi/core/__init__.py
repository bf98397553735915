"""The mathematics of gossip: graphs, placements, codes and methods."""
