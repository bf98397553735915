"""Sums over pieces of data: their terms and holders, and the ranks that run algorithms on them."""
