"""What calls are handed to, and what is asked of calls there."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from orbit_net._rpc.client.retry.retry import StreamSource

if TYPE_CHECKING:
    from collections.abc import Sequence

    from orbit_net._rpc.http2.header_block import Field
    from orbit_net._rpc.transport.connection import Connection
    from orbit_net._rpc.transport.stream import Stream
    from orbit_net.errors import OrbitError


class PendingCall(Protocol):
    """A call that wants a stream. Exactly one of the two methods is called, once, unless it is withdrawn.

    ``wait_for_ready`` lets it wait while there is no connection.
    """

    wait_for_ready: bool

    @property
    def fields(self) -> Sequence[Field]:
        """Its metadata."""

    @property
    def hash_key(self) -> bytes | None:
        """What it asks rings for."""

    @property
    def tried(self) -> Sequence[Connection]:
        """The connections that other attempts of the same call were sent on: another one is better."""

    def begin(self, connection: Connection) -> Stream | None:
        """Open a stream on ``connection``, which has room for it, and return it; None where it cannot be opened."""

    def refuse(self, error: OrbitError) -> None:
        """Take notice that there is no connection."""


class ClientTransport(StreamSource[PendingCall], Protocol):
    """What calls are handed to: one subchannel, or a balancer over many."""
