"""Loads protobuf descriptors from descriptor sets, as protoc writes them, and from ``.proto`` files."""

from __future__ import annotations

from typing import TYPE_CHECKING

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet  # type: ignore[import-untyped]
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.schema.symbols import symbols_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence
    from pathlib import Path

__all__ = ["DescriptorFiles", "read_protos", "read_protosets"]


class DescriptorFiles:
    """A descriptor source with a fixed set of files."""

    def __init__(self, files: Iterable[bytes]) -> None:
        protos = [FileDescriptorProto.FromString(file) for file in files]
        self._files = {proto.name: proto.SerializeToString() for proto in protos}
        self._homes = {symbol.name: proto.name for proto in protos for symbol in symbols_of(proto)}
        self._services = sorted(
            symbol.name for proto in protos for symbol in symbols_of(proto) if symbol.kind == "a service"
        )

    async def services(self) -> Sequence[str]:
        """Return the services of all files."""
        return self._services

    async def files_of(self, symbol: str) -> Sequence[bytes]:
        """Return the file that declares a name."""
        return await self.files_called(self._homes.get(symbol, ""))

    async def files_called(self, name: str) -> Sequence[bytes]:
        """Return the file of that name."""
        return [self._files[name]] if name in self._files else []


def read_protosets(paths: Iterable[Path]) -> Iterable[bytes]:
    """Yield the files in sets that ``protoc --descriptor_set_out`` has written."""
    for path in paths:
        try:
            files = FileDescriptorSet.FromString(path.read_bytes()).file
        except OSError as error:
            raise Failure(f"--protoset {path}: {error.strerror}") from error
        except DecodeError:
            raise Failure(
                f"--protoset {path} is not a descriptor set; create one with protoc --descriptor_set_out"
            ) from None
        for file in files:
            yield file.SerializeToString()


def read_protos(paths: Sequence[str], folders: Sequence[Path]) -> Sequence[bytes]:
    """Return the descriptors of ``.proto`` files and their imports. Raises CompileError."""
    from orbit_net.compiler.frontend import read_protos  # noqa: PLC0415
    from orbit_net.compiler.inputs import find_inputs  # noqa: PLC0415 - the compiler takes long to load

    return read_protos(find_inputs(paths, folders))
