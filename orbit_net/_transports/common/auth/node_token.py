"""The client's side of node tokens. :mod:`orbit_net._rpc.server.node_tokens` explains them.

After a server restarts behind a proxy, a program's own service sees the next calls of each node without an identity.
The node then proves the secret again.
"""

from __future__ import annotations

from secrets import token_hex
from typing import TYPE_CHECKING, Final

from anyio.abc import SocketAttribute

from orbit_net._rpc.http2.events import TrailersReceived
from orbit_net._rpc.http2.metadata import NODE_SOCKET, NODE_TOKEN, UNKNOWN_TOKEN
from orbit_net._rpc.server.node_tokens import socket_ends
from orbit_net._rpc.transport.sockets.loss import attribute_of

if TYPE_CHECKING:
    from orbit_net._rpc.http2.events import Event
    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection

_TOKEN_BYTES: Final = 16
"""As many as the shortest cluster secret has."""


class NodeToken:
    """A new random token for a client's ``connection``. It is of no use at any other server."""

    __slots__ = ("_connection", "_dispatch", "_field")

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._dispatch = connection.dispatch
        self._field = NODE_TOKEN, token_hex(_TOKEN_BYTES).encode()

    def handshake_fields(self) -> list[Field]:
        """Return the headers by which a handshake registers the token."""
        own_address = attribute_of(self._connection.attributes, SocketAttribute.local_address)
        return [self._field, (NODE_SOCKET, socket_ends(own_address, self._connection.peer.address) or b"none")]

    def attach(self) -> None:
        """Send the token with each later call, and retire the connection if the server no longer knows it."""
        self._connection.wire.state.encoder.add_to_all(self._field)
        self._connection.dispatch = self._watch  # so that a connection without a token pays nothing

    def _watch(self, events: list[Event]) -> None:
        for event in events:
            if type(event) is TrailersReceived and not event.block.ok and event.block.get(UNKNOWN_TOKEN) is not None:
                # First, so that the retry of this call takes a new connection.
                self._connection.wire.state.give_up_stream_ids()
                self._connection.notify_owner()
        self._dispatch(events)
