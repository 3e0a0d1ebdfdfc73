"""What a call needs of its server, and nothing else of it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping

    from grpclib.events import _DispatchServerEvents

    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.http2 import HeaderTemplate
    from orbit_net._rpc.server.departure import Departure
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.server.status_details import StatusDetailsEncoder
    from orbit_net._rpc.transport.timers import Timers


@dataclass(frozen=True, slots=True)
class ServerContext:
    """What all calls of one server share.

    ``headers`` are the response headers by the encoding of the replies, None for none. ``chain(call)`` runs a handler
    inside the interceptors; None where there are none. ``dispatch`` is grpclib's, whose ``listeners`` are false unless
    ``grpclib.events.listen`` was used on the server; they stand here too because each message asks for them.
    ``departure`` tells calls that the server drains.
    """

    codec: AnyCodec
    settings: ServerSettings
    timers: Timers
    headers: Mapping[str | None, HeaderTemplate]
    status_details: StatusDetailsEncoder
    chain: Callable[[Any], Awaitable[None]] | None
    dispatch: _DispatchServerEvents
    listeners: Mapping[Any, Any]
    departure: Departure
