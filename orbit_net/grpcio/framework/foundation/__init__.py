"""Helpers of grpcio for threads."""
