"""The error of a database or a store that no retry can help."""

from __future__ import annotations

from orbit_net.errors import StorageError


class Unusable(StorageError):
    """The store cannot be used until an operator acts: its format, its permissions or the credentials are wrong."""
