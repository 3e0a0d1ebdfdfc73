"""Converts Python values to JSON and back, according to their annotations. No I/O.

Stored fields that this node's version of a class lacks are kept, and written back.
"""
