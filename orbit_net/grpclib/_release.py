"""Releases the sockets of a channel that is closed or dropped.

Programs written for grpclib never wait for a channel to close, and many just drop it. Two things follow.

**The native channel must not refer to the program's.** Its tasks keep it alive, and with it everything that it refers
to. Event listeners are often methods of the object that owns the channel, so it gets them through weak references.

**Closing cannot rely on the event loop.** A graceful close takes a round trip, but an asyncio loop may stop directly
after ``close()``, or may have stopped already. So on asyncio the sockets are closed here. A trio run always ends its
tasks, which close their sockets. A connection with open calls still closes gracefully while the loop runs: a closed
socket answers the server's next frame with a TCP reset, which discards the messages that the server has not read.
"""
# ruff: noqa: SLF001 - grpclib.events has no public access to the listeners

from __future__ import annotations

import os
import socket
import threading
import weakref
from collections import defaultdict
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from anyio.abc import SocketAttribute

from orbit_net._base.aio.backend import current_backend, running_loop
from orbit_net._rpc.transport.connection import Connection
from orbit_net._rpc.transport.sockets.loss import attribute_of

if TYPE_CHECKING:
    from collections.abc import Iterator

    from orbit_net.client import Channel

__all__ = ["Closer", "lend_listeners"]


class _Listeners(defaultdict[Any, Any]):
    """A dict that can be referenced weakly."""


def lend_listeners(dispatch: Any, channel: Channel) -> None:
    """Make a new ``channel`` use the listeners of ``dispatch``, which the caller and each call must keep alive."""
    if not isinstance(dispatch._listeners, _Listeners):
        dispatch._listeners = _Listeners(list, dispatch._listeners)
    hooks = channel.context.hooks
    channel.__dispatch__ = hooks.built_in.dispatch = weakref.proxy(dispatch)
    hooks.sees_messages = hooks.sees_metadata = hooks.built_in.listeners = weakref.proxy(dispatch._listeners)


def _is_sending(connection: Connection) -> bool:
    """Return whether a task may be waiting to write to the socket: frames, or the close_notify of TLS.

    That task must close the socket. Otherwise its wait never ends, and fails each later socket with the same number.
    """
    if connection.writer.is_blocked:
        return True
    socket_state = getattr(connection.attributes, "_socket_state", None)
    if socket_state is None:
        return False
    _, _, unsent = socket_state()
    return bool(unsent)


class Closer:
    """Closes a native channel that was opened on the running event loop, whatever becomes of that loop."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel
        self._backend = current_backend()
        loop = running_loop()
        self._asyncio: Any = loop if hasattr(loop, "is_running") else None
        self._thread = threading.current_thread()
        self._process = os.getpid()
        self._with_calls: list[Connection] = []

    def close(self) -> None:
        """Close the channel without waiting. Thread-safe."""
        if self._backend.is_here():
            self._close_in_loop()
        else:
            self.close_soon()

    def close_soon(self) -> None:
        """Like :meth:`close`, for a finalizer, which may interrupt any code in any thread."""
        if os.getpid() != self._process:  # the sockets and the selector are shared with the parent
            return
        with suppress(RuntimeError):  # the loop has closed
            self._backend.call_soon(self._close_in_loop)
        if self._asyncio is None:
            return
        if self._backend.is_here():
            self._asyncio.call_soon(self._close_sockets)  # this may be the last iteration but one
        elif not self._asyncio.is_running():
            self._close_sockets()

    def _connections(self) -> Iterator[Connection]:
        for subchannel in self.channel.transport.subchannels:
            for connection in subchannel.connections:
                if isinstance(connection, Connection):
                    yield connection

    def _close_in_loop(self) -> None:
        self._with_calls = [connection for connection in self._connections() if connection.open_streams]
        with suppress(RuntimeError):  # trio's main task has ended
            self.channel.close()
        if self._asyncio is not None:
            self._asyncio.call_soon(self._close_sockets)  # after the writer's turn, in which it sends GOAWAY

    def _close_sockets(self) -> None:
        for connection in self._connections():
            if connection not in self._with_calls:
                # The socket may be closed, or belong to an asyncio transport or a proactor, which then closes it.
                with suppress(OSError, RuntimeError, TypeError, ValueError):
                    self._close_socket(connection)

    def _close_socket(self, connection: Connection) -> None:
        loop = self._asyncio
        raw: Any = attribute_of(connection.attributes, SocketAttribute.raw_socket)
        if raw is None:
            return
        if not loop.is_running():
            with suppress(OSError):
                raw.shutdown(socket.SHUT_RDWR)
        if not isinstance(raw, socket.socket):
            return
        if loop.is_closed():
            raw.close()
        elif self._may_use_selector() and not _is_sending(connection):
            loop.remove_reader(raw.fileno())
            raw.close()
            loop.call_soon(connection.abort)

    def _may_use_selector(self) -> bool:
        """Return whether no other thread may be about to run the loop."""
        return self._backend.is_here() or self._thread is threading.current_thread() or not self._thread.is_alive()
