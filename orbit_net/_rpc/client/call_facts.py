"""What a caller can ask about a call that a stub has made."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._base.public import set_module

if TYPE_CHECKING:
    from orbit_net._rpc.client.call import ClientStream
    from orbit_net._rpc.http2.metadata import Metadata
    from orbit_net._rpc.transport.socket import Peer
    from orbit_net.status import Status


@set_module("orbit_net.sync")
class CallFacts:
    """What is known of a call: nothing of it waits, and all of it stays when the call is over."""

    __slots__ = ("_call",)

    def __init__(self, call: ClientStream[Any, Any]) -> None:
        self._call = call

    @property
    def initial_metadata(self) -> Metadata | None:
        """The metadata of the response headers; None until they arrived."""
        return self._call.initial_metadata

    @property
    def trailing_metadata(self) -> Metadata | None:
        """The metadata of the trailers; None until they arrived."""
        return self._call.trailing_metadata

    @property
    def status(self) -> Status | None:
        """How the call ended; None until then."""
        return self._call.status

    @property
    def peer(self) -> Peer | None:
        """The other end of the connection, that of the last attempt; None until the request was sent."""
        return self._call.peer

    def cancel(self) -> None:
        """Cancel the call if it is still open: the server is told, and whoever waits for it gets CANCELLED."""
        self._call.close()
