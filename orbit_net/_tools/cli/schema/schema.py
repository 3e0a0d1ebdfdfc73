"""Looks up protobuf types for the command line, loading descriptors on demand from files or server reflection."""

from __future__ import annotations

from contextlib import suppress
from difflib import get_close_matches
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, Protocol

from google.protobuf.descriptor_pb2 import FileDescriptorProto  # type: ignore[import-untyped]
from google.protobuf.descriptor_pool import DescriptorPool  # type: ignore[import-untyped]
from google.protobuf.message_factory import GetMessageClass  # type: ignore[import-untyped]

from orbit_net._rpc.codec.pool import WELL_KNOWN_FILES
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.schema.symbols import Symbol, symbols_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

_HOMES: Final = {
    "google.protobuf": WELL_KNOWN_FILES,
    "google.rpc": ("error_details", "status", "code", "http"),
}
"""The files of each package."""


class DescriptorSource(Protocol):
    """Provides serialized FileDescriptorProtos. Raises :class:`CommandError` if a lookup fails."""

    async def services(self) -> Sequence[str]:
        """Return the full names of the services."""
        ...

    async def files_of(self, symbol: str) -> Sequence[bytes]:
        """Return the file that declares a name, and maybe some that it imports; nothing if there is none."""
        ...

    async def files_called(self, name: str) -> Sequence[bytes]:
        """Return the file that others import by this name, and maybe some that it imports; nothing if there is none."""
        ...


class Schema:
    """Looks up declarations and builds message classes. ``pool`` has the files whose messages were needed."""

    def __init__(self, source: DescriptorSource) -> None:
        self._source = source
        self._files: dict[str, Any] = {}
        self._symbols: dict[str, Symbol] = {}
        self._missing: set[str] = set()
        self._pooled: set[str] = set()
        self.pool = DescriptorPool()

    async def services(self) -> Sequence[str]:
        """Return the full names of the services."""
        return await self._source.services()

    async def find(self, name: str) -> Symbol | None:
        """Return the declaration with a full name, or None. The source is queried once per name."""
        if name not in self._symbols and name not in self._missing:
            await self._look_for(name)
            if name not in self._symbols:
                self._missing.add(name)
        return self._symbols.get(name)

    async def _look_for(self, name: str) -> None:
        self._add(await self._source.files_of(name))
        if name not in self._symbols:
            self._add(filter(None, [known_file_of(name)]))
        # Some servers know the name of a service and not those of its methods.
        outer = name.rpartition(".")[0]
        while outer and name not in self._symbols:
            self._add(await self._source.files_of(outer))
            outer = outer.rpartition(".")[0]

    async def require(self, name: str) -> Symbol:
        """Return the declaration with a full name. Raises :class:`CommandError`, with the closest name."""
        found = await self.find(name)
        if found is None:
            services = await self.services()
            for service in services:
                await self.find(service)
            for service in services:
                if f"{name}.".startswith(f"{service}.") and service not in self._symbols:
                    raise CommandError(
                        f"the server has the service {service}, but its reflection has no descriptors of it; "
                        "pass its .proto file with --proto, or a descriptor set with --protoset"
                    )
            raise CommandError(f"there is no symbol {name}{nearest(name, [*services, *self._symbols])}")
        return found

    async def with_options(self, symbol: Symbol) -> Symbol:
        """Return a declaration with its custom options, such as ``google.api.http``.

        They are visible only if the descriptor is parsed again with the extensions that its file imports.
        """
        for name in symbol.file.option_dependency:
            with suppress(CommandError):
                await self._pool(await self._file_called(name))
        with suppress(CommandError, KeyError):  # without them, all the rest can still be shown
            await self._pool(symbol.file)
            kind = GetMessageClass(self.pool.FindMessageTypeByName("google.protobuf.FileDescriptorProto"))
            for found in symbols_of(kind.FromString(symbol.file.SerializeToString())):
                if (found.name, found.kind) == (symbol.name, symbol.kind):
                    return found
        return symbol

    async def message_class(self, name: str) -> Any:
        """Return the class of a message; raises :class:`CommandError` if there is none, or what it needs is missing."""
        symbol = await self.require(name.removeprefix("."))
        if symbol.kind != "a message":
            raise CommandError(f"{symbol.name} is {symbol.kind}, not a message")
        await self._pool(symbol.file)
        return GetMessageClass(self.pool.FindMessageTypeByName(symbol.name))

    def add_file(self, file: Any) -> None:
        """Add a locally built FileDescriptorProto, unless it is present."""
        if file.name not in self._files:
            self._add([file.SerializeToString()])

    def _add(self, files: Iterable[bytes]) -> None:
        for data in files:
            file = FileDescriptorProto.FromString(data)
            if file.name not in self._files:
                self._files[file.name] = file
                for symbol in symbols_of(file):
                    self._symbols.setdefault(symbol.name, symbol)

    async def _pool(self, file: Any) -> None:
        """Put a file into the pool, after what it imports."""
        if file.name in self._pooled:
            return
        self._pooled.add(file.name)
        for name in file.dependency:
            await self._pool(await self._file_called(name))
        try:
            # protobuf's pure-Python pool builds a file only at its first lookup, and knows no extension of it before.
            self.pool.Add(file)
            self.pool.FindFileByName(file.name)
        except (KeyError, TypeError) as error:
            self._pooled.discard(file.name)
            raise CommandError(f"the descriptors of {file.name} cannot be used: {error}") from error

    async def _file_called(self, name: str) -> Any:
        if name not in self._files:
            self._add(await self._source.files_called(name))
        if name not in self._files:
            # A missing import usually declares only options, so use an empty file. If a message from it is needed, the
            # pool reports which.
            self._add([known_file(name) or FileDescriptorProto(name=name).SerializeToString()])
        return self._files[name]


def nearest(name: str, known: Iterable[str]) -> str:
    """Return a "did you mean" suffix for an error message, or an empty string."""
    found = get_close_matches(name, list(dict.fromkeys(known)), n=1)
    return f"; did you mean {found[0]}?" if found else ""


def known_file(name: str) -> bytes | None:
    """Return the serialized FileDescriptorProto with this import path, or None."""
    if not name.startswith("google/"):
        return None
    try:
        module = import_module(f"{name.removesuffix('.proto').replace('/', '.')}_pb2")
    except ImportError:
        return None
    data: bytes = module.DESCRIPTOR.serialized_pb
    return data


def known_file_of(symbol: str) -> bytes | None:
    """Return the serialized file that declares a message, or None."""
    package, _, name = symbol.rpartition(".")
    for home in _HOMES.get(package, ()):
        module = import_module(f"{package}.{home}_pb2")
        if name in module.DESCRIPTOR.message_types_by_name:
            return known_file(module.DESCRIPTOR.name)
    return None
