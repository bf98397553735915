"""Minimise a loss that is a sum over pieces of data."""
