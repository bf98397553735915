"""The rules of gossip between neighbours, and of a master with its workers."""
