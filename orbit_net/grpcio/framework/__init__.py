"""Helpers of grpcio that programs import."""

__all__: list[str] = []
