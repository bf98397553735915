"""Standby sums on MPI."""
