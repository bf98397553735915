"""The parts of exact GOCO (`goco_mpi.core.methods.goco_exact`). A *share* is the shards that one rank owns."""
