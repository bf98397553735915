"""The ranks that hold each piece of a sum, and the groups in which they add."""
