"""A base class that caches the hash of identifiers used as dict keys."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Hashable


class Hashed:
    """Base of a frozen dataclass that caches its hash. One transaction hashes such identifiers over a hundred times.

    The cache is not a field, so a copy or an unpickled object computes it again::

        def __hash__(self) -> int:
            try:
                return self._hash
            except AttributeError:
                return self._hash_of(self.key)
    """

    __slots__ = ("_hash",)
    _hash: int

    def _hash_of(self, value: Hashable) -> int:
        """Cache and return ``hash(value)``."""
        made = hash(value)
        _remember(self, made)
        return made


_remember = Hashed.__dict__["_hash"].__set__  # bypasses the frozen ``__setattr__``
