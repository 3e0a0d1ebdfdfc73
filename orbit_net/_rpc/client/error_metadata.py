"""The metadata of a Connect error.

Connect's servers send an error's metadata as plain headers. Suppose that a server sends ``retry-hint`` with an error,
and a gateway adds ``set-cookie`` to the response. The client receives two headers, and cannot determine which of them
belongs to the error.

This module presents the metadata as a mapping in which lookup and iteration differ:

- A lookup by name, such as ``metadata["retry-hint"]``, searches the response's headers as well as its trailers. A
  program that looks up a name wants its value, wherever in the response it arrived.
- Iteration lists only the trailers, and skips all headers. So a program that forwards or logs all metadata does not
  pass on the gateway's ``set-cookie``.

A lookup never finds cookies, authorization headers or ``Location``.
"""

from __future__ import annotations

from typing import Any, Self

from multidict import MultiDict

from orbit_net._rpc.http2.metadata import Metadata, MetadataValue


class ErrorMetadata(MultiDict[MetadataValue]):
    """Trailers whose lookups by name also find ``headers``. Pickles refer to this class by name."""

    headers: Metadata = MultiDict()

    def _all(self) -> Any:
        return MultiDict([*self.items(), *self.headers.items()])

    def __contains__(self, key: object) -> bool:
        return key in self._all()

    def __getitem__(self, key: str) -> Any:
        return self._all()[key]

    def get(self, *positional: Any, **named: Any) -> Any:
        """Return the first value of a key, or a default."""
        return self._all().get(*positional, **named)

    def getone(self, *positional: Any, **named: Any) -> Any:
        """Return the first value of a key."""
        return self._all().getone(*positional, **named)

    def getall(self, *positional: Any, **named: Any) -> Any:
        """Return the values of a key, those of the trailers first."""
        return self._all().getall(*positional, **named)

    def popone(self, key: str, *positional: Any, **named: Any) -> Any:
        """Remove and return the first value of a key."""
        if super().__contains__(key):
            return super().popone(key)
        self.headers = MultiDict(self.headers)
        return self.headers.popone(key, *positional, **named)

    pop = popone

    def popall(self, key: str, *positional: Any, **named: Any) -> Any:
        """Remove and return the values of a key."""
        values = self.getall(key, *positional, **named)
        while key in self:
            self.popone(key)
        return values

    def __delitem__(self, key: str) -> None:
        self.popall(key)

    def copy(self) -> Self:
        """Return a copy that finds the same headers."""
        copy = type(self)(self.items())
        copy.headers = self.headers  # replaced, and never changed in place
        return copy

    __copy__ = copy

    def __bool__(self) -> bool:
        return bool(self._all())  # for `(error.trailing_metadata or {}).get(key)`

    def __reduce__(self) -> Any:
        return type(self), (list(self.items()),), vars(self)
