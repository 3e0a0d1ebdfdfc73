"""Raft consensus: the sans-IO algorithm, the task that runs it, storage and gRPC transport."""
