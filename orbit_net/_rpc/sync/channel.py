"""A gRPC channel for synchronous code, whose calls run on a background event loop thread."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

import anyio

from orbit_net._base.public import set_module
from orbit_net._base.validation import Timeout, timeout_of
from orbit_net._rpc.client.channel import Channel as AsyncChannel
from orbit_net._rpc.sync.loop_bound import BlockingResource, LoopBound
from orbit_net._rpc.sync.loop_thread import current_loop
from orbit_net._rpc.transport.sockets.proxy import ENVIRONMENT

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Mapping, Sequence
    from ssl import SSLContext

    from orbit_net._rpc.client.balancer.config import Balancing
    from orbit_net._rpc.client.config.service_config import ServiceConfig
    from orbit_net._rpc.client.connectivity import Connectivity
    from orbit_net._rpc.client.interceptors import OutgoingCall
    from orbit_net._rpc.client.resolver.resolution import Resolver
    from orbit_net._rpc.client.resolver.schedule import ResolveSettings
    from orbit_net._rpc.client.settings import ChannelSettings
    from orbit_net._rpc.client.web.settings import WebProtocol
    from orbit_net._rpc.codec.codec import AnyCodec
    from orbit_net._rpc.interceptor import Interceptor
    from orbit_net._rpc.sync.loop_thread import LoopThread
    from orbit_net._rpc.transport.security.credentials import Credentials
    from orbit_net._rpc.transport.security.tls import TlsConfig

Result = TypeVar("Result")


@set_module("orbit_net.sync")
class Channel(BlockingResource[AsyncChannel]):
    """A thread-safe channel to one target, for blocking stubs.

    The arguments are those of :class:`orbit_net.client.Channel`. Interceptors, codecs and resolvers run on the
    background event loop, so they must not block.

    The channel opens on its first call. :meth:`close`, or exiting its ``with`` block, closes it and fails open calls. A
    channel that is used until the program exits need not be closed. In a forked process it reconnects.

    Example::

        with Channel("localhost:50051") as channel:
            reply = GreeterStub(channel).say(Hello(name="Ada"), timeout=1.0)
    """

    def __init__(
        self,
        target: str,
        *,
        protocol: str | WebProtocol = "grpc",
        codec: AnyCodec | None = None,
        status_details_codec: Any = None,
        settings: ChannelSettings | None = None,
        tls: TlsConfig | SSLContext | Credentials | None = None,
        service_config: ServiceConfig | str | bytes | Mapping[str, Any] | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        proxy: str | None = ENVIRONMENT,
        resolver: Resolver | None = None,
        resolve: ResolveSettings | None = None,
        balancing: Balancing | None = None,
    ) -> None:
        make = partial(
            AsyncChannel,
            target,
            protocol=protocol,
            codec=codec,
            status_details_codec=status_details_codec,
            settings=settings,
            tls=tls,
            service_config=service_config,
            interceptors=interceptors,
            proxy=proxy,
            resolver=resolver,
            resolve=resolve,
            balancing=balancing,
        )
        self._bound = LoopBound("the channel", make)

    @property
    def target(self) -> str:
        """The target that the channel connects to."""
        return self._bound.object.target

    @property
    def state(self) -> Connectivity:
        """The channel's gRPC connectivity state."""
        return self._bound.object.state

    def connect(self) -> None:
        """Start connecting now instead of on the first call. Does not wait."""
        thread, channel = self.at_home()
        thread.call_soon(channel.connect)
        thread.threads.prepare_for_fork()

    def wait_for_state_change(self, last: Connectivity, timeout: Timeout = None) -> Connectivity:
        """Wait until the connectivity state differs from ``last``, and return it; ``last`` on timeout."""
        thread, channel = self.at_home()
        return thread.run(lambda: _within(timeout, partial(channel.wait_for_state_change, last), last))

    def wait_for_ready(self, timeout: Timeout = None) -> bool:
        """Connect, and wait until the channel is READY. Return False if ``timeout`` seconds pass first.

        Raises :class:`~orbit_net.errors.ConfigurationError` if the channel is or gets closed.
        """
        thread, channel = self.at_home()
        return thread.run(_within, timeout, channel.wait_for_ready, False) is not False

    def at_home(self) -> tuple[LoopThread, AsyncChannel]:
        """Return the background event loop thread and the open async channel that runs on it. Internal.

        Raises :class:`~orbit_net.errors.ConfigurationError` after :meth:`close`.
        """
        return self._bound.on_loop()

    def _here(self) -> AsyncChannel:
        """Return the async channel of the running loop."""
        return self._bound.on(current_loop())

    def __repr__(self) -> str:
        return f"<sync.Channel of {self._bound.object!r}>"


async def _within(timeout: Timeout, wait: Callable[[], Awaitable[Result]], default: Result) -> Result:
    with anyio.move_on_after(None if timeout is None else timeout_of(timeout)):
        return await wait()
    return default
