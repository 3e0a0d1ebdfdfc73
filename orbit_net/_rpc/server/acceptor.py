"""The server's accept loop, which admits connections and keeps running after socket and client errors."""

from __future__ import annotations

import errno
import logging
from typing import TYPE_CHECKING, Any, Final

import anyio
import anyio.lowlevel
from anyio import TypedAttributeProvider
from anyio.abc import SocketAttribute

from orbit_net._base.aio.overlapped import OverlappedAcceptor, running_proactor
from orbit_net._base.fork import close_in_child
from orbit_net._base.log.rate_limit import OUTAGE, LogRateLimiter
from orbit_net._base.observe.topics import observed
from orbit_net._rpc.server.admission import Admission
from orbit_net._rpc.transport.sockets.socket import peer_of, prepare, prepare_socket
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net._rpc.transport.sockets.unix_listener import UnixListener

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable
    from socket import socket

    from anyio.abc import ByteStream, Listener

    from orbit_net._base.aio.tasks import Tasks
    from orbit_net._rpc.server.settings import ServerSettings
    from orbit_net._rpc.transport.sockets.socket import Peer

    Serve = Callable[[ByteStream], Awaitable[None]]


_log = logging.getLogger("orbit_net.server")

_BURST: Final = 64
"""Connections accepted before yielding to the event loop."""
_BACKOFF: Final = 0.1
"""Seconds to back off when the system is out of file descriptors or memory."""
_STAND_IN_DELAY: Final = 0.1
"""Seconds that another worker gets to accept from its own socket before this one does."""
_CLIENT_ERRORS: Final = frozenset({errno.ECONNABORTED, errno.ECONNRESET, errno.ENOTCONN, errno.EPROTO})
"""Errors of a single connection, which need no backoff."""


