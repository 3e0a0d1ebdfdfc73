"""grpcio's private names that others import: the classes of handlers, and the version check of generated stubs."""

from __future__ import annotations

from orbit_net.grpcio._handlers import DictionaryGenericHandler, RpcMethodHandler

__all__ = ["DictionaryGenericHandler", "RpcMethodHandler", "first_version_is_lower"]


def first_version_is_lower(version1: str, version2: str) -> bool:
    """Return whether ``version1`` precedes ``version2``. Only major, minor and patch count; False if unreadable."""
    try:
        first, second = ([int(part) for part in text.partition("+")[0].split(".")[:3]] for text in (version1, version2))
    except ValueError:
        return False
    return first < second
