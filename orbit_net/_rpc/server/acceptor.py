"""Accepting connections, whatever the system and the clients do."""

from __future__ import annotations

import errno
import logging
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel
from anyio import TypedAttributeProvider
from anyio.abc import SocketAttribute

from orbit_net._base.fork import close_in_child
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._rpc.server.admission import Admission
from orbit_net._rpc.transport.socket import peer_of, prepare, prepare_socket
from orbit_net._rpc.transport.socket_stream import SocketStream
from orbit_net._rpc.transport.unix_listener import UnixListener

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from socket import socket

    from anyio.abc import ByteStream, Listener

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.transport.socket import Peer


_log = logging.getLogger("orbit_net.server")

_BURST: Final = 64
"""Connections that are accepted before other tasks get a turn."""
_PAUSE: Final = 0.1
"""Seconds to wait when the system has no more file descriptors or memory: trying at once would only burn the CPU."""
_PATIENCE: Final = 0.1
"""Seconds that a process has to accept its connections before others do it."""
_CLIENTS_FAULT: Final = frozenset({errno.ECONNABORTED, errno.ECONNRESET, errno.EPROTO})
"""What says nothing about the next connection; all else may last."""


class Acceptor:
    """Hands each connection that is admitted to ``serve`` in a task of its own, until it is told to stop.

    ``busy`` counts the connections that were accepted and not served to their end yet, and the listeners that are being
    closed; ``on_idle`` is called when it falls to 0.
    """

    def __init__(
        self,
        settings: ServerSettings,
        serve: Callable[[ByteStream], Awaitable[None]],
        on_idle: Callable[[], None] | None = None,
    ) -> None:
        self.admission = Admission(settings.connections)
        self._tcp_keepalive = settings.keepalive.tcp_time
        self.busy = 0
        self._backlog = settings.backlog
        self._serve = serve
        self._on_idle = on_idle
        self._accepting: dict[Listener[Any], anyio.CancelScope] = {}
        self._tasks: Tasks | None = None
        self._failing = LogRateLimiter(OUTAGE)

    def start(self, tasks: Tasks, listener: Listener[Any], *, stands_in: bool = False) -> None:
        """Begin to accept from ``listener``; who ``stands_in`` takes what another process has left there."""
        scope = self._accepting[listener] = anyio.CancelScope(shield=True)
        self._tasks = tasks
        raw = _raw(listener)
        if raw is None:
            tasks.start_soon(self._accept, tasks, listener, scope)
        else:
            close_in_child(raw)
            tasks.start_soon(self._accept_queued, tasks, listener, raw, scope, stands_in)

    def stop(self) -> None:
        """Accept what has connected by now, and close all listeners. Does not wait."""
        for listener, scope in self._accepting.items():
            assert self._tasks is not None
            self.busy += 1
            if _raw(listener) is None:
                self._tasks.start_soon(self._close, listener, scope)
            else:
                scope.cancel()
        self._accepting.clear()

    # --- from a socket -----------------------------------------------------------------------------

    async def _accept_queued(
        self, tasks: Tasks, listener: Any, raw: socket, scope: anyio.CancelScope, stands_in: bool
    ) -> None:
        """Accept until ``scope`` is cancelled, then what is queued, and close the socket at once.

        The system resets what is in the queue of a socket that is closed. Only waiting is cancelled here: an accept of
        anyio's that is cancelled, or whose socket is closed, loses the connection that it has in its hands, and on
        asyncio may leave the number of its descriptor to one that is accepted then.
        """
        try:
            with scope:
                while True:
                    await anyio.wait_readable(raw)
                    if stands_in:
                        await anyio.sleep(_PATIENCE)
                    try:
                        self._take_queue(tasks, raw, _BURST)
                    except OSError as error:
                        await self._recover(error)
            if isinstance(listener, UnixListener):
                listener.unlink()
            try:
                # Not more than there was room for: clients that go on coming would keep the socket open.
                self._take_queue(tasks, raw, 0 if stands_in else self._backlog)
            except OSError as error:
                _log.warning("accepting what was queued failed: %s", error)
        finally:
            raw.close()
            with anyio.CancelScope(shield=True):
                await listener.aclose()
            if listener not in self._accepting:
                self._done()

    def _take_queue(self, tasks: Tasks, raw: socket, most: int) -> None:
        for _ in range(most):
            try:
                accepted, address = raw.accept()
            # The queue is empty, or another process that shares the socket has taken what was there.
            except BlockingIOError:
                return
            # What is refused gets no task and no stream: a flood of connections costs little more than their accepts.
            host = _host(address)
            if self._admit(host):
                close_in_child(accepted)
                self.busy += 1
                tasks.start_soon(self._adopt, accepted, host)
            else:
                accepted.close()

    async def _adopt(self, accepted: socket, host: str | None) -> None:
        try:
            try:
                prepare_socket(accepted, tcp_keepalive=self._tcp_keepalive)
            except OSError:
                accepted.close()  # the client was gone before it was accepted
            else:
                await self._serve(SocketStream(accepted))
        finally:
            self.admission.leave(host)
            self._done()

    # --- from any listener -------------------------------------------------------------------------

    async def _accept(self, tasks: Tasks, listener: Any, scope: anyio.CancelScope) -> None:
        """Accept until the listener is closed; only that ends it."""
        with scope:
            while True:
                try:
                    transport = await listener.accept()
                except anyio.ClosedResourceError:
                    return
                except (OSError, anyio.BrokenResourceError) as error:
                    # It was closed under the accept, which some systems tell as an error of the socket.
                    if listener not in self._accepting:
                        return
                    await self._recover(error)
                    continue
                self.busy += 1
                tasks.start_soon(self._take, transport)

    async def _close(self, listener: Listener[Any], accepting: anyio.CancelScope) -> None:
        try:
            with anyio.CancelScope(shield=True):
                await listener.aclose()
            # anyio's own listener does not wake an accept that was about to wait when it was closed.
            accepting.cancel()
        finally:
            self._done()

    async def _take(self, transport: ByteStream) -> None:
        try:
            host = _host(peer_of(transport).address)
            if not self._admit(host):
                await anyio.aclose_forcefully(transport)
                return
            try:
                prepare(transport, tcp_keepalive=self._tcp_keepalive)
            except OSError:
                await transport.aclose()  # the client was gone before it was accepted
            else:
                await self._serve(transport)
            finally:
                self.admission.leave(host)
        finally:
            self._done()

    # --- from either -------------------------------------------------------------------------------

    def _done(self) -> None:
        self.busy -= 1
        if not self.busy and self._on_idle is not None:
            self._on_idle()

    async def _recover(self, error: Exception) -> None:
        """Wait as long as an error asks for: of the system, which may pass, or of a client that was gone already."""
        # On trio, anyio shows every error of accept as a broken resource, that of too many open files included.
        cause = error.__cause__ or error
        if isinstance(cause, OSError) and cause.errno in _CLIENTS_FAULT:
            _log.debug("accepting a connection failed: %s", cause)
            await anyio.lowlevel.checkpoint()
        else:
            _log.log(self._failing.level(anyio.current_time()), "accepting a connection failed: %s", cause)
            await anyio.sleep(_PAUSE)

    def _admit(self, host: str | None) -> bool:
        """Count a connection of ``host``, or note that there is no room for it."""
        # After accept, not before: connections that stay in the system's queue would time out at their clients, who
        # would not know why; and the queue would hide from the log that there are too many.
        refusal = self.admission.enter(host)
        if refusal is None:
            return True
        tell_refusal(None, refusal)
        count = self.admission.to_log(anyio.current_time())
        if count:
            _log.warning("%d connections were refused: %s", count, refusal)
        return False

    def __repr__(self) -> str:
        return f"<Acceptor on {len(self._accepting)} listeners, {self.admission!r}>"


def _host(address: Any) -> str | None:
    """Return the IP address of the other end, None on a Unix socket."""
    return address[0] if isinstance(address, tuple) else None


def _raw(listener: Any) -> socket | None:
    """Return the listening socket; None where there is none."""
    if not isinstance(listener, TypedAttributeProvider):
        return None
    raw: socket | None = listener.extra(SocketAttribute.raw_socket, None)
    return raw


def tell_refusal(peer: Peer | None, reason: str) -> None:
    """Tell observers that a client was turned away."""
    audience = observed.connections
    if audience is not None:
        from orbit_net._base.observe.connections import ConnectionRefused  # noqa: PLC0415 - few observe

        audience.tell(ConnectionRefused("server", "", peer, reason))
