"""Helpers of grpcio that programs import."""
