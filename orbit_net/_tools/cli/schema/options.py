"""The command-line options that choose where protobuf descriptors come from: files or server reflection."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorProto, FileDescriptorSet  # type: ignore[import-untyped]
from google.protobuf.message import DecodeError  # type: ignore[import-untyped]

from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.option import option
from orbit_net._tools.cli.schema.schema import Schema
from orbit_net._tools.cli.schema.symbols import symbols_of
from orbit_net.client import CallOptions, Channel


@dataclass(frozen=True, slots=True, kw_only=True)
class SchemaOptions:
    """Where descriptors come from: the server itself, unless there are files."""

    protoset: list[Path] | None = option(
        None, "descriptors from 'protoc --descriptor_set_out', instead of the server's reflection", metavar="FILE"
    )
    proto: list[str] | None = option(
        None, "a .proto file, a folder of them, or a pattern, instead of the server's reflection", metavar="FILE"
    )
    import_path: list[Path] | None = option(
        None, "where imports of --proto are looked up", "-I", "--import-path", metavar="DIR"
    )


def open_schema(options: SchemaOptions, channel: Channel | None, calls: CallOptions) -> Schema:
    """Return the schema from the files in ``options``, or else from reflection on ``channel`` with ``calls``.

    Raises :class:`CommandError` or CompileError for unusable files, and :class:`CommandError` if there is no source.
    """
    if options.protoset and options.proto:
        raise CommandError("--proto and --protoset exclude each other", 2)
    if options.protoset:
        return Schema(DescriptorFiles(read_protosets(options.protoset)))
    if options.proto:
        return Schema(DescriptorFiles(read_protos(options.proto, options.import_path or ())))
    if channel is None:
        raise CommandError("specify a server, or files with --proto or --protoset", 2)
    from orbit_net._tools.cli.schema.reflection import ReflectionSource  # noqa: PLC0415 - not needed with files

    return Schema(ReflectionSource(channel, calls))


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
            raise CommandError(f"--protoset {path}: {error.strerror}") from error
        except DecodeError:
            raise CommandError(
                f"--protoset {path} is not a descriptor set; create one with protoc --descriptor_set_out"
            ) from None
        for file in files:
            yield file.SerializeToString()


def read_protos(paths: Sequence[str], folders: Sequence[Path]) -> Sequence[bytes]:
    """Return the descriptors of ``.proto`` files and their imports. Raises CompileError."""
    from orbit_net.compiler.frontend import read_protos  # noqa: PLC0415
    from orbit_net.compiler.sources.inputs import find_inputs  # noqa: PLC0415 - the compiler takes long to load

    return read_protos(find_inputs(paths, folders))
