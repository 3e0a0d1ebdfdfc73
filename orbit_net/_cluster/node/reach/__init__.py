"""Keeps work away from nodes that cannot be reached or keep crashing. See ``docs/internals/reachability.md``."""
