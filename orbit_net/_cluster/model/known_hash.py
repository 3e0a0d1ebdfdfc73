"""Names that are looked up all the time: their hash is computed once."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Hashable


class Hashed:
    """The base of a frozen dataclass that remembers its hash: one transaction looks such names up 170 times.

    That is no field: who takes a copy, or reads one that another process has pickled, computes it anew::

        def __hash__(self) -> int:
            try:
                return self._hash
            except AttributeError:
                return self._hash_of(self.key)
    """

    __slots__ = ("_hash",)
    _hash: int

    def _hash_of(self, value: Hashable) -> int:
        """Remember and return the hash of what makes it equal to others."""
        made = hash(value)
        _remember(self, made)
        return made


_remember = Hashed.__dict__["_hash"].__set__  # past the ``__setattr__`` of what is frozen
