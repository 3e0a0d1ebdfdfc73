"""Helpers of grpcio for threads."""

__all__: list[str] = []
