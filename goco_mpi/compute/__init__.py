"""Computing on one rank: threads, long vectors, random streams and the compiled kernels."""
