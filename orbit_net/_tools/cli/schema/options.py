"""The command-line options that choose where protobuf descriptors come from: files or server reflection."""

from dataclasses import dataclass
from pathlib import Path

from orbit_net._tools.cli.failure import Failure
from orbit_net._tools.cli.option import option
from orbit_net._tools.cli.schema.files import DescriptorFiles, read_protos, read_protosets
from orbit_net._tools.cli.schema.schema import Schema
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

    Raises :class:`Failure` or CompileError for unusable files, and :class:`Failure` if there is no source.
    """
    if options.protoset and options.proto:
        raise Failure("--proto and --protoset exclude each other", 2)
    if options.protoset:
        return Schema(DescriptorFiles(read_protosets(options.protoset)))
    if options.proto:
        return Schema(DescriptorFiles(read_protos(options.proto, options.import_path or ())))
    if channel is None:
        raise Failure("specify a server, or files with --proto or --protoset", 2)
    from orbit_net._tools.cli.schema.reflection import ReflectionSource  # noqa: PLC0415 - not needed with files

    return Schema(ReflectionSource(channel, calls))