class Acceptor:
    """Accepts connections and runs ``serve`` for each admitted one in its own task.

    ``busy`` counts open connections and listeners that are closing. ``on_idle`` is called when it falls to 0.
    """

    def __init__(
        self,
        settings: ServerSettings,
        serve: Serve,
        on_idle: Callable[[], None] | None = None,
    ) -> None:
        self.admission = Admission(settings.connections)
        self._tcp_keepalive = settings.keepalive.tcp_time
        self.busy = 0
        self.listening = 0
        """The number of listening sockets that are not closed yet."""
        self._backlog = settings.backlog
        self._serve = serve
        self._on_idle = on_idle
        self._accepting: dict[Listener[Any], anyio.CancelScope] = {}
        self._releasing: dict[Listener[Any], anyio.Event] = {}
        self._tasks: Tasks | None = None
        self._failing = LogRateLimiter(OUTAGE)

    def start(
        self, tasks: Tasks, listener: Listener[Any], *, stands_in: bool = False, serve: Serve | None = None
    ) -> None:
        """Start accepting from ``listener``, with its own ``serve`` if one is given.

        With ``stands_in``, accept only what another worker leaves queued.
        """
        serve = serve or self._serve
        scope = self._accepting[listener] = anyio.CancelScope(shield=True)
        self._tasks = tasks
        raw = _raw(listener)
        if raw is None:
            tasks.start_soon(self._accept, tasks, listener, scope, serve)
        else:
            close_in_child(raw)
            self.listening += 1
            tasks.start_soon(self._accept_queued, tasks, listener, raw, scope, stands_in, serve)

    def stop(self) -> None:
        """Accept the connections that are already queued, then close all listeners. Does not wait."""
        for listener, scope in self._accepting.items():
            assert self._tasks is not None
            self.busy += 1
            if _raw(listener) is None:
                self._tasks.start_soon(self._close, listener, scope)
            else:
                scope.cancel()
        self._accepting.clear()

    async def release(self, listener: Listener[Any]) -> None:
        """Close one socket listener as :meth:`stop` does, and wait until its address is free."""
        scope = self._accepting.pop(listener, None)
        if scope is None:
            return
        released = self._releasing[listener] = anyio.Event()
        self.busy += 1
        scope.cancel()
        await released.wait()

    # --- socket listeners ---

    async def _accept_queued(
        self, tasks: Tasks, listener: Any, raw: socket, scope: anyio.CancelScope, stands_in: bool, serve: Serve
    ) -> None:
        """Accept until ``scope`` is cancelled, then empty the accept queue and close the socket.

        Closing a socket resets its queued connections. Only the wait is cancellable: anyio's ``accept()`` loses a
        connection when it is cancelled or its socket is closed, and on asyncio its descriptor number may then be
        reused.
        """
        proactor = running_proactor()
        overlapped = OverlappedAcceptor(proactor, raw) if proactor else None
        try:
            with scope:
                while True:
                    try:
                        await (overlapped.wait() if overlapped else anyio.wait_readable(raw))
                        if stands_in:
                            await anyio.sleep(_STAND_IN_DELAY)
                        self._take_queue(tasks, overlapped or raw, _BURST, serve)
                    except OSError as error:
                        await self._recover(error)
            if isinstance(listener, UnixListener):
                listener.unlink()
            try:
                if overlapped:
                    await overlapped.settle()
                # At most the backlog, or a steady stream of clients would keep the socket open.
                self._take_queue(tasks, overlapped or raw, 0 if stands_in else self._backlog, serve)
            except OSError as error:
                _log.warning("failed to accept queued connections at shutdown: %s", error)
        finally:
            if overlapped:
                overlapped.close()
            raw.close()
            self.listening -= 1
            with anyio.CancelScope(shield=True):
                await listener.aclose()
            if listener in self._releasing:
                self._releasing.pop(listener).set()
            if listener not in self._accepting:
                self._done()

    def _take_queue(self, tasks: Tasks, raw: socket | OverlappedAcceptor, limit: int, serve: Serve) -> None:
        for _ in range(limit):
            try:
                accepted, address = raw.accept()
            # The queue is empty, or another process that shares the socket emptied it.
            except BlockingIOError:
                return
            # A rejected connection gets no task and no stream, which keeps a connection flood cheap.
            host = _host(address)
            if self._admit(host):
                close_in_child(accepted)
                self.busy += 1
                tasks.start_soon(self._adopt, accepted, host, serve)
            else:
                accepted.close()

    async def _adopt(self, accepted: socket, host: str | None, serve: Serve) -> None:
        try:
            prepare_socket(accepted, tcp_keepalive=self._tcp_keepalive)
            await serve(SocketStream(accepted))
        finally:
            self.admission.leave(host)
            self._done()

    # --- other listeners ---

    async def _accept(self, tasks: Tasks, listener: Any, scope: anyio.CancelScope, serve: Serve) -> None:
        """Accept until the listener is closed."""
        with scope:
            while True:
                try:
                    transport = await listener.accept()
                except anyio.ClosedResourceError:
                    return
                except (OSError, anyio.BrokenResourceError) as error:
                    # Some systems report a close during accept as a socket error.
                    if listener not in self._accepting:
                        return
                    await self._recover(error)
                    continue
                self.busy += 1
                tasks.start_soon(self._take, transport, serve)

    async def _close(self, listener: Listener[Any], accepting: anyio.CancelScope) -> None:
        try:
            with anyio.CancelScope(shield=True):
                await listener.aclose()
            # anyio's listener does not wake an accept that was about to wait when it was closed.
            accepting.cancel()
        finally:
            self._done()

    async def _take(self, transport: ByteStream, serve: Serve) -> None:
        try:
            host = _host(peer_of(transport).address)
            if not self._admit(host):
                await anyio.aclose_forcefully(transport)
                return
            try:
                prepare(transport, tcp_keepalive=self._tcp_keepalive)
                await serve(transport)
            finally:
                self.admission.leave(host)
        finally:
            self._done()

    # --- both ---

    def _done(self) -> None:
        self.busy -= 1
        if not self.busy and self._on_idle is not None:
            self._on_idle()

    async def _recover(self, error: Exception) -> None:
        """Log an accept error, and back off unless it concerns only one client."""
        # On trio, anyio wraps every accept error, EMFILE included, in BrokenResourceError.
        cause = error.__cause__ or error
        if isinstance(cause, OSError) and cause.errno in _CLIENT_ERRORS:
            _log.debug("accepting a connection failed: %s", cause)
            await anyio.lowlevel.checkpoint()
        else:
            _log.log(self._failing.level(anyio.current_time()), "accepting a connection failed: %s", cause)
            await anyio.sleep(_BACKOFF)

    def _admit(self, host: str | None) -> bool:
        """Count a connection from ``host``, or log its rejection and return False."""
        # Checked after accept: a connection left in the accept queue would time out at the client, with no reason given
        # to it and nothing in our log.
        refusal = self.admission.enter(host)
        if refusal is None:
            return True
        emit_rejection(None, refusal)
        count = self.admission.to_log(anyio.current_time())
        if count:
            _log.warning("rejected %d connections: %s", count, refusal)
        return False

    def __repr__(self) -> str:
        return f"<Acceptor on {len(self._accepting)} listeners, {self.admission!r}>"


def _host(address: Any) -> str | None:
    """Return the peer's IP address, or None on a Unix socket."""
    return address[0] if isinstance(address, tuple) else None


def _raw(listener: Any) -> socket | None:
    """Return the listener's socket, or None if it has none."""
    if not isinstance(listener, TypedAttributeProvider):
        return None
    raw: socket | None = listener.extra(SocketAttribute.raw_socket, None)
    return raw


def emit_rejection(peer: Peer | None, reason: str) -> None:
    """Emit the event for a rejected connection."""
    audience = observed.connections
    if audience is not None:
        from orbit_net._base.observe.connections import ConnectionRefused  # noqa: PLC0415 - only needed with observers

        audience.tell(ConnectionRefused("server", "", peer, reason))
