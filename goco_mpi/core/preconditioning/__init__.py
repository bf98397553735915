"""Gossip with one fixed preconditioner that all ranks share: its sums, its learning rates, and the changed step."""
