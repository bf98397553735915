"""Partial means on MPI."""
