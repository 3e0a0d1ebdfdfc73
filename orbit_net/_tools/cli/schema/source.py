"""The interface of a source of protobuf descriptors: files or server reflection."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence


class DescriptorSource(Protocol):
    """Provides serialized FileDescriptorProtos. Raises :class:`Failure` if a lookup fails."""

    async def services(self) -> Sequence[str]:
        """Return the full names of the services."""
        ...

    async def files_of(self, symbol: str) -> Sequence[bytes]:
        """Return the file that declares a name, and maybe some that it imports; nothing if there is none."""
        ...

    async def files_called(self, name: str) -> Sequence[bytes]:
        """Return the file that others import by this name, and maybe some that it imports; nothing if there is none."""
        ...
