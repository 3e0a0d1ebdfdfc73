"""Looks up a gRPC method in the descriptors, with the message classes needed to call it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from grpclib.const import Cardinality

from orbit_net._tools.cli.failure import CommandError
from orbit_net._tools.cli.schema.message_formats import parsed
from orbit_net._tools.cli.schema.proto_text import proto_text
from orbit_net._tools.cli.schema.schema import nearest

if TYPE_CHECKING:
    from orbit_net._tools.cli.schema.schema import Schema


@dataclass(frozen=True, slots=True)
class DescribedMethod:
    """A method and its google.protobuf message classes, built from descriptors."""

    name: str
    """``package.Service.Method``."""
    cardinality: Cardinality
    request_type: Any
    reply_type: Any
    text: str
    """The method's declaration in ``.proto`` syntax."""

    @property
    def path(self) -> str:
        """The request path, ``/package.Service/Method``."""
        service, _, name = self.name.rpartition(".")
        return f"/{service}/{name}"

    def reply(self, data: bytes) -> Any:
        """Parse a response. Raises :class:`CommandError` if it is invalid."""
        return parsed(self.reply_type, data)


async def find_method(schema: Schema, given: str) -> DescribedMethod:
    """Return the method ``package.Service/Method`` (or ``package.Service.Method``).

    Raises :class:`CommandError`, with the closest name, if it does not exist.
    """
    service, slash, name = given.strip("/").rpartition("/")
    if not slash:
        service, _, name = given.rpartition(".")
    if not service or not name:
        raise CommandError(f"invalid method {given!r}: expected package.Service/Method")
    found = await schema.require(service)
    if found.kind != "a service":
        raise CommandError(f"{service} is {found.kind}, not a service")
    symbol = await schema.find(f"{service}.{name}")
    if symbol is None:
        raise CommandError(f"{service} has no method {name}{nearest(name, [each.name for each in found.proto.method])}")
    streams = symbol.proto.client_streaming, symbol.proto.server_streaming
    return DescribedMethod(
        symbol.name,
        next(cardinality for cardinality in Cardinality if cardinality.value == streams),
        await schema.message_class(symbol.proto.input_type),
        await schema.message_class(symbol.proto.output_type),
        proto_text(await schema.with_options(symbol)),
    )
