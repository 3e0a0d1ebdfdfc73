"""The channels of one owner to many targets."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from orbit_net._base.validation import instance
from orbit_net._rpc.client.channel import Channel
from orbit_net._rpc.client.interceptors import OutgoingCall
from orbit_net._rpc.interceptor import compose
from orbit_net._rpc.transport.credentials import Credentials
from orbit_net._rpc.transport.tls import TlsConfig, tls_for

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from anyio.abc import ByteStream

    from orbit_net._rpc.interceptor import Interceptor


class ChannelFactory:
    """Makes channels that differ in their target alone.

    ``connector`` opens a byte stream to a target; ``options`` are others of :class:`Channel`. The files of ``tls`` are
    read here, and again when they change while :meth:`watch` runs: a node that connects anew twenty times a second,
    because its peer is away, does not read them each time, and one that is half written keeps no channel from being
    made. Raises :class:`ConfigurationError` for what no channel would take.
    """

    def __init__(
        self,
        *,
        tls: TlsConfig | None = None,
        interceptors: Sequence[Interceptor[OutgoingCall]] = (),
        connector: Callable[[str], Awaitable[ByteStream]] | None = None,
        **options: Any,
    ) -> None:
        instance("tls", tls, TlsConfig)
        compose(interceptors, OutgoingCall.send)
        self._credentials = None if tls is None else Credentials.for_client(tls)
        self._public: Credentials | None = None
        self.interceptors = interceptors
        self._connector = connector
        self._options = options

    def make(self, target: str) -> Channel:
        """Return a new channel; raises :class:`ConfigurationError` for a target that is malformed, or not for TLS."""
        return Channel(
            target,
            tls=self.credentials(target),
            interceptors=self.interceptors,
            connector=self.connector(target),
            **self._options,
        )

    def connector(self, target: str) -> Callable[[], Awaitable[ByteStream]] | None:
        """Return what opens a byte stream to ``target``; None for a socket."""
        return None if self._connector is None else partial(self._connector, target)

    def credentials(self, target: str) -> Credentials | None:
        """Return what channels to ``target`` present and trust; raises :class:`ConfigurationError` as they do."""
        chosen = tls_for(target, self._credentials)
        if not isinstance(chosen, TlsConfig):
            return chosen
        # https:// and no more: the authorities of the system, which take a long time to read and never change.
        if self._public is None:
            self._public = Credentials.for_client(chosen)
        return self._public

    async def watch(self) -> None:
        """Look at the files of the certificates, until cancelled; return at once if there are none."""
        if self._credentials is not None:
            await self._credentials.watch()

    def __repr__(self) -> str:
        return f"<ChannelFactory {'in plain text' if self._credentials is None else repr(self._credentials.config)}>"
