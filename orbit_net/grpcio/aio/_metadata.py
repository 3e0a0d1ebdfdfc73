"""The metadata container of ``grpc.aio``."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Any, Self

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from collections.abc import ItemsView, Iterable, Iterator, KeysView, ValuesView

MetadataKey = str
MetadataValue = str | bytes


@set_module("orbit_net.grpcio.aio")
class Metadata(Collection[tuple[str, MetadataValue]]):
    """A mapping from keys to one or more values. Iteration yields pairs, grouped by key.

    Indexing reads, replaces or deletes the first value of a key.
    """

    def __init__(self, *args: tuple[str, MetadataValue]) -> None:
        self._metadata: dict[str, list[MetadataValue]] = {}
        for key, value in args:
            self.add(key, value)

    @classmethod
    def from_tuple(cls, raw_metadata: Iterable[tuple[str, MetadataValue]] | None) -> Self:
        """Create metadata from pairs; None gives empty metadata."""
        return cls(*raw_metadata or ())

    def add(self, key: str, value: MetadataValue) -> None:
        """Append a value to those of ``key``."""
        self._metadata.setdefault(key, []).append(value)

    def get(self, key: str, default: Any = None) -> Any:
        """Return the first value of ``key``, or ``default``."""
        values = self._metadata.get(key)
        return values[0] if values else default

    def get_all(self, key: str) -> list[MetadataValue]:
        """Return all values of ``key``."""
        return self._metadata.get(key, [])

    def set_all(self, key: str, values: list[MetadataValue]) -> None:
        """Replace all values of ``key``."""
        self._metadata[key] = values

    def delete_all(self, key: str) -> None:
        """Remove ``key``. Raises :class:`KeyError` if it is missing."""
        del self._metadata[key]

    def keys(self) -> KeysView[str]:
        """Return the keys."""
        return self._metadata.keys()

    def values(self) -> ValuesView[list[MetadataValue]]:
        """Return the list of values of each key."""
        return self._metadata.values()

    def items(self) -> ItemsView[str, list[MetadataValue]]:
        """Return each key with the list of its values."""
        return self._metadata.items()

    def __getitem__(self, key: str) -> MetadataValue:
        values = self._metadata.get(key)
        if not values:
            raise KeyError(key)
        return values[0]

    def __setitem__(self, key: str, value: MetadataValue) -> None:
        self._metadata[key] = [value, *self.get_all(key)[1:]]

    def __delitem__(self, key: str) -> None:
        values = self._metadata[key]
        if len(values) > 1:
            self._metadata[key] = values[1:]
        else:
            del self._metadata[key]

    def __contains__(self, key: object) -> bool:
        return key in self._metadata

    def __iter__(self) -> Iterator[tuple[str, MetadataValue]]:
        return ((key, value) for key, values in self._metadata.items() for value in values)

    def __len__(self) -> int:
        return sum(map(len, self._metadata.values()))

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Metadata):
            return self._metadata == other._metadata
        return tuple(self) == other if isinstance(other, tuple) else NotImplemented

    def __add__(self, other: object) -> Metadata:
        return Metadata(*self, *other) if isinstance(other, Metadata | tuple) else NotImplemented

    def __repr__(self) -> str:
        return f"{type(self).__name__}({tuple(self)!r})"
