"""The server's accept loop, which admits connections and keeps running after socket and client errors."""

from __future__ import annotations

import errno
import logging
from collections import deque
from contextlib import contextmanager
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
from orbit_net._rpc.transport.sockets.listening import ListeningSocket
from orbit_net._rpc.transport.sockets.socket import peer_of, prepare, prepare_socket
from orbit_net._rpc.transport.sockets.socket_stream import SocketStream
from orbit_net._rpc.transport.sockets.unix_listener import UnixListener

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterator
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


class _Socket(ListeningSocket):
    """The socket of one listener. ``last`` has the connections that were queued when it was closed."""

    __slots__ = ("is_closed", "last", "overlapped", "stands_in")

    def __init__(self, raw: socket, *, stands_in: bool) -> None:
        super().__init__(raw)
        proactor = running_proactor()
        self.overlapped = OverlappedAcceptor(proactor, raw) if proactor else None
        self.stands_in = stands_in
        self.is_closed = False
        self.last: deque[tuple[socket, Any]] = deque()

    def take(self, limit: int) -> Iterator[tuple[socket, Any]]:
        """Yield up to ``limit`` queued connections, each with its peer's address."""
        for _ in range(0 if self.is_closed else limit):
            try:
                yield (self.overlapped or self.raw).accept()
            # The queue is empty, or another process that shares the socket emptied it.
            except BlockingIOError:
                return

    def close(self) -> None:
        self.is_closed = True
        if self.overlapped:
            self.overlapped.close()
        super().close()


@contextmanager
def _logging_failure() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        _log.warning("failed to accept queued connections at shutdown: %s", error)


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
        self._sockets: dict[Listener[Any], _Socket] = {}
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
            listening = self._sockets[listener] = _Socket(raw, stands_in=stands_in)
            tasks.start_soon(self._accept_queued, tasks, listener, listening, scope, serve)

    def stop(self) -> None:
        """Accept the connections that are already queued, then close all listeners. Does not wait.

        The addresses of sockets are free when this returns, except on a Proactor loop.
        """
        for listener, scope in self._accepting.items():
            assert self._tasks is not None
            self.busy += 1
            if _raw(listener) is None:
                self._tasks.start_soon(self._close, listener, scope)
            else:
                scope.cancel()
                listening = self._sockets.get(listener)
                if listening is not None and listening.overlapped is None:
                    self._stop_listening(listener, listening)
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
        self, tasks: Tasks, listener: Any, listening: _Socket, scope: anyio.CancelScope, serve: Serve
    ) -> None:
        """Accept until ``scope`` is cancelled, then empty the accept queue and close the socket.

        Closing a socket resets its queued connections. Only the wait is cancellable: anyio's ``accept()`` loses a
        connection when it is cancelled or its socket is closed, and on asyncio its descriptor number may then be
        reused.
        """
        overlapped = listening.overlapped
        try:
            with scope:
                while not listening.is_closed:
                    try:
                        await (overlapped or listening).wait()
                        if listening.stands_in:
                            await anyio.sleep(_STAND_IN_DELAY)
                        for accepted, address in listening.take(_BURST):
                            self._start(tasks, accepted, address, serve)
                    except OSError as error:
                        await self._recover(error)
            if overlapped:
                with _logging_failure():
                    await overlapped.settle()
            self._stop_listening(listener, listening)
            while listening.last:
                self._start(tasks, *listening.last.popleft(), serve)
        finally:
            self._close_socket(listening)
            del self._sockets[listener]
            for accepted, _ in listening.last:
                accepted.close()
            with anyio.CancelScope(shield=True):
                await listener.aclose()
            if listener in self._releasing:
                self._releasing.pop(listener).set()
            if listener not in self._accepting:
                self._done()

    def _stop_listening(self, listener: Listener[Any], listening: _Socket) -> None:
        """Close a socket, and leave its queued connections to its task. Works in a callback too. Idempotent."""
        if isinstance(listener, UnixListener):
            listener.unlink()
        with _logging_failure():
            # At most the backlog, or a steady stream of clients would keep the socket open.
            listening.last.extend(listening.take(0 if listening.stands_in else self._backlog))
        self._close_socket(listening)

    def _close_socket(self, listening: _Socket) -> None:
        if not listening.is_closed:
            listening.close()
            self.listening -= 1

    def _start(self, tasks: Tasks, accepted: socket, address: Any, serve: Serve) -> None:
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
