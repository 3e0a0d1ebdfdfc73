"""Reads a large response on a client.

This module is imported only when the first large response arrives, since short programs seldom get one.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from orbit_net._rpc.codec.codec import steps_of
from orbit_net._rpc.reading.lanes import Sender
from orbit_net._rpc.reading.reading import Reading, Supervisor

if TYPE_CHECKING:
    from collections.abc import Callable

    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2.compression import Inflater
    from orbit_net._rpc.transport.sockets.socket import Peer
    from orbit_net._rpc.transport.stream import StreamMeter


def new_reading(
    content: bytes | Inflater, codec: AnyCodec, cls: Any, peer: Peer | None, meter: StreamMeter | None
) -> Reading:
    """Return the reading of a response of the class ``cls`` from ``peer``."""
    return Reading(
        content,
        lambda whole: codec.decode(whole, cls),
        Sender("response", "" if peer is None else peer.host, str(peer)),
        steps=steps_of(codec, cls),
        on_inflated=None if meter is None else meter.on_inflated,
    )


class WhileOpen(Supervisor):
    """Stops the decoding of a response when ``raise_if_failed()`` raises."""

    def __init__(self, raise_if_failed: Callable[[], None]) -> None:
        self._raise_if_failed = raise_if_failed

    def check(self) -> None:
        self._raise_if_failed()
