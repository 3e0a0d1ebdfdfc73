"""The gRPC service config: per-method settings, in Python or gRPC's JSON."""
