"""The coordinator of two-phase commit, around its core."""
