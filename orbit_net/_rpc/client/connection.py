"""The HTTP/2 connection of a channel: its authority, and the checks that its server still responds."""

from __future__ import annotations

from typing import TYPE_CHECKING

from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.freeze import FreezeGuard

if TYPE_CHECKING:
    from collections.abc import Callable

    from anyio.abc import ByteStream

    from orbit_net._rpc.client.settings import ChannelSettings


class DialedConnection(Connection):
    """A connection that a channel has opened. ``slower`` multiplies its keepalive interval (gRFC A8).

    Attributes:
        authority: The ``:authority`` in the channel's settings, for ``ChannelSettings.authenticate``.
    """

    def __init__(self, transport: ByteStream, settings: ChannelSettings, slower: int) -> None:
        super().__init__(transport, client=True, settings=settings.wire(), upkeep=settings.upkeep(slower=slower))
        self.authority = settings.authority
        self._freeze = FreezeGuard(self.wire)

    def check_peer(self, on_checked: Callable[[], None]) -> None:
        """Send a frame that the peer must acknowledge, unless one is unanswered. Does not block.

        ``on_checked`` is called when anything arrives, or the connection ends.
        """
        if self._on_checked is None and self.lives and self._state.failure is None:
            self._on_checked = on_checked
            self.wire.outbox.settings([])
            self.wake_writer()

    @property
    def is_unanswered(self) -> bool:
        """Whether nothing has arrived since :meth:`check_peer` sent its frame."""
        return self._on_checked is not None
