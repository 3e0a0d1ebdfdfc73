"""Rejects a call on grpclib's own server if its method needs the drain, the limits or the peer of our calls."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from grpclib.const import Status
from grpclib.exceptions import GRPCError

if TYPE_CHECKING:
    from grpclib.const import Handler


def require_own_server(stream: object) -> None:
    """Raise :class:`GRPCError` with UNIMPLEMENTED if ``stream`` is a call of grpclib's server."""
    if not hasattr(stream, "on_drain"):
        raise GRPCError(Status.UNIMPLEMENTED, "this method needs orbit_net.server.Server, not grpclib's own Server")


def on_own_server(handler: Handler) -> Handler:
    """Return ``handler`` behind :func:`require_own_server`."""

    async def handle(stream: Any) -> None:
        require_own_server(stream)
        await handler.func(stream)

    return handler._replace(func=handle)
