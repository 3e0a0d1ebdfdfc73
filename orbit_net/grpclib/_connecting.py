"""Runs a program's overrides of ``__connect__``, ``_create_connection`` and ``_protocol_factory``.

The problem
-----------

Programs subclass grpclib's channel and override these methods, for example to check the server's certificate. grpclib
runs ``__connect__`` before each call, and sends the call on the connection that it returns.

This adapter sends its calls through an orbit_net channel, the *native channel*, which works differently. It connects in
a task of its own, and can retry a call on a later connection. The program's check must cover every connection that the
native channel uses, including one for a retry.

The idea
--------

If the program overrides none of these methods, the native channel opens its connections itself. Otherwise the adapter
runs the program's ``__connect__`` in two places:

- **Before each call**, in an interceptor. As in grpclib, ``__connect__`` runs in the caller's context, and any
  exception goes to the caller. If ``__connect__`` opens a new connection, the adapter holds that connection in reserve
  until the native channel needs one.
- **When the native channel needs a connection.** The channel gets it from a callback of the adapter, the *connector*.
  The connector returns the reserved connection, or runs ``__connect__`` if there is none.

A call must not be sent on a connection that was never checked for it. Suppose that ``__connect__`` fails to connect for
call A, which keeps waiting, and then opens a connection for call B. That connection would carry A too. So in such a
case the connector runs ``__connect__`` once more, although a connection is in reserve.

An example
----------

1. A call starts. The interceptor runs ``__connect__``, which makes connection 1 and checks its certificate.
2. The connector takes connection 1, and the call is sent on it.
3. The server sends GOAWAY without having processed the call, so the native channel retries the call. A retry does not
   go through the interceptor again.
4. No connection is in reserve, so the connector runs ``__connect__``, which makes and checks connection 2.

What an override can use
------------------------

``Channel._create_connection`` and ``Channel._protocol_factory`` run for each connection. ``proxy=`` applies only if the
first calls ``super()``, and the second must return the inherited method's result.

``Server._protocol_factory`` runs before a connection's first handler. It must return the inherited method's result too,
on which it may set attributes of its own. Its exception fails the call.

``ChannelFor`` connects to nothing, and ignores patches of these methods.

An override of ``_create_connection`` can open its connection in two ways:

- It calls ``super()._create_connection()``. That works on both event loops.
- It calls asyncio itself, as in ``self._loop.create_connection(self._protocol_factory, ...)``. That works only on
  asyncio. On trio, the gRPC call fails with an error that names this cause, and no request is sent.

Either way, the override gets a protocol object, which stands in for grpclib's ``H2Protocol`` but has no HTTP/2 state.
You can use its ``handler.connection_lost`` and ``processor.close()``, and its ``connection`` with ``get_peer()``,
``is_closing()`` and ``_transport.get_extra_info()``. The protocol object's own method ``connection_lost`` is called
only if an asyncio transport drives the object, as in the second case.

A channel has ``_host``, ``_port``, ``_path``, ``_ssl``, ``_authority``, ``_config`` and ``_codec``, which you may
assign before it connects, and ``_connected``, ``_protocol`` and ``_state``. Its counters, such as ``_calls_started``,
stay at zero: use the metrics. A server has ``_server.sockets``, and ``_handlers`` to count its connections. Reading
other private state, such as ``_mapping``, raises an ``AttributeError`` with the remedy.

Streams have grpclib's public members, but ``metadata`` and ``peer`` cannot be assigned. Of the private ones, only a
server stream's ``_cancel_done`` has an effect. A handler that returns with it set leaves the call open, until another
task ends it or it is cancelled.
"""
# ruff: noqa: SLF001 - the hooks are private names of grpclib's channel

from __future__ import annotations

import weakref
from copy import copy
from typing import TYPE_CHECKING, Any, Final

import anyio
from grpclib.client import Channel as GrpclibChannel

from orbit_net import client
from orbit_net._base.aio.backend import running_loop
from orbit_net._rpc.client.connectivity import Connectivity
from orbit_net._rpc.client.response import error_of, refusal_of
from orbit_net.errors import ConfigurationError, ConnectError, NetworkError
from orbit_net.grpclib._connection import Link

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from anyio.abc import ByteStream

    from orbit_net.grpclib.client import Channel

__all__ = ["ACTIVE", "HookedChannel", "asyncio_loop", "check_bases", "checked", "system_error", "wait_connected"]

ACTIVE: Final = (Connectivity.CONNECTING, Connectivity.READY)
_CHECKS: Final = 3
"""Runs of ``__connect__`` for one call. A server that ends each connection at once must not keep it going."""
_ON_TRIO: Final = "asyncio code cannot run on trio: connect with super()._create_connection() or proxy=, or use asyncio"


