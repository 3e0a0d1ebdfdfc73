"""The built-in participants of two-phase commit, around their core."""
