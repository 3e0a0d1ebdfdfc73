"""The standard gRPC services."""
