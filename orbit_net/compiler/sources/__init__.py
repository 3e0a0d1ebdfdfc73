"""Finds the ``.proto`` files and descriptor sets to compile: in folders, patterns and buf projects."""

__all__: list[str] = []
