"""Writes the Python source of messages, stubs, service bases and descriptors."""

__all__: list[str] = []
