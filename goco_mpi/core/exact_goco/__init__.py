"""Exact GOCO, which gossips quadratic models. Begin with ``method.py``. A *share* is the shards that one rank owns."""
