"""Converts Python values to JSON and back by their annotations, and keeps what another release has stored. No I/O."""
