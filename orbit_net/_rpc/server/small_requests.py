"""The size limit of the built-in methods that anyone may call: health checks, reflection and the nodes' handshake."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

if TYPE_CHECKING:
    from grpclib.const import Handler

    from orbit_net._rpc.server.call import ServerStream

_MAX_REQUEST: Final = 8_192
"""Bytes, uncompressed. These requests hold one name: a service's of up to 1 KiB, or a node's of up to 4 KiB."""


def with_small_requests(mapping: dict[str, Handler]) -> dict[str, Handler]:
    """Return a service's ``mapping`` with handlers that reject a large request before they decode it."""
    return {path: _limited(handler) for path, handler in mapping.items()}


def _limited(handler: Handler) -> Handler:
    async def handle(call: ServerStream[Any, Any]) -> None:
        call.limit_messages(_MAX_REQUEST)
        await handler.func(call)

    return handler._replace(func=handle)
