"""The file format, steps, messages and restored Raft log of a backup, for both kinds of node."""
