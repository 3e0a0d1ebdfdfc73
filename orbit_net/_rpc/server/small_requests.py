"""Limits the requests of the built-in methods that anyone may call to 8 KiB.

Those methods are health checks, reflection and the handshake between nodes.

These methods bypass the usual overload control, so this module also keeps a flood of calls to them from monopolising
the event loop. While the loop is busy, this module puts such calls in the fair queue, which shares the loop's time
among connections. A connection that opens 100 health checks then delays mostly its own calls.

A call waits in that queue only if its connection has more than four open calls. A health prober has only one call open
at a time, and so does not wait.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.transport.fair_queue import SETUP, current_fair_queue

if TYPE_CHECKING:
    from grpclib.const import Handler

    from orbit_net._rpc.server.call import ServerStream

_MAX_REQUEST: Final = 8_192
"""Bytes, uncompressed. These requests hold one name: a service's of up to 1 KiB, or a node's of up to 4 KiB."""
_FEW_CALLS: Final = 4
"""Open calls of a connection above which these methods take turns in a long pass of the event loop."""


def with_small_requests(mapping: dict[str, Handler]) -> dict[str, Handler]:
    """Return a service's ``mapping`` with handlers that reject a large request before they decode it."""
    return {path: _limited(handler) for path, handler in mapping.items()}


def _limited(handler: Handler) -> Handler:
    async def handle(call: ServerStream[Any, Any]) -> None:
        if not hasattr(call, "limit_messages"):  # the service runs on grpclib's own server
            await handler.func(call)
            return
        call.limit_messages(_MAX_REQUEST)
        # These calls skip the pacer. A prober has one at a time, and does not wait here either.
        connection = call._call_state.stream.connection
        if connection.open_streams > _FEW_CALLS and (queue := current_fair_queue()).is_full(SETUP):
            await queue.wait((call.writer, "small requests"), SETUP)
        await handler.func(call)

    return handler._replace(func=handle)
