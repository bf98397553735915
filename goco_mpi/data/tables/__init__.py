"""Tables with named columns: their files, the kinds of their columns, and their encoding as features."""
