"""Decides which incoming calls a node accepts: from whom, and at which stage of its lifecycle."""
