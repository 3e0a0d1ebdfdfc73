"""Name resolution: from a gRPC channel's target to the addresses of its servers."""
