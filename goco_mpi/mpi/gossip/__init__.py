"""Gossip on MPI's graph communicators."""