class HookedChannel(client.Channel):
    """A native channel that gets its connections from the overrides of ``owner``, which also do the TLS handshake."""

    def __init__(self, owner: Channel, target: str, **options: Any) -> None:
        self._adapter: Channel = weakref.proxy(owner)  # see _release.py
        self._lock = anyio.Lock()
        self._is_secure = owner._ssl is not None
        self._taken: Link | None = None
        self.link: Link | None = None
        """The latest connection."""
        self._offered: list[Link] = []
        self._accepted: dict[object, Link | None] = {}
        """The open calls, each with the connection for which it has passed ``__connect__``."""
        super().__init__(target, connector=self._take_stream, interceptors=[self._before_call], proxy=None, **options)

    @property
    def secure(self) -> bool:
        """Whether the channel uses TLS."""
        return self._is_secure

    async def establish(self) -> Link:
        """Do what grpclib's ``__connect__`` does: return the connection, after creating it if there is none."""
        if self.link is None or not self._adapter._connected:
            async with self._lock:
                if self.link is None or not self._adapter._connected:
                    await self._create()
        assert self.link is not None
        return self.link

    def track(self, link: Link) -> None:
        """Close ``link`` at the end of the current attempt, unless the override returns it."""
        if self._lock.locked():
            self._offered.append(link)

    async def _create(self) -> None:
        link = None
        try:
            self._check_open()
            made = await self._adapter._create_connection()
            self._check_open()
            link = checked(made, "_create_connection")
        except (RuntimeError, TypeError) as error:  # how asyncio's functions and futures fail on trio
            if not hasattr(running_loop(), "create_connection"):
                error.add_note(_ON_TRIO)
            raise
        finally:
            offered = self._offered
            self._offered = []
            for unused in offered:
                if unused is not link:
                    unused.close()
        if self.link is not None and not self.link.is_closing():  # an override of _connected has given it up
            self.link.close()
        self.link = link
        self.connect_now()  # servers drop a connection that stays silent

    def _check_open(self) -> None:
        if self.state is Connectivity.SHUTDOWN:
            raise _closed()

    async def _before_call(self, call: Any, proceed: Callable[[Any], Awaitable[None]]) -> None:
        accepted = None
        try:
            accepted = await self._accept()
        except OSError as error:
            cause = error if isinstance(error, NetworkError) else error.__cause__
            if not isinstance(cause, NetworkError):  # the override's own
                raise
            if not call._call.wait_for_ready:
                raise error_of(refusal_of(cause), cause) from cause
        self._accepted[call] = accepted
        try:
            await proceed(call)
        finally:
            del self._accepted[call]

    async def _accept(self) -> Link | None:
        """Run ``__connect__`` for a call, and again if another call has replaced the connection meanwhile."""
        for _ in range(_CHECKS):
            made = await self._adapter.__connect__()
            accepted = made if isinstance(made, Link) else self.link
            if self.link is None or self.link is accepted:
                return accepted
        raise ConnectError("the connection was replaced each time before __connect__() returned")

    async def _take_stream(self) -> ByteStream:
        if self.link is self._taken:
            self.link = None
        self._taken = None
        link = self.link
        is_accepted_by_all = all(accepted is link for accepted in self._accepted.values())
        if link is None or link.is_closing() or not is_accepted_by_all:
            made: Any = await self._adapter.__connect__()
            link = checked(self.link if made is None else made, "__connect__")
        if link.stream is None or link.is_closing():
            raise ConnectError("the connection was closed before its first use")
        self.link = self._taken = link
        link.in_use = lambda: self._taken is link and self.state in ACTIVE
        return link.stream

    def _close(self) -> None:
        super()._close()
        if self.link is not None and self.link.in_use is None:
            self.link.close()
        self.link = None


def check_bases(kind: type, ours: type) -> None:
    """Raise :class:`ConfigurationError` if ``ours`` hides an override in a later base class of ``kind``."""
    for base in kind.__mro__[kind.__mro__.index(ours) + 1 :]:
        is_subclass = issubclass(base, GrpclibChannel) and base is not GrpclibChannel
        if is_subclass and vars(base).keys() & {"__connect__", "_create_connection", "_protocol_factory"}:
            raise ConfigurationError(
                f"{base.__name__} has a connecting override that would be skipped: list it first in {kind.__name__}"
            )


def checked(protocol: Any, hook: str) -> Link:
    """Return the result of ``hook`` if it is a link. Otherwise close it and raise :class:`ConfigurationError`."""
    if isinstance(protocol, Link):
        return protocol
    if hasattr(protocol, "processor"):
        protocol.processor.close()
    raise ConfigurationError(
        f"cannot connect: {hook}() returned a {type(protocol).__name__}, and orbit_net has its own HTTP/2; "
        "return the protocol that the inherited _protocol_factory() or _create_connection() makes"
    )


async def wait_connected(channel: client.Channel, convert: Callable[[Exception], Exception]) -> None:
    """Make one connection attempt unless the channel is connected, and raise ``convert`` of its error."""
    channel.connect_now()
    while (state := channel.state) is not Connectivity.READY:
        if state is Connectivity.SHUTDOWN:
            raise _closed()
        if state is not Connectivity.CONNECTING:
            error = channel.transport.last_error or ConnectError(f"the connection to {channel.target} was closed")
            raise convert(error) from error
        await channel.wait_for_state_change(state)


def system_error(error: Exception) -> Exception:
    """Return a copy of the innermost OSError among the causes of ``error``, which is what grpclib would raise."""
    found = error
    cause = error.__cause__
    while cause is not None:
        if isinstance(cause, OSError):
            found = cause
        cause = cause.__cause__
    return copy(found)  # the original as its own effect would be a cycle of causes


def asyncio_loop() -> Any:
    """Return the running asyncio loop, for the attribute ``_loop``. Raises :class:`ConfigurationError` on trio."""
    loop = running_loop()
    if not hasattr(loop, "create_connection"):
        raise ConfigurationError(f"there is no _loop, because {_ON_TRIO}")
    return loop


def _closed() -> NetworkError:
    return NetworkError("the channel is closed")
