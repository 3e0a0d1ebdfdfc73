"""Utilities shared by the gRPC runtime and the cluster layer."""
