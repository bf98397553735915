"""The parts of the benchmark `benchmarks.slow_nodes`."""
