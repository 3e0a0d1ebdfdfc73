"""Raft consensus: the sans-IO core, and its driver, storage and gRPC transport."""
