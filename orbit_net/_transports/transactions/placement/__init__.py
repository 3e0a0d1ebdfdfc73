"""The placement of stored states on nodes without an ``OrbitNode``: its check, and the move after a change of nodes."""
