"""Chooses the Python name of each protobuf declaration, and keeps the names of a module from colliding."""

__all__: list[str] = []
