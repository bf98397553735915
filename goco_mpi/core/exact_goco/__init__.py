"""The parts of exact GOCO (`goco_mpi.core.exact_goco.method`). A *share* is the shards that one rank owns."""
