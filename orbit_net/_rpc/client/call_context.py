"""The settings and shared state that a client channel passes to each of its calls."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from orbit_net._rpc.client.grpclib_events import GrpclibEvents
from orbit_net._rpc.client.interceptors import chain_of
from orbit_net._rpc.codec.codec import Codec, content_type_of
from orbit_net._rpc.interceptor import CallHooks
from orbit_net.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Coroutine
    from typing import Any

    from orbit_net._rpc.client.config.method_table import MethodTable
    from orbit_net._rpc.client.retry.budget import ChannelRetries
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.transport import ClientTransport
    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.interceptor import Interceptor
    from orbit_net._rpc.transport.timers import Timers


@dataclass(frozen=True, slots=True, kw_only=True)
class CallContext:
    """The state that all calls of a channel share. Calls never refer to the channel itself.

    Attributes:
        transport: Provides streams.
        methods: The headers and limits of each method.
        chain: The composed interceptors, which take an ``OutgoingCall``; None without any.
        hooks: The hooks with which each call starts.
        retries: The retry throttle, replay budget and backoff timers.
        spawn: Runs a task in the channel's task group.
        secure: Whether the channel uses TLS.
        target: The target reported to observers; None if the calls are not observed.
        size_setting: The user's name for both message size limits, if ``settings`` was derived from other settings.
        credentials: An interceptor that adds only the channel's credentials, or None if it has none.
    """

    transport: ClientTransport
    methods: MethodTable
    codec: AnyCodec
    settings: ChannelSettings
    chain: Callable[[Any], Awaitable[None]] | None
    hooks: CallHooks[GrpclibEvents]
    timers: Timers
    retries: ChannelRetries
    spawn: Callable[[Callable[[], Coroutine[Any, Any, None]]], None]
    secure: bool
    target: str | None
    size_setting: str | None = None
    credentials: Interceptor[Any] | None = None

    @property
    def events(self) -> GrpclibEvents:
        """The built-in interceptor."""
        return self.hooks.built_in

    def with_credentials(self, credentials: Interceptor[Any]) -> CallContext:
        """Return the context for a call whose own ``credentials`` run before the channel's interceptors."""
        if not callable(credentials):  # not shown: it may be a token
            raise ConfigurationError(f"credentials must be CallCredentials, not {type(credentials).__name__}")
        return replace(self, chain=chain_of([credentials], self.chain))

    def aside(self, transport: ClientTransport) -> CallContext:
        """Return a context for internal calls, such as health checks, on the subchannel ``transport``.

        They always use protobuf, and bypass listeners, observers, the service config, and all interceptors but the
        channel's credentials (gRFC A17).
        """
        codec = Codec()
        content_type = content_type_of(codec)
        return replace(
            self,
            transport=transport,
            methods=self.methods.bare(content_type),
            codec=codec,
            chain=None if self.credentials is None else chain_of([self.credentials]),
            hooks=CallHooks(GrpclibEvents(content_type)),
            target=None,
        )
