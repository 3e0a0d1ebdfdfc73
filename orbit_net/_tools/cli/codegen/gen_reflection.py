"""Fetches the descriptors of a running server for ``orbit-net gen --reflect``."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from orbit_net._tools.cli.connection import WireCodec, connect, open_channel, with_target_hint
from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.schema.reflection import ReflectionSource
from orbit_net.compiler.frontend.raw import submessages
from orbit_net.compiler.frontend.wire import delimited
from orbit_net.compiler.sources.images import by_name, imports_of, is_built_in
from orbit_net.errors import RpcError
from orbit_net.status import Status

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net._tools.cli.connection import ConnectionOptions
    from orbit_net.compiler.sources.inputs import Inputs

_STANDARD: Final = ("grpc.channelz.", "grpc.health.", "grpc.reflection.")
"""The services whose stubs are in :mod:`orbit_net.proto`."""
_MAX_FILES: Final = 10_000
_MAX_SIZE: Final = 256 * 1_048_576


async def with_reflected(inputs: Inputs, target: str, connection: ConnectionOptions) -> Inputs:
    """Return ``inputs`` with the files of a server's services, and their imports."""
    async with open_channel(target, connection, codec=WireCodec()) as channel:
        await connect(channel)
        source = ReflectionSource(channel, connection.for_calls())
        try:
            services = [name for name in await source.services() if not name.startswith(_STANDARD)]
        except CommandError as error:
            if isinstance(error.__cause__, RpcError) and error.__cause__.status is Status.UNIMPLEMENTED:
                text = f"{target} does not support reflection: pass its .proto files instead"
                raise CommandError(with_target_hint(text, error.__cause__)) from error
            raise
        if not services:
            raise CommandError(f"{target} lists no services other than the standard ones of gRPC")
        files: dict[str, bytes] = {}
        names = []
        for service in services:
            found = by_name(await source.files_of(service))
            name = next((name for name, data in found.items() if service.encode() in _services(data)), None)
            if name is None:
                raise CommandError(f"{target} lists the service {service}, but has no descriptor of it")
            names.append(name)
            await _add(found, files, source, inputs)
    return replace(inputs, names=tuple(dict.fromkeys([*inputs.names, *names]))).with_descriptors(files)


async def _add(waiting: dict[str, bytes], files: dict[str, bytes], source: ReflectionSource, inputs: Inputs) -> None:
    """Move the ``waiting`` descriptors to ``files``, and fetch the imports that the server has not sent with them."""
    while waiting:
        name, data = waiting.popitem()
        if name in files:
            continue
        files[name] = data
        for wanted in imports_of(data):
            if wanted not in files and wanted not in waiting:
                waiting |= by_name(await source.files_called(wanted))
                if not (wanted in waiting or inputs.path_of(wanted) or is_built_in(wanted)):
                    # Servers often lack the files that only declare options. A missing type is reported later.
                    waiting[wanted] = delimited(1, wanted)
                _check_size(files, waiting)
    _check_size(files)


def _check_size(*groups: dict[str, bytes]) -> None:
    if sum(map(len, groups)) > _MAX_FILES or sum(sum(map(len, group.values())) for group in groups) > _MAX_SIZE:
        raise CommandError(f"the server's descriptors exceed {_MAX_FILES} files or {_MAX_SIZE // 1_048_576} MiB")


def _services(descriptor: bytes) -> Iterator[bytes]:
    """Yield the full names of the services in a ``FileDescriptorProto``."""
    try:
        for service in submessages(descriptor, 6):
            yield b".".join(filter(None, [*submessages(descriptor, 2), *submessages(service, 1)]))
    except (ValueError, IndexError) as error:
        raise CommandError(f"the server sent an invalid file descriptor: {error}") from error
