"""The ``orbit-net`` command line and its gRPC load generator."""
