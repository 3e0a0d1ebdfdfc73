"""What a call needs of its channel, and what the library's own calls need instead."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from orbit_net._rpc.client.grpclib_events import GrpclibEvents
from orbit_net._rpc.codec.codec import Codec, content_type_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine
    from typing import Any

    from orbit_net._rpc.client.config.method_table import MethodTable
    from orbit_net._rpc.client.interceptors import OutgoingCall
    from orbit_net._rpc.client.retry.budget import ChannelRetries
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.transport import ClientTransport
    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.transport.timers import Timers


@dataclass(frozen=True, slots=True, kw_only=True)
class CallContext:
    """What all calls of a channel share: a call is made of this, and knows nothing of the channel.

    ``transport`` gives streams and ``methods`` the headers and limits of each method; ``codec`` turns messages into
    bytes; ``chain`` is what stands before the headers, None without interceptors; ``events`` shows calls to those who
    listen in grpclib's way. ``timers`` hold deadlines, ``retries`` the tokens and delays of retries. ``spawn`` runs a
    task for as long as the channel lives. ``secure`` says whether what is sent is encrypted (TLS). ``target`` is what
    observers are told that the calls go to, None where they are told nothing.
    """

    transport: ClientTransport
    methods: MethodTable
    codec: AnyCodec
    settings: ChannelSettings
    chain: Callable[[OutgoingCall], Awaitable[None]] | None
    events: GrpclibEvents
    timers: Timers
    retries: ChannelRetries
    spawn: Callable[[Callable[[], Coroutine[Any, Any, None]]], None]
    secure: bool
    target: str | None

    def aside(self, transport: ClientTransport) -> CallContext:
        """Return the context of the library's own calls on ``transport``, a single connection of the channel.

        They carry protobuf whatever the user's codec is, and neither interceptors nor listeners nor observers nor the
        service config see them: a question about the health of a server is none of the user's calls.
        """
        codec = Codec()
        content_type = content_type_of(codec)
        return replace(
            self,
            transport=transport,
            methods=self.methods.bare(content_type),
            codec=codec,
            chain=None,
            events=GrpclibEvents(content_type),
            target=None,
        )
