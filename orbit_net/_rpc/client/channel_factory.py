"""A factory for channels that share their options and TLS credentials."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from orbit_net._rpc.client.channel import Channel
from orbit_net._rpc.client.interceptors import OutgoingCall
from orbit_net._rpc.client.resolver.known_hosts import KnownHosts
from orbit_net._rpc.interceptor import check_interceptors, compose
from orbit_net._rpc.transport.security.credentials import Credentials, credentials_of
from orbit_net._rpc.transport.security.tls import TlsConfig, tls_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence
    from ssl import SSLContext

    from anyio.abc import ByteStream

    from orbit_net._rpc.interceptor import Interceptor

SIZE_SETTING: Final = "TransportConfig.max_message_size"
"""The ``size_setting`` of channels whose settings come from a ``TransportConfig``. Their size errors name it."""


class FactoryChannel(Channel):
    """A channel that the library creates for itself.

    ``hosts`` outlives it, so that the next channel knows the same addresses while DNS is down. ``size_setting`` is the
    name that its size errors give for the limit.
    """

    def __init__(self, target: str, hosts: KnownHosts, *, size_setting: str | None = None, **options: Any) -> None:
        self._hosts = hosts
        self._size_setting = size_setting
        super().__init__(target, **options)


class ChannelFactory:
    """Creates channels that differ only in their target.

    ``connector`` opens a byte stream to a target, and ``options`` are passed to :class:`Channel`. The ``tls`` files are
    loaded once, and reloaded on change while :meth:`watch` runs. So frequent reconnects do not reread them, and a
    half-written file cannot prevent creating a channel. Raises :class:`ConfigurationError` for invalid TLS settings or
    interceptors.
    """

    def __init__(
        self,
        *,
        tls: TlsConfig | SSLContext | Credentials | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
        size_setting: str | None = None,
        **options: Any,
    ) -> None:
        compose(interceptors, OutgoingCall.send)
        check_interceptors(interceptors, "client")
        self.loaded = tls if tls is None or isinstance(tls, Credentials) else credentials_of(tls)
        """The credentials of ``tls``. Another factory may share them, and then reads no file."""
        self._public: Credentials | None = None
        self.interceptors = interceptors
        self._connector = connector
        self._size_setting = size_setting
        self._options = options
        self._hosts = KnownHosts()

    def make(self, target: str) -> Channel:
        """Return a new channel. Raises :class:`ConfigurationError` if ``target`` is invalid or conflicts with TLS."""
        return FactoryChannel(
            target,
            self._hosts,
            size_setting=self._size_setting,
            tls=self.credentials(target),
            interceptors=self.interceptors,
            connector=self.connector(target),
            **self._options,
        )

    def authority(self, target: str) -> str:
        """Return the ``:authority`` of the calls to ``target``. Raises what :meth:`make` does."""
        return self.make(target).context.methods.authority.decode()

    def with_connector(self, connector: Callable[[str], Awaitable[ByteStream]]) -> ChannelFactory:
        """Return a factory whose channels differ only in their route: each has one connection from ``connector``."""
        return ChannelFactory(
            tls=self.loaded,
            interceptors=self.interceptors,
            connector=connector,
            size_setting=self._size_setting,
            **self._options | {"proxy": None, "balancing": None},
        )

    def connector(self, target: str) -> Callable[[], Awaitable[ByteStream]] | None:
        """Return the connector for ``target``; None means a socket."""
        return None if self._connector is None else partial(self._connector, target)

    def credentials(self, target: str) -> Credentials | None:
        """Return the TLS credentials for ``target``. Raises :class:`ConfigurationError` for a conflict."""
        chosen = tls_for(target, self.loaded)
        if not isinstance(chosen, TlsConfig):
            return chosen
        # https:// without a TLS config uses the system's CAs, which are slow to load.
        if self._public is None:
            self._public = Credentials.for_client(chosen)
        return self._public

    async def watch(self) -> None:
        """Watch the certificate files until cancelled. Returns immediately without TLS."""
        if self.loaded is not None:
            await self.loaded.watch()

    def __repr__(self) -> str:
        return f"<ChannelFactory {'in plain text' if self.loaded is None else repr(self.loaded.config)}>"
