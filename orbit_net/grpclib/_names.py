"""Keeps the adapter's attributes apart from those of a program's subclass.

A subclass that was written for grpclib may use any name that grpclib does not. So the adapter's own attributes are
private to their class, or start with ``_orbit_``.
"""

from __future__ import annotations

from typing import Any

__all__ = ["FormerName"]


class FormerName:
    """Reads the attribute ``name``, unless the program has assigned this one. With None, there is no such attribute."""

    def __init__(self, name: str | None) -> None:
        self._name = name

    def __set_name__(self, owner: type, former: str) -> None:
        self._former = former

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None or self._name is None:
            raise AttributeError(f"{owner.__name__!r} object has no attribute {self._former!r}")
        return getattr(instance, self._name)
