"""A multi-process key-value store replicated by Raft."""
